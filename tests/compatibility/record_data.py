"""Records a data directory, a PostgreSQL schema and a backup, and the responses that the broker
serves from each.

Run this once per released schema, in a checkout of the release: python -m
tests.compatibility.record_data schema-49
"""

import asyncio
import gzip
import json
import os
import subprocess
import sys
import tarfile
import tempfile
from pathlib import Path
from unittest import mock

from google.protobuf import json_format

from tests.compatibility import (
    pod_template,
    stored_app,
    stored_queues,
    stored_results,
    stored_schedules,
)
from tests.compatibility.broker import (
    BASELINE,
    HOUR_MS,
    RECORDED_AT_MS,
    encode,
    frozen_clock,
    lease,
    running,
)
from tests.support import postgres

NEW_YEAR_MS = 1_767_225_600_000  # 2026-01-01T00:00:00Z
ERROR = {
    "type": "ValueError",
    "message": "card declined",
    "stack": "line 1\nline 2",
    "details_json": '{"code":7}',
}


def job(queue, name, **fields):
    return {
        "queue": queue,
        "name": name,
        "data": encode({"for": name, "text": "Grüße ✓"}),
        **fields,
    }


def node(queue, key, *children, policy="IGNORE"):
    on_failure = f"CHILD_FAILURE_POLICY_{policy}"
    return {
        "job": job(queue, key),
        "key": key,
        "children": list(children),
        "on_failure": on_failure,
    }


def scheduler(name, schedule, owner=None, **spec):
    return "Scheduler/UpsertScheduler", {
        "scheduler": {"name": name, "spec": {"schedule": schedule, **spec}, "owner": owner}
    }


