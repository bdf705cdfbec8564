"""Data written by each release opens whole, and its unfinished work can be finished."""

import base64
import json
import os
import shutil
import signal
import subprocess
import sys
import time

import grpc
import pytest

from anvilmq import errors
from anvilmq_broker.backup.salvage import salvage
from anvilmq_manifests import pod_references
from anvilmq_proto.v1.types_pb2 import JobState
from tests.compatibility import (
    killed_upgrade,
    pod_template,
    released_data,
    stored_app,
    stored_queues,
    stored_results,
)
from tests.compatibility.broker import BASELINE, HOUR_MS, RECORDED_AT_MS, encode
from tests.compatibility.record_data import NEW_YEAR_MS, POLICY, VERSIONED
from tests.compatibility.record_data import job as job_spec
from tests.compatibility.released_data import drain
from tests.compatibility.stored_schedules import (
    CALENDAR_TICKS_MS,
    DAY_MS,
    JANUARY_MS,
    OUTAGE_MS,
    SEPTEMBER_MS,
)
from tests.support.databases import SELECTED
from tests.support.rng import SeededRandom
from tests.support.waiting import wait_until

stored = released_data.stored

SUFFIX = "-postgres" if SELECTED == ["postgres"] else ""
SINCE_SCHEMA_49 = [f"schema-49{SUFFIX}"]
SINCE_SCHEMA_41 = [f"schema-41{SUFFIX}", *SINCE_SCHEMA_49]
SINCE_SCHEMA_38 = [f"schema-38{SUFFIX}", *SINCE_SCHEMA_41]
SINCE_SCHEMA_32 = [f"schema-32{SUFFIX}", *SINCE_SCHEMA_38]
SINCE_SCHEMA_29 = [f"schema-29{SUFFIX}", *SINCE_SCHEMA_32]
SINCE_SCHEMA_27 = [f"schema-27{SUFFIX}", *SINCE_SCHEMA_29]
SINCE_SCHEMA_23 = [f"schema-23{SUFFIX}", *SINCE_SCHEMA_27]
SINCE_SCHEMA_22 = [f"schema-22{SUFFIX}", *SINCE_SCHEMA_23]
SINCE_SCHEMA_20 = [f"schema-20{SUFFIX}", *SINCE_SCHEMA_22]
SINCE_SCHEMA_15 = [f"schema-15{SUFFIX}", *SINCE_SCHEMA_20]
SINCE_SCHEMA_7 = [f"schema-7{SUFFIX}", *SINCE_SCHEMA_15]
STORES = SINCE_SCHEMA_7 if SUFFIX else ["schema-1", *SINCE_SCHEMA_7]
BACKUPS = [f"schema-{version}-backup" for version in (7, 15, 20, 22, 23, 27, 29, 32, 38, 41, 49)]


@pytest.fixture
def client(stored):
    """Run a broker on the stored data, two hours after it was recorded."""
    with stored.running(RECORDED_AT_MS + 2 * HOUR_MS) as client:
        yield client


@pytest.mark.parametrize("stored", [*STORES, *BACKUPS], indirect=True)
def test_reads_and_repeated_writes_return_the_recorded_responses(stored):
    with stored.running(RECORDED_AT_MS) as client:
        # A restore ends leases.
        assert len({job["state"] for job in client.jobs()} | {"JOB_STATE_ACTIVE"}) == 7
        released_data.check_responses(client, stored)


@pytest.mark.parametrize("stored", [f"schema-15{SUFFIX}"], indirect=True)
def test_upgrade_that_is_killed_halfway_completes_and_returns_the_recorded_responses(stored):
    command = [sys.executable, killed_upgrade.__file__, stored.location]
    assert subprocess.run(command, check=False).returncode == -signal.SIGKILL
    with stored.running(RECORDED_AT_MS) as client:
        released_data.check_responses(client, stored)
        released_data.check_redrive(client)


@pytest.mark.parametrize("stored", [*SINCE_SCHEMA_15, "schema-15-backup"], indirect=True)
def test_dead_letters_send_their_jobs_back(stored):
    with stored.running(RECORDED_AT_MS) as client:
        released_data.check_redrive(client)


