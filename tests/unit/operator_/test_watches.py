"""Handling of watch events, including a run through kopf itself."""

import asyncio
import copy
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest

from anvilmq_operator.app import runtime
from tests.unit.operator_.harness import OperatorHarness, make_scheduler

TIMEOUT_S = 10


@asynccontextmanager
async def watching(harness: OperatorHarness) -> AsyncIterator[None]:
    """Run kopf against the fake API server."""
    stop, ready = asyncio.Event(), asyncio.Event()
    task = asyncio.create_task(
        runtime.run(harness.ctx.settings, harness.reconciler, stop, ready, pytest.fail)
    )
    try:
        await asyncio.wait_for(ready.wait(), TIMEOUT_S)
        yield
    finally:
        stop.set()
        await task


async def applied(harness: OperatorHarness, generation: int) -> None:
    """Wait until the status reports this generation."""
    async with asyncio.timeout(TIMEOUT_S):
        while harness.status("JobScheduler", "nightly").get("observedGeneration") != generation:
            await harness.api.wait_changed()


async def test_each_edit_causes_one_write(ready: OperatorHarness) -> None:
    ready.api.forget()
    async with watching(ready):
        for generation in (1, 2):
            ready.api.put("JobScheduler", make_scheduler(schedule=f"{generation} 3 * * *"))
            await applied(ready, generation)
    assert ready.api.writes() == ["PATCH JobScheduler/nightly/status"] * 2


async def test_own_status_write_does_not_trigger_reconciliation(ready: OperatorHarness) -> None:
    ready.api.put("JobScheduler", make_scheduler())
    await ready.deliver("JobScheduler", "nightly")
    ready.reconciler.handle_event(
        "JobScheduler", "MODIFIED", ready.api.get("JobScheduler", "nightly")
    )
    assert ready.waiting() == set()


async def test_new_resource_is_reconciled_without_a_get_request(ready: OperatorHarness) -> None:
    ready.api.forget()
    ready.reconciler.handle_event(
        "JobScheduler", "ADDED", ready.api.put("JobScheduler", make_scheduler())
    )
    await ready.settle()
    assert [str(call) for call in ready.api.calls if call.kind == "JobScheduler"] == [
        "PATCH JobScheduler/nightly/status"
    ]


async def test_stale_event_does_not_repeat_a_status_write(ready: OperatorHarness) -> None:
    ready.api.forget()
    before = copy.deepcopy(ready.api.put("JobScheduler", make_scheduler()))
    ready.reconciler.handle_event("JobScheduler", "ADDED", before)
    await ready.settle()
    before["metadata"]["annotations"] = {"anvilmq.io/adopt": "true"}
    ready.reconciler.handle_event("JobScheduler", "MODIFIED", before)
    await ready.settle()
    assert ready.api.writes() == ["PATCH JobScheduler/nightly/status"]


async def test_broker_deleted_before_reconciliation_creates_no_objects(
    harness: OperatorHarness,
) -> None:
    body = harness.api.put("Broker", {"metadata": {"name": "default"}})
    harness.reconciler.handle_event("Broker", "ADDED", body)
    harness.reconciler.handle_event("Broker", "DELETED", harness.api.drop("Broker", "default"))
    await harness.settle()
    assert harness.api.writes() == []


async def test_edit_before_the_first_reconciliation_is_applied(ready: OperatorHarness) -> None:
    for hour in (3, 4):
        body = copy.deepcopy(
            ready.api.put("JobScheduler", make_scheduler(schedule=f"0 {hour} * * *"))
        )
        ready.reconciler.handle_event("JobScheduler", "MODIFIED", body)
    await ready.settle()
    assert (await ready.scheduler("nightly")).spec.schedule.cron == "0 4 * * *"
    assert ready.link.calls.count("UpsertScheduler") == 1
