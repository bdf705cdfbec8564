"""Schedulers fired by the engine's timers, on each store and over IPC."""

import asyncio
from typing import Any

from anvilmq_broker.domain.messages.common import JobRef
from anvilmq_broker.domain.messages.jobs import JobFilter, JobPage, JobRecord, ListJobs
from anvilmq_broker.domain.messages.schedulers import (
    DeleteScheduler,
    GetScheduler,
    SchedulerFound,
    SchedulerRecord,
    UpsertedScheduler,
    UpsertScheduler,
)
from anvilmq_broker.domain.state import CatchUp, Concurrency, FinishReason, InterruptCause, State
from tests.support.bundles import complete, new_job
from tests.support.clock import START_MS
from tests.support.rules import rule
from tests.unit.conformance.lab import Lab, LabRig
from tests.unit.conformance.scheduling import DAY, HOUR, MINUTE, SECOND, spec
from tests.unit.engine.rig import Worker


async def define(rig: LabRig, name: str = "s", **fields: Any) -> SchedulerRecord:
    """Create or update a scheduler."""
    outcome = await rig.broker.submit(UpsertScheduler(name, spec(**fields)))
    assert isinstance(outcome, UpsertedScheduler), outcome
    await rig.engine.settle()
    return outcome.scheduler


async def get(rig: LabRig, name: str = "s") -> SchedulerRecord:
    result = await rig.broker.query(GetScheduler(name))
    assert isinstance(result, SchedulerFound), result
    return result.scheduler


async def runs(rig: LabRig, name: str = "s") -> list[JobRecord]:
    """Return the jobs that a scheduler created, oldest first."""
    criteria = JobFilter(scheduler=name)
    page = await rig.broker.query(ListJobs(criteria, limit=1_000, oldest_first=True))
    assert isinstance(page, JobPage), page
    return page.jobs


@rule("6.3")
async def test_idle_broker_fires_each_tick_exactly_on_time(rig: LabRig) -> None:
    worker = await rig.working(credit=99)
    await define(rig)
    await define(rig, "odd", every_ms=800)
    await rig.engine.advance(7 * SECOND)
    ticks = [
        (delivery.scheduler, delivery.tick_at_ms - START_MS, delivery.created_ms - START_MS)
        for delivery in worker.deliveries
    ]
    assert sorted(ticks) == sorted(
        [("s", n * 1_000, n * 1_000) for n in range(1, 8)]
        + [("odd", n * 800, n * 800) for n in range(1, 9)]
    )


@rule("6.3")
async def test_new_scheduler_with_an_earlier_tick_wakes_the_broker(
    rig: LabRig, worker: Worker
) -> None:
    await define(rig, "late", every_ms=HOUR)
    await rig.engine.advance(SECOND)
    await define(rig, "soon", every_ms=2 * SECOND)
    await rig.engine.advance(SECOND)
    assert [delivery.scheduler for delivery in worker.deliveries] == ["soon"]


@rule("6.7")
async def test_edit_and_a_delete_move_the_timer(rig: LabRig) -> None:
    await define(rig, every_ms=MINUTE)
    await define(rig, every_ms=HOUR)
    await define(rig, "gone")
    await rig.broker.submit(DeleteScheduler("gone"))
    await define(rig, "suspended", suspended=True)
    await rig.engine.advance(HOUR - 1)
    for name in ("s", "gone", "suspended"):
        assert await runs(rig, name) == []
    await rig.engine.advance(1)
    assert len(await runs(rig)) == 1


@rule("6.2")
async def test_schedulers_catch_up_and_continue_after_a_restart(lab: Lab) -> None:
    async with lab.open() as rig:
        await define(rig, "latest", every_ms=MINUTE)
        await define(rig, "all", every_ms=MINUTE, catch_up=CatchUp.ALL)
        await define(rig, "none", every_ms=MINUTE, catch_up=CatchUp.NONE)
        await rig.engine.advance(MINUTE)
    lab.clock.advance(5 * MINUTE + 1)
    async with lab.open() as rig:
        await rig.engine.settle()
        created = {
            name: [run.tick_at_ms - START_MS for run in await runs(rig, name)]
            for name in ("latest", "all", "none")
        }
        assert created == {
            "latest": [MINUTE, 6 * MINUTE],
            "all": [n * MINUTE for n in range(1, 7)],
            "none": [MINUTE],
        }
        await rig.engine.advance(MINUTE)
        assert [len(await runs(rig, name)) for name in created] == [3, 7, 2]