@pytest.mark.parametrize("stored", ["schema-15"], indirect=True)
def test_salvage_converts_old_rows(stored, tmp_path):
    saved = salvage(
        stored.location, str(tmp_path / "saved"), now_ms=RECORDED_AT_MS, rng=SeededRandom()
    )
    shutil.rmtree(stored.location)
    with stored.running(
        RECORDED_AT_MS, ANVILMQ_RESTORE_FROM=saved.source, ANVILMQ_RESTORE_HOLD="0"
    ) as client:
        released_data.check_redrive(client)


@pytest.mark.parametrize("stored", STORES, indirect=True)
def test_unfinished_work_runs_once_and_in_order(stored):
    released_data.finish_and_check_work(stored)


@pytest.mark.parametrize("stored", SINCE_SCHEMA_7, indirect=True)
def test_groups_deduplication_and_policies_stay_in_effect(client):

    def names(queue):
        return [delivery["name"] for delivery in drain(client, queue)]

    ordered = client.call("Queue/GetGroup", queue="groups", group_id="ordered")["group"]
    assert int(ordered["rate_limit"]["max"]) == 50
    assert names("groups") == ["earlier", "later"]
    client.call("Queue/ResumeGroup", queue="groups", group_id="paused")
    client.call("Queue/ResumeGroup", queue="groups", group_id="halted")
    assert sorted(names("groups")) == ["after-halt", "paused"]

    duplicate = {"queue": "unique", "name": "duplicate", "deduplication": {"id": "SIMPLE"}}
    client.call("Job/AddJob", job=duplicate)
    # The job named "kept" still waits for its active holder.
    assert sorted(names("unique")) == ["debounced", "simple", "throttled"]

    client.call("FlowTemplate/RunFlowTemplate", template="policy")
    limits = {
        job["name"]: (job["max_attempts"], int(job["lease_ms"]))
        for job in drain(client, "policies")
    }
    assert limits == dict.fromkeys(
        ["scheduled", "templated"], (POLICY["max_attempts"], POLICY["lease_ms"])
    )


@pytest.mark.parametrize("stored", SINCE_SCHEMA_15, indirect=True)
def test_suspended_jobs_resume_with_their_checkpoints(client):

    def resumed():
        return {
            delivery["name"]: {
                saved["name"]: saved["value"] or saved["status"].removeprefix("CHECKPOINT_STATUS_")
                for saved in delivery["checkpoints"]
            }
            for delivery in drain(client, "durable")
        }

    assert resumed() == {
        "sleeping": {
            "charge": encode({"id": "sleeping"}),
            "wait": "DONE",
            "early": encode("sent early"),
        },
        "timing-out": {"charge": encode({"id": "timing-out"}), "wait": "TIMED_OUT"},
    }
    [awaiting] = (job["job_id"] for job in client.jobs() if job["name"] == "awaiting")
    client.call("Job/SignalJob", job_id=awaiting, name="approve", value=encode("yes"))
    assert [delivery["name"] for delivery in drain(client, "called")] == ["label"]
    assert resumed() == {
        "awaiting": {
            "charge": encode({"id": "awaiting"}),
            "wait": "DONE",
            "approve": encode("yes"),
        },
        "calling": {"charge": encode({"id": "calling"}), "wait": encode("new result")},
    }


@pytest.mark.parametrize("stored", SINCE_SCHEMA_15, indirect=True)
def test_half_finished_graph_continues_through_its_approval(client):
    items = list(drain(client, "graph"))
    assert [item["data"] for item in items] == [encode("e2e"), encode("docs")]
    flow_id = items[0]["flow_id"]
    client.call("Job/SignalJob", job_id=flow_id, name="approve")
    publish, tidy = drain(client, "graph")
    assert (publish["name"], publish["data"], tidy["name"]) == ("publish", encode("v1"), "tidy")
    assert client.call("Job/GetJob", job_id=flow_id)["job"]["state"] == "JOB_STATE_COMPLETED"


@pytest.mark.parametrize("stored", SINCE_SCHEMA_15, indirect=True)
def test_dead_letters_and_strict_limits_stay_in_effect(client):
    assert client.claim("strict") == []
    letters = client.claim("dead", max_jobs=10)
    assert [letter["data"] for letter in letters] == [
        job_spec("", name)["data"] for name in ("first", "second")
    ]
    # The queue of these follow-up jobs names them as its own follow-up job, which must not
    # start a loop.
    for letter in letters:
        client.settle(letter, "FAIL", non_retryable=True)
    assert client.claim("dead") == []