TEMPLATE = {
    "name": "report",
    "description": "A report for one region.",
    "parameters": [{"name": "region", "type": "PARAMETER_TYPE_STRING", "default_json": '"eu"'}],
    "root": {
        "job": job("reports", "render", data=encode("$(params.region)")),
        "children": [node("reports", "query")],
    },
}
OWNER = {
    "kind": "JobScheduler",
    "namespace": "shop",
    "name": "evening",
    "uid": "u1",
    "generation": 3,
}
POLICY = {
    "max_attempts": 9,
    "backoff": {
        "kind": "BACKOFF_KIND_EXPONENTIAL",
        "delay_ms": 2000,
        "max_delay_ms": 60_000,
        "jitter": 0.25,
    },
    "lease_ms": 45_000,
    "attempt_timeout_ms": 90_000,
    "max_stalled": 4,
    "retain_completed_ms": 48 * HOUR_MS,
}
QUEUE_CONFIG = {
    "max_active": 5,
    "rate_limit": {"max": 1000, "window_ms": 1000},
    "on_group_failure": "GROUP_FAILURE_POLICY_HALT",
    "defaults": {"max_attempts": 6},
    "max_failed": 50,
}
GRAPH = {
    "name": "deploy",
    "steps": [
        {"name": "build", "job": job("graph", "build")},
        {
            "name": "test",
            "job": job("graph", "test", data=encode("$(item)")),
            "for_each_json": '"$(steps.build.result.suites)"',
            "parallelism": 1,
        },
        {"name": "approve", "signal": {}, "depends_on": ["test"]},
        {
            "name": "publish",
            "job": job("graph", "publish", data=encode("$(steps.build.result.tag)")),
            "when": {"value_json": '"$(steps.approve.result)"', "in_json": ["true"]},
        },
        {
            "name": "alert",
            "job": job("graph", "alert"),
            "depends_on": ["publish"],
            "run_if": "RUN_IF_FAILED",
        },
        {
            "name": "tidy",
            "job": job("graph", "tidy"),
            "depends_on": ["publish"],
            "run_if": "RUN_IF_FINISHED",
        },
    ],
}
VERSIONED = {
    "name": "versioned",
    "version": "1.2.0",
    "update_policy": "UPDATE_POLICY_NEW_RUNS",
    "root": {"graph": {"steps": [{"name": "migrate", "job": job("versioned", "migrate")}]}},
}
LIMITED = {
    "name": "limited",
    "parameters": [{"name": "name", "type": "PARAMETER_TYPE_STRING"}],
    "concurrency": {"limit": 1},
    "root": {
        "graph": {
            "steps": [{"name": "run", "job": job("limited", "run", data=encode("$(params.name)"))}]
        }
    },
}
# Repeating these calls must change nothing, which shows that stored digests and content hashes
# still match.
IDEMPOTENT_CALLS = [
    (
        "Job/AddJob",
        {"job": job("keys", "retained", idempotency_key="k1", labels={"a": "b"}, priority=2)},
    ),
    (
        "Job/AddJob",
        {
            "job": job(
                "keys",
                "singleton",
                idempotency_key="k2",
                idempotency_mode="IDEMPOTENCY_MODE_RELEASE_ON_FINISH",
            )
        },
    ),
    (
        "Job/AddJobBulk",
        {"jobs": [job("bulk", "one"), job("bulk", "two")], "producer_id": "p1", "seq": 1},
    ),
    ("FlowTemplate/UpsertFlowTemplate", {"template": TEMPLATE}),
    (
        "FlowTemplate/RunFlowTemplate",
        {"template": "report", "parameters_json": '{"region":"us"}', "run_key": "r1"},
    ),
    scheduler(
        "hourly", {"every_ms": HOUR_MS}, job=job("ticks", "hourly"), catch_up="CATCH_UP_POLICY_ALL"
    ),
    scheduler("suspended", {"cron": "* * * * *"}, job=job("ticks", "suspended"), suspended=True),
    scheduler(
        "evening",
        {"cron": "30 17 * * MON-FRI", "time_zone": "Europe/Berlin"},
        OWNER | {"spec_hash": "h1", "manager": "system/anvilmq"},
        flow={"template": "report"},
        concurrency_policy="CONCURRENCY_POLICY_FORBID",
    ),
    ("Scheduler/TriggerScheduler", {"name": "hourly", "run_key": "manual"}),
    (
        "FlowTemplate/UpsertFlowTemplate",
        {
            "template": {
                "name": "policy",
                "root": {"job": job("policies", "templated", policy=POLICY)},
            }
        },
    ),
    scheduler(
        "policy",
        {"cron": "30 15 * * *"},
        job=job("policies", "scheduled", policy=POLICY, group_id="g"),
    ),
    ("Queue/ApplyQueue", {"queue": "groups", "config": QUEUE_CONFIG}),
    (
        "Job/AddJob",
        {
            "job": job(
                "unique",
                "keyed",
                idempotency_key="k4",
                deduplication={"id": "keyed"},
                policy=POLICY,
            )
        },
    ),
    ("FlowTemplate/UpsertFlowTemplate", {"template": {"name": "deploy", "root": {"graph": GRAPH}}}),
    ("FlowTemplate/RunFlowTemplate", {"template": "deploy", "run_key": "r1"}),
    (
        "Queue/ApplyQueue",
        {"queue": "charges", "config": {"dead_letter_queue": "dead", "dead_letter_job": "report"}},
    ),
    ("Queue/ApplyQueue", {"queue": "dead", "config": {"dead_letter_job": "report"}}),
    ("Queue/ApplyQueue", {"queue": "counted", "config": {"defaults": {"keep_completed": 2}}}),
    (
        "Queue/ApplyQueue",
        {
            "queue": "strict",
            "config": {"rate_limit": {"max": 2, "window_ms": 24 * HOUR_MS, "strict": True}},
        },
    ),
    ("Job/AddJob", {"job": job("custom", "custom", custom_id="c1")}),
    ("FlowTemplate/UpsertFlowTemplate", {"template": VERSIONED}),
    (
        "FlowTemplate/RunFlowTemplate",
        {"template": "versioned", "version": "1.2.0", "run_key": "r1"},
    ),
    (
        "FlowTemplate/UpsertFlowTemplate",
        {
            "template": {
                "name": "history",
                "root": {"graph": {"steps": [{"name": "a", "job": job("history", "a")}]}},
            }
        },
    ),
    scheduler(
        "history",
        {"cron": "0 0 1 1 *"},
        flow={"template": "history", "history": {"completed": 2, "failed": 1}},
    ),
]


