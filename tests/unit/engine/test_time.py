"""Wall clock changes, and recovery of leases and timers after a restart."""

from collections.abc import Callable

import pytest

from anvilmq_broker.clock import BrokerTime
from anvilmq_broker.domain.messages.attempts import Delivery, Settlement
from anvilmq_broker.domain.state import State
from anvilmq_broker.store.batch import SqlBatch
from anvilmq_broker.store.memory import MemoryStore
from tests.support import bundles
from tests.support.clock import START_MS, FakeClock
from tests.support.rng import SeededRandom
from tests.support.rules import rule
from tests.unit.engine.rig import Rig

DAY_MS = 86_400_000


def test_time_follows_the_wall_clock_forwards(clock: FakeClock) -> None:
    time = BrokerTime(clock)
    assert time.now_ms() == START_MS
    clock.advance(5)
    assert time.now_ms() == START_MS + 5


def test_time_stands_still_while_the_wall_clock_is_up_to_a_minute_behind(clock: FakeClock) -> None:
    time = BrokerTime(clock)
    time.now_ms()
    clock.set_wall(START_MS - 60_000)
    assert time.now_ms() == START_MS
    assert not time.stepped_back()
    assert time.until_ms(START_MS + 10) == 60_010


def test_large_backward_step_is_followed_and_reported_once(clock: FakeClock) -> None:
    time = BrokerTime(clock)
    time.now_ms()
    clock.set_wall(START_MS - 60_001)
    assert time.now_ms() == START_MS - 60_001
    assert time.stepped_back() == 60_001
    assert not time.stepped_back()


def test_time_never_starts_before_the_last_commit(clock: FakeClock) -> None:
    assert BrokerTime(clock, START_MS + 1_000).now_ms() == START_MS + 1_000


async def test_a_job_that_waits_is_claimable_after_the_clock_was_set_back_by_hours(
    rig: Rig,
) -> None:
    ref = await rig.add_one()
    rig.clock.set_wall(START_MS - 7_200_000)
    worker = await rig.working()
    assert [item.number for item in worker.deliveries] == [ref.number]


@rule("1.6")
@rule("1.7")
@pytest.mark.parametrize(
    "settle",
    [
        lambda item: bundles.fail(item, retry_after_ms=50_000),
        lambda item: bundles.release(item, delay_ms=50_000),
    ],
    ids=["failed", "handed back"],
)
async def test_job_delay_survives_a_backward_clock_step(
    rig: Rig, settle: Callable[[Delivery], Settlement]
) -> None:
    worker = await rig.working(credit=2)
    await rig.add_one()
    await rig.settle(settle(worker.deliveries[0]))
    rig.clock.set_wall(START_MS - DAY_MS)
    await rig.engine.advance(49_999)
    assert len(worker.deliveries) == 1
    await rig.engine.advance(1)
    assert len(worker.deliveries) == 2


@rule("1.9")
async def test_job_expiry_survives_a_backward_clock_step(rig: Rig) -> None:
    ref = await rig.add_one(expires_after_ms=50_000)
    rig.clock.set_wall(START_MS - DAY_MS)
    await rig.engine.advance(49_999)
    assert await rig.state(ref) is State.WAITING
    await rig.engine.advance(1)
    assert await rig.state(ref) is State.CANCELLED


async def test_backward_clock_step_during_downtime_does_not_delay_jobs() -> None:
    store = MemoryStore(rng=SeededRandom())
    async with Rig(store) as rig:
        worker = await rig.working(credit=1)
        await rig.add_one()
        await rig.settle(bundles.release(worker.deliveries[0], delay_ms=50_000))
    again = Rig(store)
    again.clock.set_wall(START_MS - DAY_MS)
    async with again as rig:
        worker = await rig.working(credit=1)
        await rig.engine.advance(50_000)
        assert len(worker.deliveries) == 1


