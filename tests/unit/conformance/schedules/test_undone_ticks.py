"""The counts of undone ticks in a scheduler's health."""

import pytest

from anvilmq_broker.domain.messages.owners import UndoneTicks
from anvilmq_broker.domain.messages.schedulers import SuspendScheduler
from anvilmq_broker.domain.messages.tick_history import ListTicks, MarkTicksDone
from anvilmq_broker.domain.queues import retention
from anvilmq_broker.domain.state import CatchUp, Concurrency
from tests.support.bundles import complete, configure, fail, new_job, policy
from tests.support.rules import rule
from tests.unit.conformance.scheduling import DAY, HOUR, MINUTE

pytestmark = rule("6.10")

ONE_TRY = new_job(policy=policy(max_attempts=1))


def run(schedules, *outcomes, every_ms=DAY):
    for outcome in outcomes:
        schedules.after(every_ms, every_ms)
        schedules.store.settle(outcome(schedules.store.start()))


def test_undone_ticks_are_counted_from_their_first_local_date(schedules):
    schedules.define(job=ONE_TRY, cron="0 2 * * *", time_zone="Asia/Tokyo", catch_up=CatchUp.NONE)
    schedules.down(2 * DAY)
    run(schedules, fail, complete)
    assert schedules.get().health.undone == UndoneTicks(
        failed=1, cancelled=0, skipped=0, missed=2, first_date="2027-01-16", needs_attention=True
    )


def test_failure_counts_for_31_days_with_ticks(schedules):
    schedules.define(job=ONE_TRY, every_ms=7 * DAY)
    run(schedules, fail, *[complete] * 30, every_ms=7 * DAY)
    assert schedules.get().health.undone.failed == 1
    run(schedules, complete, every_ms=7 * DAY)
    assert schedules.get().health.undone is None


def test_failure_stops_counting_when_its_record_expires(schedules, store, monkeypatch):
    monkeypatch.setattr(retention, "OLD_TICKS_KEPT", 1)
    schedules.define(job=ONE_TRY, every_ms=DAY)
    run(schedules, fail, *[complete] * 12)
    store.prune_all()
    assert schedules.get().health.undone is None


def needs_attention(schedules):
    return schedules.get().health.undone.needs_attention


@pytest.mark.parametrize(
    ("options", "failures", "expected"),
    [
        ({"every_ms": HOUR}, 1, True),
        ({"every_ms": 10 * MINUTE}, 1, False),
        ({"every_ms": 10 * MINUTE}, 2, True),
        ({"every_ms": 10 * MINUTE, "catch_up": CatchUp.ALL}, 1, True),
    ],
)
def test_failures_warn_if_each_tick_matters_or_many_fail(schedules, options, failures, expected):
    schedules.define(job=ONE_TRY, **options)
    run(schedules, *[fail] * failures, *[complete] * 11, every_ms=options["every_ms"])
    assert needs_attention(schedules) is expected
    [day] = schedules.store.query(ListTicks("s", day_count=1)).days
    assert day.needs_attention is expected


@pytest.mark.parametrize(
    ("policy_name", "has_worker", "expected"),
    [
        ("FORBID", False, True),
        ("FORBID", True, False),
        ("REPLACE", False, True),
        ("REPLACE", True, False),
        ("COALESCE", False, False),
    ],
)
def test_overlap_warns_only_if_no_worker_had_the_run(
    schedules, store, policy_name, has_worker, expected
):
    schedules.define(job=ONE_TRY, every_ms=HOUR, concurrency_policy=Concurrency[policy_name])
    schedules.after(HOUR, HOUR)
    running = store.start() if has_worker else None
    schedules.after(HOUR, HOUR)
    if running:
        store.settle(fail(running) if policy_name == "REPLACE" else complete(running))
    assert needs_attention(schedules) is expected


def test_one_tick_that_an_error_skipped_always_warns(schedules, store):
    schedules.define(job=ONE_TRY, every_ms=MINUTE)
    store.send(configure(max_jobs=1))
    schedules.after(2 * MINUTE, MINUTE)
    store.settle(complete(store.start()))
    run(schedules, *[complete] * 11, every_ms=MINUTE)
    assert needs_attention(schedules)


def test_partly_pruned_day_is_left_out(schedules, store, monkeypatch):
    monkeypatch.setattr(retention, "OLD_TICKS_KEPT", 1)
    schedules.define(job=ONE_TRY, every_ms=HOUR)
    run(schedules, fail, complete, every_ms=HOUR)
    schedules.send(SuspendScheduler("s", True))
    store.clock.advance(9 * DAY)
    store.prune_all()
    assert schedules.get().health.undone is None


@rule("6.18")
@pytest.mark.parametrize(("marked", "is_healthy"), [(1, False), (2, True)])
def test_marking_the_latest_tick_ends_failing_and_overdue(schedules, store, marked, is_healthy):
    schedules.define(job=ONE_TRY, every_ms=DAY, overdue_after_ms=HOUR)
    run(schedules, complete)
    success_ms = store.now_ms
    run(schedules, fail, fail)
    store.clock.advance(2 * HOUR)
    store.send(MarkTicksDone("s", 0, success_ms + marked * DAY + 1))
    health = schedules.get().health
    assert (health.consecutive_failures == 0, not health.overdue) == (is_healthy, is_healthy)
    assert health.last_success_at_ms == success_ms


@rule("6.18")
def test_marking_skipped_ticks_does_not_hide_a_run_that_hangs(schedules, store):
    schedules.define(every_ms=HOUR, concurrency_policy=Concurrency.FORBID)
    schedules.after(4 * HOUR, HOUR)
    store.send(MarkTicksDone("s", 0, store.now_ms + 1))
    assert schedules.get().health.overdue