def write_jobs(client):
    """Create jobs in every state, and return the lease of the active one."""

    def add(queue, name, **fields):
        return client.call("Job/AddJob", job=job(queue, name, **fields))["job_id"]

    def start(name, **fields):
        add("work", name, **fields)
        return client.claim("work")[0]

    client.settle(start("completed", idempotency_key="k3"), result=encode({"total": 42}))
    client.settle(start("failed"), "FAIL", error=ERROR, non_retryable=True)
    client.settle(start("retrying"), "FAIL", error=ERROR, retry_after_ms=HOUR_MS)
    client.settle(start("released"), "RELEASE", delay_ms=HOUR_MS)
    active = lease(start("active", policy={"lease_ms": HOUR_MS}))
    client.call("Worker/ReportProgress", **active, progress_json='{"percent":50}')
    client.call("Worker/AppendJobLogs", **active, lines=[{"level": "info", "line": "halfway"}])
    client.call("Job/CancelJob", job_id=add("work", "cancelled"), reason="no longer needed")
    add("work", "expiring", expires_after_ms=HOUR_MS)
    add("order", "low", priority=9, data="AP8A/w==", content_type="application/octet-stream")
    add("order", "delayed", delay_ms=HOUR_MS)
    add("order", "first", headers={"tenant": "7"}, labels={"team": "shop"})
    add(
        "order",
        "second",
        policy={"max_attempts": 7, "backoff": {"kind": "BACKOFF_KIND_FIXED", "delay_ms": 5}},
    )
    add("order", "lifo", lifo=True)
    return active


def write_flows(client):
    """Create a half-finished flow of three levels, and a flow that is blocked by a failed child."""
    middle = node(
        "flow", "middle", node("flow", "left"), node("flow", "right", policy="FAIL_PARENT")
    )
    client.call("Flow/AddFlow", root={"job": job("flow", "top"), "children": [middle]})
    client.settle(client.claim("flow")[0], result=encode("left result"))
    blocker = node("blocked", "blocker", policy="BLOCK_PARENT")
    client.call("Flow/AddFlow", root={"job": job("blocked", "parent"), "children": [blocker]})
    client.settle(client.claim("blocked")[0], "FAIL", error=ERROR, non_retryable=True)


def write_groups(client):
    """Create a halted group, a paused group, and a group with its own limits and explicit order
    keys.
    """
    for name in ("halting", "after-halt"):
        client.call("Job/AddJob", job=job("groups", name, group_id="halted"))
    client.settle(client.claim("groups")[0], "FAIL", error=ERROR, non_retryable=True)
    client.call("Queue/PauseGroup", queue="groups", group_id="paused")
    client.call("Job/AddJob", job=job("groups", "paused", group_id="paused"))
    client.call(
        "Queue/UpdateGroup",
        queue="groups",
        group_id="ordered",
        rate_limit={"max": 50, "window_ms": 1000},
    )
    for name, order_key in (("later", 20), ("earlier", 10)):
        client.call("Job/AddJob", job=job("groups", name, group_id="ordered", order_key=order_key))


def write_deduplicated_jobs(client):
    """Create a holder for each deduplication mode, and a job that waits for an active holder."""

    def add(name, mode, **fields):
        deduplication = {"id": mode, "mode": f"DEDUPLICATION_MODE_{mode}", **fields}
        client.call(
            "Job/AddJob",
            job=job("unique", name, deduplication=deduplication, policy={"lease_ms": HOUR_MS}),
        )

    client.settle(client.claim("unique")[0])
    add("holder", "KEEP_LAST_IF_ACTIVE")
    client.claim("unique")
    add("kept", "KEEP_LAST_IF_ACTIVE")
    add("simple", "SIMPLE")
    add("throttled", "THROTTLE", ttl_ms=24 * HOUR_MS)
    add("debounced", "DEBOUNCE", ttl_ms=HOUR_MS)