@pytest.mark.parametrize("stored", STORES, indirect=True)
def test_stored_events_lead_to_the_state_of_each_job(stored):
    with stored.running(RECORDED_AT_MS) as client:
        latest = {
            event.job_id: (JobState.Name(event.state), event.flow_id)
            for event in client.events()
            if event.state
        }
        # Events expire after a day.
        recent = [
            job for job in client.jobs() if int(job["created_at_ms"]) > RECORDED_AT_MS - DAY_MS
        ]
    jobs = {job["job_id"]: (job["state"], job["flow_id"]) for job in recent}
    assert jobs
    assert {job_id: latest[job_id] for job_id in jobs} == jobs


@pytest.mark.parametrize("stored", SINCE_SCHEMA_20, indirect=True)
def test_cleanup_and_nested_templates_continue(client):

    def finish(queue):
        deliveries = list(drain(client, queue))
        root = client.call("Job/GetJob", job_id=deliveries[0]["flow_id"])["job"]
        return [delivery["name"] for delivery in deliveries], root["state"].removeprefix(
            "JOB_STATE_"
        )

    assert finish("cleanup") == (["destroy", "audit"], "CANCELLED")
    for expected in (["roll-out"], "WAITING_CHILDREN"), (["roll-out", "notify"], "COMPLETED"):
        assert client.claim("nested") == []
        gate = [job for job in client.jobs() if job["name"] == "inner-gate"][-1]
        client.call("Job/SignalJob", job_id=gate["job_id"], name="inner-gate")
        assert finish("nested") == expected


@pytest.mark.parametrize("stored", SINCE_SCHEMA_20, indirect=True)
async def test_handlers_resume_with_their_failures_messages_and_compensation(stored, monkeypatch):
    monkeypatch.setattr(time, "time_ns", lambda: (RECORDED_AT_MS + 2 * HOUR_MS) * 1_000_000)
    with stored.running(RECORDED_AT_MS + 2 * HOUR_MS) as client:
        app, saga = stored_app.define(client.url, effects := [], is_down=False)

        async def result(kind):
            return await (await saga.add(kind, idempotency_key=kind)).result(timeout="60s")

        async with app, app.worker():
            assert await result("retrying") == ["ship"]
            assert await result("reading") == [4, 51, "one", "two"]
            with pytest.raises(errors.JobCancelled):
                await result("cancelled")
    assert sorted(effects) == ["refund", "ship"]


@pytest.mark.parametrize("stored", SINCE_SCHEMA_22, indirect=True)
async def test_keys_find_their_jobs_and_patched_and_held_jobs_continue(stored, monkeypatch):
    monkeypatch.setattr(time, "time_ns", lambda: (RECORDED_AT_MS + 2 * HOUR_MS) * 1_000_000)
    with stored.running(RECORDED_AT_MS + 2 * HOUR_MS) as client:
        app, order = stored_app.define_orders(client.url, effects := [], version=2)
        async with app, app.worker():
            handles = [
                await stored_app.add_order(order, name) for name in ("patched", "held", "unpatched")
            ]
            assert [handle.id for handle in handles] == [
                j["job_id"] for j in client.jobs() if j["queue"] == "orders"
            ]
            for handle in handles[0], handles[2]:
                await handle.signal("picked-up", "UPS")
            results = [await handle.result(timeout="60s") for handle in handles]
    assert results == [["patched", "UPS"], ["held", "DHL"], ["unpatched", "UPS"]]
    assert sorted(effects) == ["ship held", "ship patched", "ship unpatched"]


@pytest.mark.parametrize("stored", SINCE_SCHEMA_22, indirect=True)
def test_pinned_pipeline_continues_with_its_first_revision(client):
    first_revision = pod_template.upsert_request("shop/importer:1", 1).template.owner.spec_hash
    waiting = next(job["job_id"] for job in client.jobs() if job["name"] == "import/report")
    assert client.call("Job/GetJob", job_id=waiting)["pinned_spec_hashes"] == {
        "import": first_revision
    }
    steps = list(drain(client, "flowtemplate-import"))
    payloads = [pod_references.detach(base64.b64decode(step["data"]).decode())[0] for step in steps]
    assert [
        (step["name"], json.loads(data or "null"))
        for step, data in zip(steps, payloads, strict=True)
    ] == [
        ("import/load", {"file": "a.csv"}),
        ("import/load", {"file": "b.csv"}),
        ("import/report", None),
    ]
    assert (
        client.call("Job/GetJob", job_id=steps[0]["flow_id"])["job"]["state"]
        == "JOB_STATE_COMPLETED"
    )