@rule("1.4")
@pytest.mark.parametrize("step_ms", [-DAY_MS, DAY_MS])
async def test_attempt_timeout_ignores_wall_clock_changes(one_slot, rig: Rig, step_ms: int) -> None:
    ref = await rig.add_one(policy=bundles.policy(attempt_timeout_ms=60_000, max_attempts=1))
    rig.clock.set_wall(START_MS + step_ms)
    for _ in range(3):
        await rig.engine.advance(19_999)
        await rig.renew(one_slot.deliveries[0])
    assert await rig.state(ref) is State.ACTIVE
    await rig.engine.advance(3)
    assert await rig.state(ref) is State.FAILED


@rule("1.4")
async def test_attempt_timeout_survives_a_backward_clock_step_during_downtime() -> None:
    store = MemoryStore(rng=SeededRandom())
    async with Rig(store) as rig:
        await rig.working(credit=1)
        ref = await rig.add_one(policy=bundles.policy(attempt_timeout_ms=20_000, max_attempts=1))
    again = Rig(store)
    again.clock.set_wall(START_MS - DAY_MS)
    async with again as rig:
        await rig.engine.advance(25_000)
        assert await rig.state(ref) is State.FAILED


async def test_a_wall_clock_set_forward_is_noticed_by_an_idle_engine(one_slot, rig: Rig) -> None:
    await rig.add_one(delay_ms=3_600_000)
    rig.clock.set_wall(START_MS + 3_600_000)
    await rig.engine.advance(10_000)
    assert len(one_slot.deliveries) == 1


@rule("1.5")
async def test_worker_resumes_its_leases_after_a_restart() -> None:
    store = MemoryStore(rng=SeededRandom())
    async with Rig(store) as rig:
        worker = await rig.working(credit=1)
        ref = await rig.add_one()
    async with Rig(store) as rig:
        again = rig.worker().open(bundles.lease(worker.deliveries[0]))
        await rig.engine.settle()
        assert again.interrupts == []
        assert (await rig.settle(bundles.complete(worker.deliveries[0]))).rejected == []
        assert await rig.state(ref) is State.COMPLETED


async def test_timers_survive_a_restart() -> None:
    store = MemoryStore(rng=SeededRandom())
    async with Rig(store) as rig:
        worker = await rig.working(credit=2)
        timed = await rig.add_one(policy=bundles.policy(attempt_timeout_ms=20_000, max_attempts=1))
        parked = await rig.add_one()
        await rig.settle(bundles.release(worker.deliveries[1], delay_ms=15_000))
        expiring = await rig.add_one(expires_after_ms=15_000)
        due = await rig.add_one(queue="other", delay_ms=15_000)
    async with Rig(store) as rig:
        other = await rig.working(5, "w2", "other")
        await rig.engine.advance(14_999)
        assert await rig.state(parked) is State.DELAYED
        await rig.engine.advance(1)
        assert await rig.state(parked) is State.WAITING
        assert await rig.state(expiring) is State.CANCELLED
        assert [item.number for item in other.deliveries] == [due.number]
        await rig.engine.advance(10_000)
        assert await rig.state(timed) is State.FAILED


@rule("1.7")
@rule("1.9")
async def test_timer_that_becomes_due_during_a_batch_still_fires(
    rig: Rig, monkeypatch: pytest.MonkeyPatch
) -> None:
    worker = await rig.working(credit=3)
    await rig.add_one(name="parked")
    await rig.settle(bundles.release(worker.deliveries[0], delay_ms=1_000))
    expiring = await rig.add_one(queue="nobody's", expires_after_ms=1_000)
    await rig.engine.advance(995)
    begin = rig.store.begin

    def slow(now_ms: int) -> SqlBatch:
        rig.clock.advance(10)
        return begin(now_ms)

    with monkeypatch.context() as during:
        during.setattr(rig.store, "begin", slow)
        await rig.add_one(name="other")
    await rig.engine.advance(1)
    assert [item.name for item in worker.deliveries] == ["parked", "other", "parked"]
    assert await rig.state(expiring) is State.CANCELLED