def write_durable_jobs(client):
    """Create jobs that have saved a step and wait for a time, a signal or a call, and one with an
    early signal.
    """

    def suspend(name, kind, **wait):
        client.call("Job/AddJob", job=job("durable", name))
        [delivery] = client.claim("durable")
        step = lease(delivery) | {"name": "charge", "value": encode({"id": name})}
        assert client.call("Worker/SaveSteps", steps=[step])["errors"] == []
        if kind == "CALL":
            child = {"job": job("called", "label"), "key": "wait"}
            client.call("Flow/AddFlowMerge", lease=lease(delivery), children=[child], call=True)
        client.settle(
            delivery, "SUSPEND", waits=[{"kind": f"CHECKPOINT_KIND_{kind}", "name": "wait", **wait}]
        )
        return delivery["job_id"]

    early = suspend("sleeping", "SLEEP", duration_ms=HOUR_MS)
    client.call("Job/SignalJob", job_id=early, name="early", value=encode("sent early"))
    suspend("awaiting", "SIGNAL_WAIT", signal="approve")
    suspend("timing-out", "SIGNAL_WAIT", signal="approve", duration_ms=HOUR_MS)
    suspend("calling", "CALL")


def write_graph(client):
    """Finish the first step of the stored graph, and the first item of its loop."""
    client.settle(
        client.claim("graph")[0], result=encode({"tag": "v1", "suites": ["unit", "e2e", "docs"]})
    )
    client.settle(client.claim("graph")[0], result=encode("passed"))


def write_dead_letters_and_limits(client):
    """Create two dead letters, a job that is retained forever, and a strict rate limit that has
    been reached.
    """
    for name in ("first", "second"):
        options = {
            "group_id": "tenant",
            "priority": 3,
            "custom_id": name,
            "headers": {"tenant": "7"},
        }
        client.call("Job/AddJob", job=job("charges", name, **options))
        client.settle(client.claim("charges")[0], "FAIL", error=ERROR, non_retryable=True)
    client.call("Job/AddJob", job=job("counted", "forever", policy={"retain_completed_ms": -1}))
    client.settle(client.claim("counted")[0])
    for _ in range(2):
        client.call("Job/AddJob", job=job("strict", "started"))
        client.settle(client.claim("strict")[0])
    client.call("Job/AddJob", job=job("strict", "limited"))


def write_composed_graphs(client):
    """Create a cancelled graph in clean-up, and a nested template that awaits an approval after a
    decided one.
    """

    def step(queue, name, *dependencies):
        return {"name": name, "job": job(queue, name), "depends_on": list(dependencies)}

    def start(name, **graph):
        client.call(
            "FlowTemplate/UpsertFlowTemplate", template={"name": name, "root": {"graph": graph}}
        )
        client.call("FlowTemplate/RunFlowTemplate", template=name)
        [first] = client.claim(name)
        client.settle(first)
        return first["flow_id"]

    flow_id = start(
        "cleanup",
        steps=[step("cleanup", "create"), step("cleanup", "use", "create")],
        finally_steps=[step("cleanup", "destroy"), step("cleanup", "audit", "destroy")],
        finally_timeout_ms=24 * HOUR_MS,
    )
    client.call("Job/CancelJob", job_id=flow_id)

    stage = {
        "steps": [{"name": "inner-gate", "signal": {}}, step("nested", "roll-out", "inner-gate")]
    }
    client.call(
        "FlowTemplate/UpsertFlowTemplate", template={"name": "stage", "root": {"graph": stage}}
    )
    gate = {"name": "outer-gate", "signal": {}, "depends_on": ["prepare"]}
    stages = [
        {"name": name, "template": {"name": "stage"}, "depends_on": [previous]}
        for name, previous in (("staging", "outer-gate"), ("production", "staging"))
    ]
    flow_id = start(
        "nested",
        steps=[step("nested", "prepare"), gate, *stages],
        finally_steps=[step("nested", "notify")],
    )
    client.call("Job/SignalJob", job_id=flow_id, name="outer-gate")


