"""With kopf itself between the API server and the reconciler: what it adds to what we write."""

from __future__ import annotations

import asyncio
import copy
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from anvilmq_operator.app import runtime
from tests.unit.operator_.bundle import Bundle, a_scheduler

PATIENCE_S = 10


@asynccontextmanager
async def watching(bundle: Bundle) -> AsyncIterator[None]:
    """kopf at work."""
    stop, ready = asyncio.Event(), asyncio.Event()
    task = asyncio.create_task(runtime.run(bundle.ctx.settings, bundle.reconciler, stop, ready))
    try:
        await asyncio.wait_for(ready.wait(), PATIENCE_S)
        yield
    finally:
        stop.set()
        await task


async def applied(bundle: Bundle, generation: int) -> None:
    """Wait until the status tells of that generation. Raises TimeoutError."""
    async with asyncio.timeout(PATIENCE_S):
        while bundle.status("JobScheduler", "nightly").get("observedGeneration") != generation:
            await bundle.api.wait_changed()


async def test_a_definition_is_written_to_once_for_each_edit(bundle: Bundle) -> None:
    await bundle.broker_ready()
    bundle.api.forget()
    async with watching(bundle):
        for generation in (1, 2):
            bundle.api.put("JobScheduler", a_scheduler(schedule=f"{generation} 3 * * *"))
            await applied(bundle, generation)
    assert bundle.api.writes() == ["PATCH JobScheduler/nightly/status"] * 2


async def test_an_event_of_our_own_write_is_no_news(bundle: Bundle) -> None:
    await bundle.broker_ready()
    bundle.api.put("JobScheduler", a_scheduler())
    await bundle.bring("JobScheduler", "nightly")
    bundle.reconciler.observed("JobScheduler", "MODIFIED", bundle.api.get("JobScheduler", "nightly"))
    assert bundle.waiting() == set()


async def test_what_a_watch_brings_is_worked_on_without_a_request_for_it(bundle: Bundle) -> None:
    await bundle.broker_ready()
    bundle.api.forget()
    bundle.reconciler.observed("JobScheduler", "ADDED", bundle.api.put("JobScheduler", a_scheduler()))
    await bundle.settle()
    assert [str(call) for call in bundle.api.calls if call.kind == "JobScheduler"] == [
        "PATCH JobScheduler/nightly/status"
    ]


async def test_an_event_from_before_our_write_does_not_have_it_written_again(bundle: Bundle) -> None:
    await bundle.broker_ready()
    bundle.api.forget()
    before = copy.deepcopy(bundle.api.put("JobScheduler", a_scheduler()))
    bundle.reconciler.observed("JobScheduler", "ADDED", before)
    await bundle.settle()
    before["metadata"]["annotations"] = {"anvilmq.io/adopt": "true"}
    bundle.reconciler.observed("JobScheduler", "MODIFIED", before)
    await bundle.settle()
    assert bundle.api.writes() == ["PATCH JobScheduler/nightly/status"]


async def test_a_broker_that_is_gone_before_it_was_looked_at_is_not_made(bundle: Bundle) -> None:
    body = bundle.api.put("Broker", {"metadata": {"name": "default"}})
    bundle.reconciler.observed("Broker", "ADDED", body)
    bundle.reconciler.observed("Broker", "DELETED", bundle.api.drop("Broker", "default"))
    await bundle.settle()
    assert bundle.api.writes() == []


async def test_an_edit_that_comes_before_a_new_object_was_looked_at_is_not_lost(bundle: Bundle) -> None:
    await bundle.broker_ready()
    for hour in (3, 4):
        body = copy.deepcopy(bundle.api.put("JobScheduler", a_scheduler(schedule=f"0 {hour} * * *")))
        bundle.reconciler.observed("JobScheduler", "MODIFIED", body)
    await bundle.settle()
    assert (await bundle.scheduler("nightly")).spec.schedule.cron == "0 4 * * *"
    assert bundle.wire.calls.count("UpsertScheduler") == 1
