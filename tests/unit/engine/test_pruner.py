"""When retention is asked to act: never for nothing, and quickly while there is something."""

from __future__ import annotations

import asyncio

from anvilmq_broker.domain import commands
from anvilmq_broker.domain.state import State
from anvilmq_broker.engine.pruner import (
    EMPTY_PASS_DELAY_MS,
    FIRST_CHECK_MS,
    MIN_ROWS,
    PASS_BUDGET_MS,
    PAUSE_MS,
    RECHECK_MS,
    Pruner,
)
from tests.support import bundles
from tests.support.clock import START_MS, FakeClock
from tests.support.rules import rule
from tests.unit.engine.rig import Rig

HOUR = 3_600_000


class Bench:
    """A pruner over a store that says `at`, and takes `row_ms` to remove a row."""

    def __init__(self, at: int | None) -> None:
        self.clock = FakeClock()
        self.at = at
        self.looks = 0
        self.row_ms = 0.0
        self.limits: list[int] = []
        self.pruner = Pruner(self.clock, self._look)

    def _look(self) -> int | None:
        self.looks += 1
        return self.at

    def run(self, ms: int, taken: int = 0, more: bool = False, rows: int | None = None) -> int:
        """Slices within so much time, looked for every 10 ms; each removes all it may, or `rows`."""
        self.limits = []
        for _ in range(0, ms, 10):
            self.clock.advance(10)
            if (prune := self.pruner.due(self.clock.wall_ms(), taken)) is not None:
                self.limits.append(prune.limit)
                removed = prune.limit if rows is None else rows
                self.pruner.pruned(commands.Pruned(removed, removed, more))
                self.pruner.record_duration(self.row_ms * removed)
        return len(self.limits)


def test_an_idle_engine_looks_once_and_then_asks_its_store_nothing() -> None:
    bench = Bench(None)
    assert bench.run(10 * 60_000) == 0
    assert bench.looks == 1
    assert bench.pruner.next_ms() is None


def test_a_known_moment_is_waited_for_without_a_look() -> None:
    bench = Bench(START_MS + HOUR)
    assert bench.run(HOUR - 60_000) == 0
    assert bench.looks == 1
    assert bench.run(61_000, rows=0) == 1


def test_what_is_written_has_the_store_asked_again_soon_and_once() -> None:
    bench = Bench(None)
    bench.run(20_000)
    for _ in range(6):
        bench.pruner.wrote()
        bench.run(RECHECK_MS // 2)
    assert bench.looks == 4


@rule("1.12")
def test_slices_follow_each_other_while_there_is_something() -> None:
    bench = Bench(0)
    bench.run(20_000, rows=0)
    bench.run(EMPTY_PASS_DELAY_MS, more=True)
    assert bench.run(60_000, more=True) == 60_000 // PAUSE_MS


@rule("1.12")
def test_a_slice_has_room_for_all_that_its_batch_may_have_ended() -> None:
    bench = Bench(0)
    bench.run(20_000, more=True)
    bench.run(100, taken=10, more=True)
    assert set(bench.limits) == {MIN_ROWS}
    bench.run(100, taken=900, more=True)
    assert set(bench.limits) == {900}


@rule("1.12")
def test_rows_that_take_long_to_remove_make_slices_short() -> None:
    bench = Bench(0)
    bench.run(20_000, more=True)
    bench.row_ms = 1
    bench.run(100, more=True)
    assert bench.limits[1:] == [PASS_BUDGET_MS] * 9
    bench.row_ms = 0.01
    bench.run(100, more=True)
    assert bench.limits[1:] == [MIN_ROWS] * 9


def test_a_slice_that_found_nothing_is_not_followed_by_another_at_once() -> None:
    bench = Bench(0)
    assert bench.run(20_000 + 2 * EMPTY_PASS_DELAY_MS, rows=0) == 3


@rule("1.12")
async def test_an_idle_broker_opens_no_batch_until_something_is_to_be_removed() -> None:
    async with Rig() as rig:
        ref = await rig.add_one(policy=bundles.policy(retain_completed_ms=HOUR))
        worker = await rig.working(1)
        await rig.settle(bundles.complete(worker.deliveries[0]))
        begun = 0
        begin = rig.store.begin

        def counted(now_ms: int) -> object:
            nonlocal begun
            begun += 1
            return begin(now_ms)

        rig.store.begin = counted  # type: ignore[method-assign,assignment]
        await rig.engine.advance(HOUR - 60_000)
        assert begun == 0
        assert await rig.state(ref) is State.COMPLETED
        await rig.engine.advance(75_000)
        assert begun == 1
        assert rig.store.counts() == {}


@rule("1.8")
@rule("1.12")
async def test_who_waits_for_a_result_gets_it_though_the_job_is_not_to_be_kept() -> None:
    own = bundles.policy(retain_completed_ms=0)
    async with Rig() as rig:
        worker = await rig.working(2)
        await rig.add_one(policy=own)
        job = await rig.add_one(policy=own)
        waiting = asyncio.ensure_future(rig.broker.query(commands.WaitJob(job, HOUR, full=True)))
        await rig.settle(bundles.complete(worker.deliveries[0]))
        await rig.engine.advance(FIRST_CHECK_MS - 1)
        rig.clock.advance(1)
        await rig.settle(bundles.complete(worker.deliveries[1], b"the result"))
        found = await waiting
        assert isinstance(found, commands.JobFound)
        assert found.job.result == b"the result"
        await rig.engine.advance(RECHECK_MS)
        assert rig.store.counts() == {}