def write_pinned_run(client):
    """Finish the first step of a pipeline of pods, and then edit its template, which does not
    affect the run.
    """

    def apply(image, generation):
        request = json_format.MessageToDict(pod_template.upsert_request(image, generation))
        client.call("FlowTemplate/UpsertFlowTemplate", **request)

    apply("shop/importer:1", 1)
    client.call(
        "FlowTemplate/RunFlowTemplate",
        template="import",
        parameters_json='{"day":"friday"}',
        run_key="r1",
    )
    client.settle(client.claim("flowtemplate-import")[0], result=encode(["a.csv", "b.csv"]))
    apply("shop/importer:2", 2)


def write_scheduler_history(client):
    """Fill a scheduler's history with two completed runs and a failed one."""
    for outcome, fields in ("COMPLETE", {}), ("FAIL", {"non_retryable": True}), ("COMPLETE", {}):
        client.call("Scheduler/TriggerScheduler", name="history")
        client.settle(client.claim("history")[0], outcome, **fields)


def write_limited_runs(client):
    """Create a failed run of a limited template, a run that holds its slot, and two that wait in
    line.
    """
    client.call("FlowTemplate/UpsertFlowTemplate", template=LIMITED)
    for name in ("failed", "holder", "first", "second"):
        client.call(
            "FlowTemplate/RunFlowTemplate",
            template="limited",
            parameters_json=json.dumps({"name": name}),
        )
    client.settle(client.claim("limited")[0], "FAIL", error=ERROR, non_retryable=True)


def write_done_step(client):
    """Create a run whose first step was marked as done without a result."""
    steps = [
        {"name": "load", "job": job("repaired", "load")},
        {"name": "publish", "job": job("repaired", "publish"), "depends_on": ["load"]},
    ]
    client.call("Flow/AddFlow", root={"graph": {"name": "repaired", "steps": steps}})
    [load] = client.claim("repaired")
    client.settle(load, "FAIL", error=ERROR, non_retryable=True)
    client.call("Flow/RetryFlow", flow_id=load["flow_id"], done_step="load")


def write_dated_run(client):
    """Finish the first step of a run whose date in its own time zone differs from that in UTC."""
    steps = [
        {"name": "load", "job": job("dated", "load")},
        {
            "name": "publish",
            "job": job("dated", "publish", data=encode("$(run.date)")),
            "depends_on": ["load"],
        },
    ]
    client.call(
        "FlowTemplate/UpsertFlowTemplate",
        template={"name": "dated", "root": {"graph": {"steps": steps}}},
    )
    run_time_ms = RECORDED_AT_MS - 24 * HOUR_MS
    client.call(
        "FlowTemplate/RunFlowTemplate",
        template="dated",
        run_time_ms=run_time_ms,
        time_zone="Pacific/Auckland",
    )
    client.settle(client.claim("dated")[0])


def write_failed_backfill(client):
    """Create a backfill that completed its loop and then failed."""
    steps = [
        {
            "name": "pay",
            "job": job("billing", "pay", data=encode("$(item)")),
            "for_each_json": '["a", "b"]',
        },
        {"name": "report", "job": job("billing", "report", data=encode("$(steps.pay.result)"))},
    ]
    client.call(
        "FlowTemplate/UpsertFlowTemplate",
        template={"name": "billing", "root": {"graph": {"steps": steps}}},
    )
    method, request = scheduler("billing", {"cron": "0 0 1 1 *"}, flow={"template": "billing"})
    client.call(method, **request)
    client.call("Scheduler/TriggerScheduler", name="billing", tick_at_ms=NEW_YEAR_MS)
    for receipt in ("paid a", "paid b"):
        client.settle(client.claim("billing")[0], result=encode(receipt))
    client.settle(client.claim("billing")[0], "FAIL", error=ERROR, non_retryable=True)