@pytest.mark.parametrize("stored", SINCE_SCHEMA_23, indirect=True)
def test_only_a_lost_result_makes_the_result_of_its_flow_unavailable(stored):
    def result(flow_id):
        root = client.call("Job/GetJob", job_id=flow_id, view="JOB_VIEW_FULL")["job"]
        assert root["state"] == "JOB_STATE_COMPLETED"
        if root["result_content_type"] == stored_results.UNAVAILABLE:
            return "unavailable"
        return sorted(json.loads(base64.b64decode(root["result"])))

    with stored.running(RECORDED_AT_MS + 2 * HOUR_MS) as client:
        assert {last["name"]: result(last["flow_id"]) for last in drain(client, "last")} == {
            "lost-job": "unavailable",
            "binary-job": ["last"],
            "large-loop": ["last"],
            "binary-loop": ["last"],
            "lost-loop": "unavailable",
            "too-large-template": ["last", "source"],
            "partly-lost-template": "unavailable",
            "undeclared-template": "unavailable",
        }


@pytest.mark.parametrize("stored", SINCE_SCHEMA_23, indirect=True)
def test_run_keeps_its_version_and_scheduler_keeps_its_history(client):
    [migration] = client.claim("versioned")
    client.settle(migration, "FAIL", non_retryable=True)
    client.call("FlowTemplate/UpsertFlowTemplate", template=VERSIONED | {"version": "1.3.0"})
    with pytest.raises(grpc.RpcError, match=r"1\.2\.0"):
        client.call("Flow/RetryFlow", flow_id=migration["flow_id"])

    def runs():
        roots = (job for job in client.jobs() if (job["queue"], job["name"]) == ("history", "flow"))
        return [job["state"].removeprefix("JOB_STATE_") for job in roots]

    assert runs() == ["COMPLETED", "FAILED", "COMPLETED"]
    client.call("Scheduler/TriggerScheduler", name="history")
    list(drain(client, "history"))
    wait_until(runs, ["FAILED", "COMPLETED", "COMPLETED"])


@pytest.mark.parametrize("stored", SINCE_SCHEMA_27, indirect=True)
def test_limited_runs_keep_their_slot_and_their_places_in_line(client):
    for name in ("holder", "first", "second"):
        [delivery] = client.claim("limited", max_jobs=10)
        assert delivery["data"] == encode(name)
        client.settle(delivery)


@pytest.mark.parametrize("stored", SINCE_SCHEMA_27, indirect=True)
def test_step_that_was_marked_as_done_does_not_run(client):
    assert [delivery["name"] for delivery in drain(client, "repaired")] == ["publish"]


@pytest.mark.parametrize("stored", SINCE_SCHEMA_29, indirect=True)
def test_run_keeps_its_date_and_time_zone(client):
    assert [delivery["data"] for delivery in drain(client, "dated")] == [encode("2026-09-21")]


@pytest.mark.parametrize("stored", SINCE_SCHEMA_29, indirect=True)
def test_retry_of_a_failed_backfill_keeps_its_completed_loop(client):
    [flow_id] = {job["flow_id"] for job in client.jobs() if job["queue"] == "billing"}
    client.call("Flow/RetryFlow", flow_id=flow_id)
    [report] = drain(client, "billing")
    assert json.loads(base64.b64decode(report["data"])) == ["paid a", "paid b"]


@pytest.mark.parametrize("stored", SINCE_SCHEMA_29, indirect=True)
def test_clean_up_keeps_its_time_while_it_waits_for_a_slot(client):
    _holder, cleanup = drain(client, "unlock")
    assert (
        client.call("Job/GetJob", job_id=cleanup["flow_id"])["job"]["state"]
        == "JOB_STATE_COMPLETED"
    )


