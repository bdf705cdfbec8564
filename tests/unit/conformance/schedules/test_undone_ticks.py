"""The counts of undone ticks in a scheduler's health."""

from anvilmq_broker.domain.messages.owners import UndoneTicks
from anvilmq_broker.domain.queues import retention
from anvilmq_broker.domain.state import CatchUp
from tests.support.bundles import complete, fail, new_job, policy
from tests.support.rules import rule
from tests.unit.conformance.scheduling import DAY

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
