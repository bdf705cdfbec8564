"""Scheduler timers: batching, a full volume, clock changes and idle cost."""

from collections.abc import Sequence
from typing import Any

from anvilmq_broker.domain import errors
from anvilmq_broker.domain.commands import Command
from anvilmq_broker.domain.messages.jobs import JobFilter, JobPage, ListJobs
from anvilmq_broker.domain.messages.schedulers import (
    FireDue,
    Reanchored,
    ReanchorSchedulers,
    SchedulerSpec,
    SuspendScheduler,
    TriggerScheduler,
    UpsertScheduler,
)
from anvilmq_broker.engine.timers.scheduler import (
    INITIAL_FIRED,
    MAX_FIRED,
    MIN_FIRED,
    PAUSE_MS,
    RECHECK_MS,
    RETRY_MS,
    Scheduler,
)
from anvilmq_broker.store import protocol
from tests.support import bundles
from tests.support.clock import START_MS, FakeClock
from tests.support.rules import rule
from tests.support.store_driver import expect_rejection
from tests.unit.engine.failing_store import FailingStore
from tests.unit.engine.rig import Rig

MINUTE = 60_000
SPEC = SchedulerSpec(every_ms=MINUTE, catch_up=2, job=bundles.new_job())


def scheduler(*due: int | None) -> tuple[Scheduler, FakeClock]:
    """Create timers for schedulers u0, u1 and so on, due at the given offsets from the start."""
    clock = FakeClock()
    timers = Scheduler(clock)
    timers.restore(
        [
            protocol.Ticks(f"u{n}", at if at is None else START_MS + at, "active")
            for n, at in enumerate(due)
        ],
        START_MS,
    )
    return timers, clock


def fired(result: Sequence[Command]) -> list[str]:
    """Return the scheduler IDs in the only FireDue command."""
    return [uid for one in result if isinstance(one, FireDue) for uid in one.uids]


@rule("6.3")
def test_scheduler_fires_only_when_due_and_reports_its_next_deadline() -> None:
    timers, _ = scheduler(50, None, 20)
    assert timers.next_wall_ms() == START_MS + 20
    assert timers.due(START_MS + 19, lambda: True) == []
    assert timers.due(START_MS + 30, lambda: True) == [FireDue(["u2"], START_MS)]
    timers.committed()
    assert timers.next_wall_ms() == START_MS + 50


@rule("6.2")
def test_many_due_schedulers_are_split_across_batches() -> None:
    timers, _ = scheduler(*([5] * (INITIAL_FIRED + 1)))
    first = fired(timers.due(START_MS + 5, lambda: True))
    timers.committed()
    assert timers.next_wall_ms() == START_MS + 5
    second = fired(timers.due(START_MS + 5, lambda: True))
    assert (len(first), len(second), len({*first, *second})) == (
        INITIAL_FIRED,
        1,
        INITIAL_FIRED + 1,
    )


def test_batch_limit_adapts_to_the_time_budget() -> None:
    timers, _ = scheduler(*([5] * 9_999))
    sizes = []
    for ms in (10, 0, 0, 0, 0, 100, 100, 100, 100, 10, 10):
        sizes.append(len(fired(timers.due(START_MS + 5, lambda: True))))
        timers.record_duration(ms)
        timers.committed()
    assert sizes == [100, 100, 150, 175, 187, 193, 106, 58, MIN_FIRED, MIN_FIRED, MIN_FIRED]


def test_firing_yields_to_other_work_for_at_most_one_batch() -> None:
    timers, _ = scheduler(*([5] * 9_999))
    result = []
    for busy in (True, True, True, True, False, False, True):
        result.append(bool(timers.due(START_MS + 5, lambda: True, busy)))
        timers.committed()
    assert result == [False, True, False, True, True, True, False]
    assert timers.next_wall_ms() == START_MS + 5


def test_partial_batch_does_not_change_the_batch_limit() -> None:
    timers, _ = scheduler(5, *([6] * INITIAL_FIRED))
    assert len(fired(timers.due(START_MS + 5, lambda: True))) == 1
    timers.record_duration(80)
    timers.committed()
    assert len(fired(timers.due(START_MS + 6, lambda: True))) == INITIAL_FIRED


