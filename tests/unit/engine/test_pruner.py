"""Pruning runs promptly when rows have expired, and does not run otherwise."""

import asyncio

from anvilmq_broker.domain.messages.attempts import Claim
from anvilmq_broker.domain.messages.jobs import JobFound, WaitJob
from anvilmq_broker.domain.messages.maintenance import Prune, Pruned
from anvilmq_broker.domain.state import State
from anvilmq_broker.engine.timers.pruner import (
    EMPTY_PASS_DELAY_MS,
    FIRST_CHECK_MS,
    MAX_ROWS,
    MIN_ROWS,
    PAUSE_MS,
    RECHECK_MS,
    Pruner,
)
from tests.support import bundles
from tests.support.clock import START_MS, FakeClock
from tests.support.rules import rule
from tests.unit.engine.rig import Rig

HOUR = 3_600_000


class PrunerHarness:
    """A pruner whose simulated store reports its next expiry as `at`."""

    def __init__(self, at: int | None) -> None:
        self.clock = FakeClock()
        self.at = at
        self.looks = 0
        self.limits: list[int] = []
        self.pruner = Pruner(self.clock, self._next_expiry)

    def _next_expiry(self) -> int | None:
        self.looks += 1
        return self.at

    def run(self, ms: int, taken: int = 0, more: bool = False, rows: int | None = None) -> int:
        """Run the pruner in 10 ms steps. Each pass deletes `rows` rows, by default its limit."""
        self.limits = []
        for _ in range(0, ms, 10):
            self.clock.advance(10)
            self.pruner.earn(taken)
            if (prune := self.pruner.due(self.clock.wall_ms())) is not None:
                self.limits.append(prune.limit)
                removed = prune.limit if rows is None else rows
                self.pruner.pruned(Pruned(removed, removed, more))
        return len(self.limits)


def test_idle_pruner_queries_the_store_only_once() -> None:
    harness = PrunerHarness(None)
    assert harness.run(10 * 60_000) == 0
    assert harness.looks == 1
    assert harness.pruner.next_ms() is None


def test_known_expiry_time_is_awaited_without_polling() -> None:
    harness = PrunerHarness(START_MS + HOUR)
    assert harness.run(HOUR - 60_000) == 0
    assert harness.looks == 1
    assert harness.run(61_000, rows=0) == 1


def test_write_triggers_one_new_check() -> None:
    harness = PrunerHarness(None)
    harness.run(20_000)
    for _ in range(6):
        harness.pruner.wrote()
        harness.run(RECHECK_MS // 2)
    assert harness.looks == 4


@rule("1.12")
def test_passes_continue_while_expired_rows_remain() -> None:
    harness = PrunerHarness(0)
    harness.run(20_000, rows=0)
    harness.run(EMPTY_PASS_DELAY_MS, more=True)
    assert harness.run(60_000, more=True) == 60_000 // PAUSE_MS


def test_a_trickle_of_expired_rows_is_deleted_in_few_passes() -> None:
    harness = PrunerHarness(0)
    harness.run(FIRST_CHECK_MS, rows=1)
    assert harness.run(10_000, rows=1) == 10_000 // RECHECK_MS


@rule("1.12")
def test_pass_size_follows_the_load() -> None:
    harness = PrunerHarness(0)
    harness.run(20_000, more=True)
    harness.run(100, taken=10, more=True)
    assert set(harness.limits) == {MIN_ROWS}
    harness.run(100, taken=900, more=True)
    assert set(harness.limits) == {900}


@rule("1.12")
def test_full_batches_do_not_wait_for_the_pause_between_passes() -> None:
    harness = PrunerHarness(0)
    harness.run(20_000, more=True)
    for _ in range(5):
        harness.pruner.earn(MAX_ROWS)
        assert harness.pruner.due(harness.clock.wall_ms()) == Prune(MAX_ROWS)
        harness.pruner.pruned(Pruned(MAX_ROWS, MAX_ROWS, more=True))
    assert harness.pruner.due(harness.clock.wall_ms()) is None


@rule("1.12")
async def test_retention_keeps_up_although_each_statement_takes_a_millisecond(rig, monkeypatch):
    run = rig.store.database.run

    def run_remotely(*arguments):
        rig.clock.advance(1)
        return run(*arguments)

    await rig.send(bundles.configure(max_completed=100))
    await rig.engine.advance(FIRST_CHECK_MS)
    monkeypatch.setattr(rig.store.database, "run", run_remotely)
    counts = []
    for _ in range(40):
        await rig.add(*[bundles.new_job()] * 500)
        claimed = await rig.send(Claim(bundles.identity(), [bundles.QUEUE], 500))
        await rig.settle(*map(bundles.complete, claimed.deliveries))
        rig.clock.advance(20)
        counts.append(rig.store.counts()[bundles.QUEUE, State.COMPLETED])
    # A pass that has caught up waits for more rows, so the count moves within a range.
    assert max(counts[20:]) <= max(counts[:20]) + 500
    assert min(counts[20:]) <= 600


def test_empty_pass_delays_the_next_one() -> None:
    harness = PrunerHarness(0)
    assert harness.run(20_000 + 2 * EMPTY_PASS_DELAY_MS, rows=0) == 3


@rule("1.12")
async def test_idle_broker_opens_no_transaction_until_a_row_expires(rig: Rig) -> None:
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
async def test_waiter_receives_the_result_of_a_job_with_zero_retention() -> None:
    own = bundles.policy(retain_completed_ms=0)
    async with Rig() as rig:
        worker = await rig.working(2)
        await rig.add_one(policy=own)
        job = await rig.add_one(policy=own)
        waiting = asyncio.ensure_future(rig.broker.query(WaitJob(job, HOUR, full=True)))
        await rig.settle(bundles.complete(worker.deliveries[0]))
        await rig.engine.advance(FIRST_CHECK_MS - 1)
        rig.clock.advance(1)
        await rig.settle(bundles.complete(worker.deliveries[1], b"the result"))
        result = await waiting
        assert isinstance(result, JobFound)
        assert result.job.result == b"the result"
        await rig.engine.advance(RECHECK_MS)
        assert rig.store.counts() == {}