@rule("6.5")
async def test_forward_clock_step_counts_as_downtime(lab: Lab, rig: LabRig) -> None:
    await define(rig)
    await rig.engine.advance(SECOND)
    lab.clock.set_wall(lab.clock.wall_ms() + DAY + 1)
    await rig.engine.advance(SECOND)
    record = await get(rig)
    assert (record.run_count, record.missed_count) == (3, DAY // SECOND - 1)


@rule("6.5")
async def test_short_pause_does_not_count_as_downtime(lab: Lab, rig: LabRig) -> None:
    await define(rig, catch_up=CatchUp.NONE)
    await rig.engine.advance(SECOND)
    lab.clock.advance(9 * SECOND)
    await rig.engine.advance(1)
    record = await get(rig)
    assert (record.run_count, record.missed_count) == (10, 0)


@rule("6.4")
async def test_schedulers_keep_firing_after_a_large_backward_clock_step(
    lab: Lab, rig: LabRig
) -> None:
    lab.clock.set_wall(START_MS + 30 * DAY)
    await rig.engine.advance(1)
    for n in range(3):
        await define(rig, f"s{n}", every_ms=MINUTE)
    await rig.engine.advance(MINUTE)
    lab.clock.set_wall(START_MS)
    await rig.engine.advance(10 * SECOND)
    await rig.engine.advance(2 * MINUTE)
    for n in range(3):
        ticks = [run.tick_at_ms - START_MS for run in await runs(rig, f"s{n}")]
        assert sorted(ticks)[:2] == [MINUTE, 2 * MINUTE]
        assert (await get(rig, f"s{n}")).missed_count == 0


@rule("6.2")
async def test_thousand_simultaneous_schedulers_each_fire_once(rig: LabRig) -> None:
    specs = [spec(every_ms=MINUTE, job=new_job(f"q{n % 7}")) for n in range(1_000)]
    upserts = (UpsertScheduler(f"s{n}", item) for n, item in enumerate(specs))
    await asyncio.gather(*(rig.broker.submit(upsert) for upsert in upserts))
    await rig.engine.settle()
    # Each loop iteration fires one batch and takes a millisecond on the fake clock.
    await rig.engine.advance(MINUTE + 20)
    collected: list[JobRecord] = []
    after: int | None = 0
    while after is not None:
        page = await rig.broker.query(ListJobs(JobFilter(), 500, after, oldest_first=True))
        assert isinstance(page, JobPage)
        collected, after = collected + page.jobs, page.next
    assert sorted(item.scheduler for item in collected) == sorted(f"s{n}" for n in range(1_000))
    assert {item.tick_at_ms for item in collected} == {START_MS + MINUTE}
    assert rig.metric("anvilmq_scheduler_ticks_total", "fired") == 1_000
    assert rig.metric("anvilmq_scheduler_tick_lag_seconds") == 1_000
    assert rig.metric("anvilmq_schedulers", "active") == 1_000
    assert rig.metric("anvilmq_jobs_added_total", "q0", "scheduler") == 143


@rule("6.6")
async def test_worker_of_a_replaced_run_is_interrupted(rig: LabRig, worker: Worker) -> None:
    await define(rig, concurrency_policy=Concurrency.REPLACE, every_ms=10 * SECOND)
    await rig.engine.advance(20 * SECOND)
    first, second = worker.deliveries
    assert [(interrupt.token, interrupt.cause) for interrupt in worker.interrupts] == [
        (first.token, InterruptCause.CANCEL_REQUESTED)
    ]
    await rig.settle(complete(first), complete(second))
    states = [(run.state, run.finish_reason) for run in await runs(rig)]
    assert states == [
        (State.CANCELLED, FinishReason.REPLACED),
        (State.COMPLETED, FinishReason.COMPLETED),
    ]


@rule("6.6")
async def test_catch_up_with_replace_leaves_the_latest_run_active(lab: Lab) -> None:
    async with lab.open() as rig:
        await define(
            rig, concurrency_policy=Concurrency.REPLACE, every_ms=MINUTE, catch_up=CatchUp.ALL
        )
    lab.clock.advance(3 * MINUTE + 1)
    async with lab.open() as rig:
        worker = await rig.working()
        await rig.engine.advance(1)
        assert [delivery.tick_at_ms - START_MS for delivery in worker.deliveries][-1] == 3 * MINUTE
        assert (
            await rig.state(JobRef(worker.deliveries[-1].number, worker.deliveries[-1].created_ms))
        ) is State.ACTIVE
