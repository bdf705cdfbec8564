"""The requests of an idle operator do not depend on the number of finished FlowRuns."""

import json
from collections import Counter

import pytest

from anvilmq_broker.domain import ids
from anvilmq_proto.v1.system_service_pb2 import RunRecord, UpdateRunRecordsRequest
from tests.support.rules import rule
from tests.unit.operator_ import runs
from tests.unit.operator_.restores.sites import site

FINISHED_AT = "2026-01-01T00:00:00Z"


def finished_run(number, policy):
    name = f"run-{number}"
    flow_id = ids.encode(1_000, number)
    record = {
        "name": name,
        "flowId": flow_id,
        "outcome": "Succeeded",
        "completionTime": FINISHED_AT,
    }
    if policy:
        record["recreatePolicy"] = policy
    annotations = {
        "argocd.argoproj.io/tracking-id": name,
        "anvilmq.io/recreate-policy": policy,
        "anvilmq.io/run": json.dumps(record, separators=(",", ":")),
    }
    succeeded = {"type": "Succeeded", "status": "True", "reason": "Succeeded", "message": ""}
    return {
        "metadata": {"name": name, "annotations": annotations},
        "spec": {"templateRef": {"name": "import"}},
        "status": {"flowId": flow_id, "completionTime": FINISHED_AT, "conditions": [succeeded]},
    }


async def run_periodic_checks(harness):
    await harness.reconciler.poller.poll()
    await harness.reconciler.resync.check_health("shop")
    await runs.resync(harness)


@pytest.mark.parametrize("policy", ["", "KeepOutcome"])
@pytest.mark.parametrize("count", [3, pytest.param(4_000, marks=pytest.mark.thorough)])
async def test_finished_runs_cost_an_idle_operator_no_requests(ready, count, policy):
    await ready.reconciler.resync.audit()

    async def count_requests():
        await run_periodic_checks(ready)
        ready.api.forget()
        ready.link.calls.clear()
        ready.clock.advance(60_000)
        await run_periodic_checks(ready)
        return Counter([*map(str, ready.api.calls), *ready.link.calls])

    without_runs = await count_requests()
    for number in range(1, count + 1):
        body = finished_run(number, policy)
        ready.api.put("FlowRun", body)
        ready.api.get("FlowRun", f"run-{number}")["status"] = body["status"]
        live = ready.api.get("FlowRun", f"run-{number}")
        ready.reconciler.handle_event("FlowRun", None, live)
    await ready.settle()
    with_runs = await count_requests()
    assert with_runs == without_runs
    assert "ListRunRecords" not in with_runs


@rule("8.8")
async def test_operator_never_reads_the_kept_records_of_deleted_runs(tmp_path):
    async with site(tmp_path) as place:
        harness = place.harness

        async def count_first_requests():
            harness.ctx.registry.run_records.clear()  # As after a restart.
            harness.api.forget()
            harness.link.calls.clear()
            await run_periodic_checks(harness)
            return Counter([*map(str, harness.api.calls), *harness.link.calls])

        await place.resync()
        without_records = await count_first_requests()
        for start in range(0, 4_000, 500):
            records = [
                RunRecord(namespace="shop", name=f"run-{number}", uid=str(number), kept=True)
                for number in range(start, start + 500)
            ]
            await place.admin.update_run_records(UpdateRunRecordsRequest(store=records))
        assert await count_first_requests() == without_records
        assert without_records["ListRunRecords"] == 1