@pytest.mark.parametrize("stored", SINCE_SCHEMA_32, indirect=True)
def test_started_repair_runs_each_of_its_ticks_once(stored):
    # A repair polls by the wall clock, which only a restart moves here.
    for hours, tick_ms in ((2, NEW_YEAR_MS), (3, NEW_YEAR_MS + 24 * HOUR_MS)):
        with stored.running(RECORDED_AT_MS + hours * HOUR_MS) as client:
            [delivery] = wait_until(lambda: client.claim("repair"))
            assert int(delivery["tick_at_ms"]) == tick_ms
            client.settle(delivery)
    with stored.running(RECORDED_AT_MS + 4 * HOUR_MS) as client:
        ticks = client.call("Scheduler/ListTicks", name="repair")["ticks"]
        assert [tick["outcome"] for tick in ticks] == ["TICK_OUTCOME_COMPLETED"] * 2
        assert client.claim("repair") == []


@pytest.mark.parametrize("stored", SINCE_SCHEMA_38, indirect=True)
def test_catch_up_and_repairs_run_each_waiting_tick_once_and_in_turn(stored):
    ticks = {"catch-up": [], "displaced": [], "restarted": []}
    for hours, count in ((2, 3), (3, 3), (4, 2)):
        with stored.running(RECORDED_AT_MS + hours * HOUR_MS) as client:
            for _ in range(count):
                [delivery] = wait_until(lambda: client.claim(*ticks))
                ticks[delivery["queue"]].append(int(delivery["tick_at_ms"]))
                client.settle(delivery)
    assert ticks == {
        "catch-up": OUTAGE_MS,
        "displaced": [SEPTEMBER_MS[0], SEPTEMBER_MS[2], SEPTEMBER_MS[1]],
        "restarted": JANUARY_MS[:2],
    }
    with stored.running(RECORDED_AT_MS + 5 * HOUR_MS) as client:
        assert client.claim(*ticks) == []


@pytest.mark.parametrize("stored", SINCE_SCHEMA_38, indirect=True)
def test_work_that_was_done_in_another_way_does_not_run_again(client):
    repair = {"name": "by-hand", "from_at_ms": JANUARY_MS[0], "dry_run": True}
    assert client.call("Scheduler/RepairScheduler", **repair)["selected_count"] == "0"
    first = {"from_at_ms": JANUARY_MS[0], "to_at_ms": JANUARY_MS[0] + 1}
    client.call("Scheduler/MarkTicksDone", name="by-hand", **first)
    include = ["REPAIR_INCLUSION_MANUAL"]
    plan = client.call("Scheduler/RepairScheduler", **repair, include=include)["ticks"]
    selected = [row["tick"] for row in plan if row["action"] != "REPAIR_ACTION_NONE"]
    assert [int(tick["at_ms"]) for tick in selected] == [JANUARY_MS[2]]

    redrive = client.call("Job/RedriveJobs", filter={"queue": "retried-dead"})
    assert redrive["already_retried_count"] == "1"
    assert client.claim("retried") == []


@pytest.mark.parametrize("stored", SINCE_SCHEMA_38, indirect=True)
def test_record_of_a_flow_run_follows_its_flow(stored):
    with stored.running(RECORDED_AT_MS + 2 * HOUR_MS) as client:
        client.settle(client.claim("recorded")[0], "FAIL", non_retryable=True)
        records = client.call("System/ListRunRecords", namespace="shop")["records"]
    assert {record["name"]: record["state"] for record in records} == {
        "completed": "JOB_STATE_COMPLETED",
        "running": "JOB_STATE_FAILED",
    }


@pytest.mark.parametrize("stored", SINCE_SCHEMA_41, indirect=True)
def test_calendar_keeps_its_dates_and_other_inputs_do_not_complete_a_tick(client):
    assert [delivery["tick_date"] for delivery in drain(client, "calendar")] == ["2026-01-02"]
    scheduler = client.call("Scheduler/GetScheduler", name="calendar")["scheduler"]
    assert int(scheduler["next_tick_at_ms"]) == CALENDAR_TICKS_MS[1]

    [manual] = drain(client, "inputs")
    assert json.loads(base64.b64decode(manual["data"])) == {"region": "us"}
    [tick] = client.call("Scheduler/ListTicks", name="inputs")["ticks"]
    assert tick["outcome"] == "TICK_OUTCOME_FAILED"