def write_waiting_cleanup(client):
    """Create a run whose clean-up has an hour left, and waits for the slot that another run
    holds.
    """
    unlock = {"steps": [{"name": "unlock", "job": job("unlock", "unlock")}]}
    client.call(
        "FlowTemplate/UpsertFlowTemplate",
        template={"name": "unlock", "concurrency": {"limit": 1}, "root": {"graph": unlock}},
    )
    client.call("FlowTemplate/RunFlowTemplate", template="unlock")
    graph = {
        "name": "locking",
        "steps": [{"name": "lock", "job": job("locking", "lock")}],
        "finally_steps": [{"name": "undo", "template": {"name": "unlock"}}],
        "finally_timeout_ms": HOUR_MS,
    }
    client.call("Flow/AddFlow", root={"graph": graph})
    client.settle(client.claim("locking")[0])


def write_repair(client):
    """Start a repair of two failed ticks, and leave the retry of the first one waiting."""
    method, request = scheduler("repair", {"cron": "0 0 1,2 1 *"}, job=job("repair", "invoice"))
    client.call(method, **request)
    for tick_ms in (NEW_YEAR_MS, NEW_YEAR_MS + 24 * HOUR_MS):
        client.call("Scheduler/TriggerScheduler", name="repair", tick_at_ms=tick_ms)
        client.settle(client.claim("repair")[0], "FAIL", error=ERROR, non_retryable=True)
    client.call("Scheduler/RepairScheduler", name="repair", from_at_ms=NEW_YEAR_MS)


def write_application_jobs(client):
    """Let the real SDK and Celery write their own formats."""
    with mock.patch("time.time_ns", return_value=RECORDED_AT_MS * 1_000_000):
        asyncio.run(stored_app.write_sagas(client.url))
        asyncio.run(stored_app.write_orders(client.url))
    code = "from tests.compatibility.stored_app import send_tasks; send_tasks()"
    environment = os.environ | {"CELERY_BROKER_URL": f"anvilmq://{client.url}"}
    subprocess.run([sys.executable, "-c", code], env=environment, check=True)


def reads(client):
    yield "Job/ListJobs", {"page_size": 1000}
    yield "Flow/ListFlows", {}
    yield "FlowTemplate/GetFlowTemplate", {"name": "report"}
    yield "FlowTemplate/GetFlowTemplate", {"name": "deploy"}
    yield "FlowTemplate/GetFlowTemplate", {"name": "import"}
    yield "FlowTemplate/ListFlowTemplates", {}
    yield "Scheduler/ListSchedulers", {}
    for name in ("billing", "repair"):
        yield "Scheduler/ListTicks", {"name": name}
    yield from stored_schedules.reads()
    yield "Queue/ListQueues", {}
    yield "Queue/ListGroups", {"queue": "groups"}
    for mode in ("KEEP_LAST_IF_ACTIVE", "SIMPLE", "THROTTLE", "DEBOUNCE"):
        yield "Queue/GetDeduplication", {"queue": "unique", "deduplication_id": mode}
    jobs = client.jobs()
    for queue in sorted({stored["queue"] for stored in jobs}):
        yield "Receipt/ListReceipts", {"queue": queue}
    for stored in jobs:
        if stored["queue"] == "results":
            # These results would fill the transcript, so test_data.py checks their effects instead.
            continue
        request = {"job_id": stored["job_id"]}
        yield "Job/GetJob", request | {"view": "JOB_VIEW_FULL"}
        yield "Job/ListJobLogs", request
        if stored["child_count"]:
            yield "Flow/GetFlow", request
            yield "Flow/GetChildrenValues", request