@rule("6.4")
def test_scheduler_without_a_new_due_time_does_not_fire_again() -> None:
    timers, _ = scheduler(5)
    assert fired(timers.due(START_MS + 5, lambda: True)) == ["u0"]
    timers.committed()
    assert timers.due(START_MS + 50, lambda: True) == []
    assert timers.next_wall_ms() is None


@rule("6.5")
def test_restart_and_pause_count_as_downtime_but_a_slow_iteration_does_not() -> None:
    timers, _ = scheduler(5)
    assert timers.serving_since_ms == START_MS
    timers.due(START_MS + PAUSE_MS, lambda: False)
    assert timers.serving_since_ms == START_MS
    timers.due(START_MS + 2 * PAUSE_MS + 1, lambda: False)
    assert timers.serving_since_ms == START_MS + 2 * PAUSE_MS + 1


@rule("6.5")
def test_runs_wait_while_the_volume_is_full_and_catch_up_afterwards() -> None:
    timers, clock = scheduler(5)
    asked = []

    def has_capacity(response: bool) -> bool:
        asked.append(response)
        return response

    assert timers.due(START_MS + 5, lambda: has_capacity(False)) == []
    assert (timers.next_wall_ms(), timers.next_monotonic_ms()) == (None, RECHECK_MS)
    assert timers.due(START_MS + 6, lambda: has_capacity(False)) == []
    assert asked == [False]
    clock.advance(RECHECK_MS)
    assert timers.due(START_MS + 1_005, lambda: has_capacity(False)) == []
    clock.advance(RECHECK_MS)
    assert timers.due(START_MS + 2_005, lambda: has_capacity(True)) == [
        FireDue(["u0"], START_MS + 2_005)
    ]
    assert timers.next_monotonic_ms() is None


@rule("6.2")
def test_runs_are_retried_after_a_full_disk_rollback() -> None:
    timers, clock = scheduler(5, 6)
    assert fired(timers.due(START_MS + 6, lambda: True)) == ["u0", "u1"]
    timers.undo(START_MS + 6)
    assert (timers.next_wall_ms(), timers.next_monotonic_ms()) == (None, RECHECK_MS)
    clock.advance(RECHECK_MS)
    assert fired(timers.due(START_MS + 1_006, lambda: True)) == ["u0", "u1"]


@rule("6.4")
def test_large_backward_clock_step_recomputes_all_schedulers_in_batches() -> None:
    timers, _ = scheduler(5)
    timers.stepped_back(START_MS - 90_000)
    assert (timers.next_wall_ms(), timers.serving_since_ms) == (0, START_MS - 90_000)
    assert timers.due(START_MS - 90_000, lambda: True) == [ReanchorSchedulers("")]
    timers.reanchored(Reanchored("u7"))
    assert timers.due(START_MS - 90_000, lambda: True) == [ReanchorSchedulers("u7")]
    timers.reanchored(Reanchored())
    assert timers.due(START_MS - 90_000, lambda: True) == []
    assert timers.next_wall_ms() == START_MS + 5


@rule("6.4")
def test_stopped_schedulers_are_retried_at_startup_and_hourly(clock: FakeClock) -> None:
    timers = Scheduler(clock)
    stopped = [protocol.Ticks(f"u{n}", None, "problem") for n in range(MAX_FIRED + 1)]
    timers.restore([*stopped, protocol.Ticks("ended", None, "ended")], START_MS)
    assert timers.next_monotonic_ms() == 0
    tried = []
    while timers.next_monotonic_ms() == 0:
        tried.append(fired(timers.due(clock.wall_ms(), lambda: True)))
    assert [len(each) for each in tried] == [MAX_FIRED, 1]
    assert timers.next_monotonic_ms() == RETRY_MS
    clock.advance(RETRY_MS - 1)
    assert fired(timers.due(clock.wall_ms(), lambda: True)) == []
    timers.update(protocol.Ticks("u0", START_MS + 2 * RETRY_MS, "active"))
    clock.advance(1)
    assert len(fired(timers.due(clock.wall_ms(), lambda: True))) == MAX_FIRED
    for effect in stopped:
        timers.update(protocol.Ticks(effect.uid, None, ""))
    assert timers.next_monotonic_ms() is None