@pytest.mark.parametrize("stored", SINCE_SCHEMA_41, indirect=True)
def test_database_remembers_its_broker(client):
    assert client.call("System/ClaimDatabase", broker_uid="second-broker")["changed"]


@pytest.mark.parametrize("stored", SINCE_SCHEMA_49, indirect=True)
def test_run_keeps_the_date_of_its_previous_tick(client):
    assert [delivery["data"] for delivery in drain(client, "period")] == [encode("2026-01-01")]


@pytest.mark.parametrize("stored", SINCE_SCHEMA_49, indirect=True)
def test_failed_jobs_keep_their_custom_ids_logs_and_steps(client):
    for name in ("default-time", "own-time"):
        added = client.call("Job/AddJob", job={"queue": "failures", "name": "n", "custom_id": name})
        assert added["existing"]
        lines = client.call("Job/ListJobLogs", job_id=added["job_id"])["lines"]
        assert [line["line"] for line in lines] == ["charged"]
        client.call("Job/RetryJob", job_id=added["job_id"])
        [delivery] = drain(client, "failures")
        assert [step["value"] for step in delivery["checkpoints"]] == [encode("receipt")]


@pytest.mark.parametrize("stored", SINCE_SCHEMA_49, indirect=True)
def test_obliterated_queue_can_be_used_again(client):
    job = {"queue": "obliterated", "name": "new", "custom_id": "c1"}
    assert not client.call("Job/AddJob", job=job)["existing"]
    assert [delivery["name"] for delivery in drain(client, "obliterated")] == ["new"]


@pytest.mark.parametrize("stored", SINCE_SCHEMA_49, indirect=True)
def test_new_resource_replaces_the_settings_of_a_deleted_one(client):
    assert client.call("Queue/GetQueue", queue="released")["queue"]["config"]["max_active"] == 1
    owner = stored_queues.OWNER | {"uid": "second"}
    applied = client.call(
        "Queue/ApplyQueue", queue="released", config={"max_active": 2}, owner=owner
    )
    assert applied["queue"]["config"]["max_active"] == 2


@pytest.mark.parametrize(
    "stored", [f"schema-{version}-held{SUFFIX}" for version in (38, 41, 49)], indirect=True
)
def test_restored_scheduler_keeps_waiting_for_its_resource(stored):
    with stored.running(RECORDED_AT_MS + 2 * HOUR_MS) as client:
        schedulers = client.call("Scheduler/ListSchedulers")["schedulers"]
    waiting = [one["name"] for one in schedulers if one.get("owner", {}).get("waiting")]
    assert waiting == ["awaited"]


@pytest.mark.parametrize(
    "stored",
    [f"schema-{version}-held{SUFFIX}" for version in (23, 27, 29, 32, 38, 41, 49)],
    indirect=True,
)
def test_restore_hold_lasts_until_the_broker_is_resumed(client):
    assert client.call("System/GetServerInfo")["restore_held_at_ms"] == str(RECORDED_AT_MS)
    assert client.claim("order") == []
    client.call("System/ResumeBroker")
    assert [job["name"] for job in drain(client, "order")] == [
        "lifo",
        "first",
        "second",
        "delayed",
        "low",
    ]


@pytest.mark.parametrize("stored", SINCE_SCHEMA_20, indirect=True)
def test_waiting_celery_tasks_run_once(stored, tmp_path):
    command = [
        sys.executable,
        "-m",
        "anvilmq_cli",
        "worker",
        "celery",
        "-A",
        "stored_app:celery",
        "-c",
        "1",
    ]
    with stored.running(RECORDED_AT_MS + 2 * HOUR_MS) as client:
        paths = os.pathsep.join(map(str, (BASELINE.parent, BASELINE.parents[2])))
        settings = {"CELERY_BROKER_URL": f"anvilmq://{client.url}", "PYTHONPATH": paths}
        with subprocess.Popen(command, cwd=tmp_path, env=os.environ | settings) as worker:
            try:
                wait_until(
                    lambda: [job["state"] for job in client.jobs() if job["queue"] == "celery"],
                    ["JOB_STATE_COMPLETED"] * 3,
                    interval=0.5,
                )
            finally:
                worker.terminate()
    assert (tmp_path / "tasks.txt").read_text().split() == ["plain", "chained", "after-chained"]
