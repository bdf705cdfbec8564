"""Overdue schedulers, and schedulers that let only their latest tick wait."""

import pytest

from anvilmq_broker.domain.messages.schedulers import SuspendScheduler
from anvilmq_broker.domain.schedules import overdue
from anvilmq_broker.domain.state import Concurrency, FinishReason, State
from anvilmq_broker.engine.metrics import scheduler_metrics
from tests.support.bundles import complete, fail, new_job, policy
from tests.support.rules import rule
from tests.unit.conformance.scheduling import DAY, HOUR, MINUTE, SECOND, spec


@rule("6.12")
@pytest.mark.parametrize(
    ("fields", "expected_ms"),
    [
        ({"cron": "* * * * *"}, HOUR),
        ({"cron": "0 9,13 * * 1-5"}, 4 * HOUR),
        ({"cron": "@monthly"}, DAY),
        ({"every_ms": 6 * HOUR, "jitter_ms": MINUTE}, 6 * HOUR + MINUTE),
        ({"cron": "@hourly", "job": new_job(policy=policy(attempt_timeout_ms=2 * HOUR))}, 3 * HOUR),
        ({"cron": "@monthly", "overdue_after_ms": MINUTE}, MINUTE),
    ],
)
def test_allowance_follows_the_schedule_and_the_job(fields, expected_ms):
    assert overdue.allowance_ms(spec(**fields)) == expected_ms


@rule("6.12")
def test_only_a_success_moves_the_overdue_time(schedules, store):
    options = {
        "every_ms": MINUTE,
        "concurrency_policy": Concurrency.FORBID,
        "job": new_job(policy=policy(max_attempts=1)),
    }
    first_tick = schedules.define(**options).next_tick_at_ms
    schedules.after(3 * MINUTE, MINUTE)
    store.settle(fail(store.start()))
    schedules.down(MINUTE)
    assert schedules.get().health.overdue_at_ms == first_tick + HOUR
    assert (
        schedules.define(**options, overdue_after_ms=SECOND).health.overdue_at_ms
        == first_tick + SECOND
    )
    store.settle(complete(store.start()))
    scheduler = schedules.get()
    assert scheduler.health.overdue_at_ms == scheduler.next_tick_at_ms + SECOND > store.now_ms
    assert str((scheduler.next_tick_at_ms + SECOND) / 1000) in str(
        scheduler_metrics.snapshot(store.store, scheduler_metrics.SchedulerLabels())
    )


@rule("6.12")
def test_suspended_or_postponed_scheduler_owes_no_run(schedules, store):
    schedules.define()
    store.clock.advance(1)
    start_ms = store.now_ms + DAY
    assert schedules.define(start_at_ms=start_ms).health.overdue_at_ms >= start_ms + HOUR
    schedules.define()
    schedules.after(2 * SECOND)
    schedules.send(SuspendScheduler("s", True))
    assert not schedules.get().health.overdue_at_ms
    schedules.after(DAY, DAY)
    schedules.send(SuspendScheduler("s", False))
    assert schedules.get().health.overdue_at_ms > store.now_ms


@rule("6.13")
@pytest.mark.parametrize("concurrency", list(Concurrency))
def test_only_the_latest_run_waits_for_a_worker(schedules, store, concurrency):
    schedules.define(concurrency_policy=concurrency, latest_waits=True)
    schedules.after(3 * SECOND)
    *replaced, waiting = schedules.runs()
    assert [run.finish_reason for run in replaced] == [FinishReason.REPLACED] * 2
    assert (waiting.state, waiting.tick_at_ms) == (State.WAITING, store.now_ms)


@rule("6.13")
def test_allow_does_not_replace_a_run_that_has_started(schedules, store):
    schedules.define(latest_waits=True)
    schedules.after(SECOND)
    store.start()
    schedules.after(SECOND)
    assert [(run.state, run.cancel_requested) for run in schedules.runs()] == [
        (State.ACTIVE, False),
        (State.WAITING, False),
    ]


@rule("6.13")
@pytest.mark.parametrize(("deadline_ms", "late_runs"), [(0, 1), (30 * SECOND, 1), (10 * SECOND, 0)])
def test_forbid_starts_the_latest_skipped_tick_late_until_its_deadline(
    schedules, store, deadline_ms, late_runs
):
    options = {
        "concurrency_policy": Concurrency.FORBID,
        "latest_waits": True,
        "starting_deadline_ms": deadline_ms,
    }
    first_tick = schedules.define(every_ms=MINUTE, **options).next_tick_at_ms
    schedules.after(first_tick - store.now_ms)
    running = store.start()
    schedules.after(2 * MINUTE + 20 * SECOND)
    assert schedules.ticks() == [first_tick]
    store.settle(complete(running))
    schedules.after(2 * SECOND)
    _, *late = schedules.runs()
    tick = first_tick + 2 * MINUTE
    assert [(run.tick_at_ms, run.expires_at_ms) for run in late] == [
        (tick, deadline_ms and tick + deadline_ms)
    ] * late_runs
    assert schedules.get().next_tick_at_ms == tick + MINUTE