def test_schedulers_are_counted_by_state() -> None:
    timers, _ = scheduler(5, None)
    timers.update(protocol.Ticks("u1", None, "suspended"))
    timers.update(protocol.Ticks("u2", 9, "active"))
    assert timers.state_counts() == {"active": 2, "suspended": 1}
    timers.update(protocol.Ticks("u0", None))
    assert timers.state_counts() == {"active": 1, "suspended": 1}


def fail_when_it_adds(what: str, detail: Any) -> None:
    """Simulate a volume that is too full for a scheduled run."""
    if what == "apply" and any(isinstance(one, FireDue) for one in detail):
        raise errors.StorageFull("no room")


@rule("6.5")
async def test_full_volume_delays_only_scheduled_runs() -> None:
    store = FailingStore()
    async with Rig(store) as rig:
        await rig.broker.submit(UpsertScheduler("s", SPEC))
        await rig.broker.submit(
            UpsertScheduler("all", SchedulerSpec(every_ms=MINUTE, catch_up=3, job=SPEC.job))
        )
        store.accepting = False
        began = store.began
        await rig.engine.advance(3 * MINUTE)
        assert store.began - began <= 3, "only pruning may open a transaction"
        assert store.counts() == {}
        for command in (UpsertScheduler("t", SPEC), TriggerScheduler("s")):
            assert expect_rejection(await rig.broker.submit(command)).reason == "STORAGE_FULL"
        assert isinstance(await rig.broker.submit(SuspendScheduler("none", True)), errors.Rejection)
        store.accepting = True
        await rig.engine.advance(2 * RECHECK_MS)
        assert rig.metric("anvilmq_scheduler_ticks_total", "fired") == 3
        assert rig.metric("anvilmq_scheduler_ticks_total", "missed") == 3
        await rig.engine.advance(MINUTE)
        assert rig.metric("anvilmq_scheduler_ticks_total", "fired") == 5


@rule("6.2")
async def test_run_fires_once_the_volume_has_free_space_again() -> None:
    store = FailingStore()
    async with Rig(store) as rig:
        await rig.broker.submit(UpsertScheduler("s", SchedulerSpec(every_ms=MINUTE, job=SPEC.job)))
        store.fail = fail_when_it_adds
        await rig.engine.advance(MINUTE + 500)
        assert store.counts() == {}
        store.fail = lambda what, detail: None
        await rig.engine.advance(2 * RECHECK_MS)
        assert sum(store.counts().values()) == 1
        page = await rig.broker.query(ListJobs(JobFilter()))
        assert isinstance(page, JobPage)
        assert [one.tick_at_ms for one in page.jobs] == [START_MS + MINUTE]


async def test_ten_thousand_idle_schedulers_cause_no_transactions() -> None:
    store = FailingStore()
    async with Rig(store) as rig:
        batch = store.begin(START_MS)
        hourly = SchedulerSpec(every_ms=60 * MINUTE, job=SPEC.job)
        batch.apply([UpsertScheduler(f"s{n}", hourly) for n in range(10_000)], lambda _: None)
        batch.commit()
    async with Rig(store) as rig:
        began = store.began
        await rig.engine.advance(30 * MINUTE)
        assert store.began - began <= 31, "only pruning may open a transaction"


async def test_schedulers_with_large_payloads_are_loaded_a_few_at_a_time() -> None:
    spec = SchedulerSpec(every_ms=MINUTE, job=bundles.new_job(data=bytes(1_000_000)))
    store = FailingStore()
    loaded = []

    def record(what: str, batch: Any) -> None:
        if what == "apply":
            loaded.extend(len(command.uids) for command in batch if isinstance(command, FireDue))

    async with Rig(store) as rig:
        for index in range(20):
            await rig.send(UpsertScheduler(f"s{index}", spec))
        store.fail = record
        await rig.engine.advance(MINUTE + 100)
        assert max(loaded) == 8
        assert sum(store.counts().values()) == 20
