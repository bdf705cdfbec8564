"""Records a data directory, and the responses that the installed broker gives after reopening it.

Run this once per released schema, in a checkout of the release: python -m tests.compatibility.record_data schema-1
"""

import json
import sys
import tarfile
import tempfile
from pathlib import Path

from tests.compatibility.broker import BASELINE, HOUR_MS, RECORDED_AT_MS, encode, lease, running

ERROR = {"type": "ValueError", "message": "card declined", "stack": "line 1\nline 2", "details_json": '{"code":7}'}


def job(queue, name, **fields):
    return {"queue": queue, "name": name, "data": encode({"for": name, "text": "Grüße ✓"}), **fields}


def node(queue, key, *children, policy="IGNORE"):
    on_failure = f"CHILD_FAILURE_POLICY_{policy}"
    return {"job": job(queue, key), "key": key, "children": list(children), "on_failure": on_failure}


def scheduler(name, schedule, owner=None, **spec):
    return "Scheduler/UpsertScheduler", {
        "scheduler": {"name": name, "spec": {"schedule": schedule, **spec}, "owner": owner}
    }


TEMPLATE = {
    "name": "report",
    "description": "A report for one region.",
    "parameters": [{"name": "region", "type": "PARAMETER_TYPE_STRING", "default_json": '"eu"'}],
    "root": {"job": job("reports", "render", data=encode("$(params.region)")), "children": [node("reports", "query")]},
}
OWNER = {"kind": "JobScheduler", "namespace": "shop", "name": "evening", "uid": "u1", "generation": 3}
# Repeating these calls must change nothing, which shows that stored digests and content hashes still match.
IDEMPOTENT_CALLS = [
    ("Job/AddJob", {"job": job("keys", "retained", idempotency_key="k1", labels={"a": "b"}, priority=2)}),
    (
        "Job/AddJob",
        {"job": job("keys", "singleton", idempotency_key="k2", idempotency_mode="IDEMPOTENCY_MODE_RELEASE_ON_FINISH")},
    ),
    ("Job/AddJobBulk", {"jobs": [job("bulk", "one"), job("bulk", "two")], "producer_id": "p1", "seq": 1}),
    ("FlowTemplate/UpsertFlowTemplate", {"template": TEMPLATE}),
    ("FlowTemplate/RunFlowTemplate", {"template": "report", "parameters_json": '{"region":"us"}', "run_key": "r1"}),
    scheduler("hourly", {"every_ms": HOUR_MS}, job=job("ticks", "hourly"), catch_up="CATCH_UP_POLICY_ALL"),
    scheduler("suspended", {"cron": "* * * * *"}, job=job("ticks", "suspended"), suspended=True),
    scheduler(
        "evening",
        {"cron": "30 17 * * MON-FRI", "time_zone": "Europe/Berlin"},
        OWNER | {"spec_hash": "h1", "manager": "system/anvilmq"},
        flow={"template": "report"},
        concurrency_policy="CONCURRENCY_POLICY_FORBID",
    ),
    ("Scheduler/TriggerScheduler", {"name": "hourly", "run_key": "manual"}),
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
    add("order", "second", policy={"max_attempts": 7, "backoff": {"kind": "BACKOFF_KIND_FIXED", "delay_ms": 5}})
    add("order", "lifo", lifo=True)
    return active


def write_flows(client):
    """Create a half-finished flow of three levels, and a flow that is blocked by a failed child."""
    middle = node("flow", "middle", node("flow", "left"), node("flow", "right", policy="FAIL_PARENT"))
    client.call("Flow/AddFlow", root={"job": job("flow", "top"), "children": [middle]})
    client.settle(client.claim("flow")[0], result=encode("left result"))
    blocker = node("blocked", "blocker", policy="BLOCK_PARENT")
    client.call("Flow/AddFlow", root={"job": job("blocked", "parent"), "children": [blocker]})
    client.settle(client.claim("blocked")[0], "FAIL", error=ERROR, non_retryable=True)


def reads(client):
    yield "Job/ListJobs", {"view": "JOB_VIEW_FULL", "page_size": 1000}
    yield "Flow/ListFlows", {}
    yield "FlowTemplate/GetFlowTemplate", {"name": "report"}
    yield "FlowTemplate/ListFlowTemplates", {}
    yield "Scheduler/ListSchedulers", {}
    jobs = client.jobs()
    for queue in sorted({stored["queue"] for stored in jobs}):
        yield "Receipt/ListReceipts", {"queue": queue}
    for stored in jobs:
        request = {"job_id": stored["job_id"]}
        yield "Job/GetJob", request | {"view": "JOB_VIEW_FULL"}
        yield "Job/ListJobLogs", request
        if stored["child_count"]:
            yield "Flow/GetFlow", request
            yield "Flow/GetChildrenValues", request


def record(name, directory):
    with running(directory, RECORDED_AT_MS - HOUR_MS) as client:
        for method, request in IDEMPOTENT_CALLS:
            client.call(method, **request)
    with running(directory, RECORDED_AT_MS) as client:
        active = write_jobs(client)
        write_flows(client)
    with tarfile.open(BASELINE / f"{name}.tar.gz", "x:gz") as archive:
        archive.add(directory / "data", "data")
    with running(directory, RECORDED_AT_MS) as client, (BASELINE / f"{name}.jsonl").open("x") as transcript:
        for method, request in [*IDEMPOTENT_CALLS, *reads(client), ("Worker/RenewLeases", {"leases": [active]})]:
            print(json.dumps([method, request, client.call(method, **request)]), file=transcript)


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as scratch:
        record(sys.argv[1], Path(scratch))