def write(directory, **settings):
    """Fill a new store, and return the lease of its active job."""
    with running(directory, RECORDED_AT_MS - 24 * HOUR_MS - 60_000, **settings) as client:
        stored_schedules.write_on_previous_day(client)
    with running(directory, RECORDED_AT_MS - HOUR_MS, **settings) as client:
        for method, request in IDEMPOTENT_CALLS:
            client.call(method, **request)
        stored_schedules.write_before_outage(client)
    with running(directory, RECORDED_AT_MS, **settings) as client:
        active = write_jobs(client)
        write_flows(client)
        write_groups(client)
        write_deduplicated_jobs(client)
        write_durable_jobs(client)
        write_graph(client)
        write_dead_letters_and_limits(client)
        write_composed_graphs(client)
        write_pinned_run(client)
        write_scheduler_history(client)
        write_limited_runs(client)
        write_done_step(client)
        write_dated_run(client)
        write_failed_backfill(client)
        write_waiting_cleanup(client)
        write_repair(client)
        stored_schedules.write_after_outage(client)
        stored_results.write(client)
        stored_queues.write(client)
        write_application_jobs(client)
    return active


def archive(name, directory):
    with tarfile.open(BASELINE / f"{name}.tar.gz", "x:gz") as file:
        file.add(directory, directory.name)


def transcribe(name, client, active):
    with gzip.open(BASELINE / f"{name}.jsonl.gz", "xt") as transcript:
        for method, request in [
            *IDEMPOTENT_CALLS,
            *reads(client),
            ("Worker/RenewLeases", {"leases": [active]}),
        ]:
            print(json.dumps([method, request, client.call(method, **request)]), file=transcript)


def record_libsql(name, directory, restored, held):
    active = write(directory)
    archive(name, directory / "data")
    with running(
        directory, RECORDED_AT_MS, ANVILMQ_BACKUP_LOCATION=str(directory / "backups")
    ) as client:
        transcribe(name, client, active)
        client.call("System/CreateBackup", label="baseline")
    archive(f"{name}-backup", directory / "backups")
    with running(
        restored,
        RECORDED_AT_MS,
        ANVILMQ_RESTORE_FROM=str(directory / "backups"),
        ANVILMQ_RESTORE_HOLD="0",
    ) as client:
        transcribe(f"{name}-backup", client, active)
    with running(
        held,
        RECORDED_AT_MS,
        ANVILMQ_RESTORE_FROM=str(directory / "backups"),
        ANVILMQ_RESTORE_HOLD="1",
    ) as client:
        stored_schedules.write_after_restore(client)
    archive(f"{name}-held", held / "data")


def dump(name, url):
    command = [
        postgres.find_binaries() / "pg_dump",
        "--schema=released",
        "--no-owner",
        "--inserts",
        url,
    ]
    with gzip.open(BASELINE / f"{name}.sql.gz", "xb") as file:
        file.write(subprocess.check_output(command))


def record_postgres(name, directory):
    with postgres.server().schema() as url:
        settings = {
            "ANVILMQ_STORE": "postgres",
            "ANVILMQ_POSTGRES_URL": url,
            "ANVILMQ_POSTGRES_SCHEMA": "released",
        }
        postgres.server().execute("CREATE SCHEMA released AUTHORIZATION broker")
        active = write(directory, **settings)
        dump(f"{name}-postgres", url)
        with running(directory, RECORDED_AT_MS, **settings) as client:
            transcribe(f"{name}-postgres", client, active)
        command = [Path(sys.executable).with_name("anvilmq-broker"), "finish-restore", "--hold"]
        subprocess.run(
            command, env=os.environ | frozen_clock(RECORDED_AT_MS) | settings, check=True
        )
        with running(directory, RECORDED_AT_MS, **settings) as client:
            stored_schedules.write_after_restore(client)
        dump(f"{name}-held-postgres", url)


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as scratch:
        original, restored, held, external = (Path(tempfile.mkdtemp(dir=scratch)) for _ in range(4))
        record_libsql(sys.argv[1], original, restored, held)
        record_postgres(sys.argv[1], external)
