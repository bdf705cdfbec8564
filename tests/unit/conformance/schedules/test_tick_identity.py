"""A day's only tick is identified by its date, so an edit neither repeats nor drops that date."""

import pytest

from anvilmq_broker.domain.messages.schedulers import (
    FlowTarget,
    ReanchorSchedulers,
    SuspendScheduler,
)
from anvilmq_broker.domain.messages.tick_history import (
    Outcome,
)
from anvilmq_broker.domain.queues import retention
from anvilmq_broker.domain.state import CatchUp, Concurrency
from tests.support.rules import rule
from tests.unit.conformance.schedules.billing import NOT_RUN, Billing, at

pytestmark = rule("6.19")


def edit_warnings(billing, cron, **fields):
    return billing.schedules.upsert(
        cron=cron, job=None, flow=FlowTarget("billing"), **fields
    ).warnings


def suspend(billing, is_suspended):
    billing.schedules.send(SuspendScheduler("s", is_suspended))


@pytest.mark.parametrize("remembered_edits", [20, 0])
def test_repaired_ticks_keep_their_dates(billing, monkeypatch, remembered_edits):
    monkeypatch.setattr(retention, "PAST_TIMINGS_KEPT", remembered_edits)
    billing.miss_until(at(4, 12))
    billing.edit(time_zone="America/New_York")
    billing.repair(include=NOT_RUN, from_start=True)
    assert billing.invoiced == [2, 3, 4]


def test_new_time_zone_leaves_no_gap_in_the_history(billing):
    billing.miss_until(at(4, 12))
    billing.edit(time_zone="America/New_York")
    assert billing.plan(include=NOT_RUN).unrecorded == []


def test_later_hour_passes_over_a_date_that_has_run(nightly):
    nightly.live_until(at(2, 12))
    assert edit_warnings(nightly, "30 23 * * *") == (
        (
            "The next tick of s is at 2040-04-03T23:30:00+00:00 instead of 2040-04-03T02:00:00+00:00. "
            "The last tick was at 2040-04-02T02:00:00+00:00."
        ),
    )
    nightly.live_until(at(2, 23, 45))
    nightly.live_until(at(3, 23, 45))
    assert nightly.invoiced == [2, 3]


@pytest.mark.parametrize(
    ("catch_up", "outcome"),
    [(CatchUp.LATEST, "completed"), (CatchUp.ALL, "completed"), (CatchUp.NONE, "missed")],
)
def test_earlier_hour_makes_the_next_date_late(schedules, catch_up, outcome):
    billing = Billing(schedules, "0 22 * * *")
    billing.live_until(at(2, 12))
    assert edit_warnings(billing, "0 2 * * *", catch_up=catch_up) == (
        (
            "The next tick of s is at 2040-04-02T02:00:00+00:00 instead of 2040-04-02T22:00:00+00:00. "
            "That time has passed, so the catch-up policy applies."
        ),
    )
    billing.live_until(at(2, 12, 1))
    assert billing.outcomes() == [outcome]
    billing.repair(include=NOT_RUN)
    assert billing.invoiced == [2]


def test_late_date_follows_a_tick_that_still_waits_for_its_jitter(schedules):
    billing = Billing(schedules, "59 23 * * *")
    options = {"jitter_ms": 20 * 3_600_000, "catch_up": CatchUp.ALL}
    billing.edit("59 23 * * *", **options)
    billing.live_until(at(3, 0, 1))
    assert billing.invoiced == []
    billing.edit("0 0 * * *", **options)
    billing.live_until(at(3, 23))
    assert billing.invoiced == [2, 3]


def test_hour_before_the_creation_of_the_scheduler_is_not_late(schedules):
    billing = Billing(schedules, "@manual")
    billing.advance_to(at(2, 12))
    schedules.define("new", cron="0 22 * * *")
    assert schedules.define("new", cron="0 2 * * *").next_tick_at_ms == at(3, 2)


@pytest.mark.parametrize(
    ("old", "new", "edit_ms", "next_ms"),
    [
        ("50 * * * *", "10 * * * *", at(2, 0, 30), at(2, 1, 10)),
        ("0 2 * * FRI", "0 2 * * TUE", at(4), at(10, 2)),
        ("0 2 28 * *", "0 2 5 * *", at(15), at(5, 2) + 30 * 86_400_000),
        ("0 2 5 * *", "0 2 28 * *", at(15), at(28, 2)),
    ],
)
def test_other_edits_follow_the_new_times_and_say_so(schedules, old, new, edit_ms, next_ms):
    billing = Billing(schedules, old)
    billing.live_until(edit_ms)
    [warning] = edit_warnings(billing, new)
    assert warning.startswith("The next tick of s is at ")
    assert schedules.get().next_tick_at_ms == next_ms


def test_edit_that_keeps_the_next_tick_has_no_warning(billing):
    assert edit_warnings(billing, "0 2 * * MON-FRI") == ()


def test_resume_passes_over_a_date_that_has_run(schedules, nightly):
    nightly.live_until(at(2, 12))
    suspend(nightly, True)
    nightly.edit("0 22 * * *")
    suspend(nightly, False)
    assert schedules.get().next_tick_at_ms == at(3, 22)


def test_clock_that_is_set_back_passes_over_a_date_that_has_run(schedules, nightly):
    nightly.live_until(at(2, 12))
    nightly.edit("0 22 * * *")
    schedules.send(ReanchorSchedulers())
    assert schedules.get().next_tick_at_ms == at(3, 22)


def test_earlier_hour_during_a_suspension_skips_the_date(schedules):
    billing = Billing(schedules, "0 22 * * *")
    billing.live_until(at(2, 12))
    suspend(billing, True)
    billing.edit("0 2 * * *", catch_up=CatchUp.LATEST)
    suspend(billing, False)
    billing.live_until(at(2, 23))
    assert billing.outcomes() == ["skipped"]
    billing.repair(include=NOT_RUN)
    assert billing.invoiced == [2]


def test_new_zone_records_a_date_whose_time_is_inside_a_range(schedules):
    billing = Billing(schedules, "0 23 * * *")
    suspend(billing, True)
    billing.advance_to(at(4, 23, 30))
    billing.edit("0 0 * * *", time_zone="Asia/Tokyo")
    suspend(billing, False)
    billing.repair(include=NOT_RUN)
    assert sorted(billing.invoiced) == [2, 3, 4, 5]


def test_edit_names_a_date_whose_new_time_is_that_of_the_previous_date(schedules, nightly):
    nightly.edit("0 23 * * *", time_zone="America/New_York")
    nightly.live_until(at(3, 12))
    [warning] = edit_warnings(nightly, "0 12 * * *", time_zone="Asia/Tokyo")
    assert "at 2040-04-03T12:00:00+09:00 does not run" in warning
    assert "anvilmq schedule run s" in warning
    schedules.trigger()
    nightly.work()
    nightly.live_until(at(4, 12))
    assert nightly.invoiced == [1, 2, 3, 4]


@pytest.mark.parametrize("recover", [Billing.retry_by_filter, Billing.repair])
def test_date_with_two_records_runs_once(billing, recover):
    suspend(billing, True)
    billing.edit("0 22 * * *")
    billing.advance_to(at(2, 23))
    suspend(billing, False)
    assert billing.outcomes() == ["failed", "skipped"]
    failed, skipped = billing.plan(include=NOT_RUN).ticks
    assert failed.reason == ""
    assert skipped.reason == "its date has another record, which is failed"
    recover(billing)
    billing.work()
    billing.repair(include=NOT_RUN)
    assert billing.invoiced == [2]


@pytest.mark.parametrize("catch_up", [CatchUp.LATEST, CatchUp.NONE])
def test_day_runs_once_if_the_edit_is_reverted(schedules, catch_up):
    billing = Billing(schedules, "0 22 * * *")
    billing.live_until(at(2, 12))
    billing.edit("0 2 * * *", catch_up=catch_up)
    billing.live_until(at(2, 13))
    billing.edit("0 22 * * *")
    billing.live_until(at(2, 23))
    billing.repair(include=NOT_RUN)
    assert billing.invoiced == [2]


def test_date_with_two_ticks_does_not_identify_them(schedules):
    billing = Billing(schedules, "0 2,14 * * *")
    billing.live_until(at(2, 9))
    billing.fail_until(at(2, 15))
    billing.edit("0 2 * * *")
    billing.repair()
    assert billing.outcomes() == ["completed", "completed"]


def test_backfill_at_the_new_time_counts_for_the_old_one(billing):
    billing.live_until(at(3, 9))
    billing.edit("0 4 * * *")
    assert [tick.moved_at_ms for tick in billing.history().ticks] == [0, 0]
    ticks = billing.history(include_moves=True).ticks
    assert [tick.moved_at_ms for tick in ticks] == [at(3, 4), at(2, 4)]
    billing.backfill(at(2, 4))
    billing.work()
    assert billing.outcomes() == ["completed", "completed"]


def test_backfill_at_the_new_minute_of_an_hourly_schedule_is_another_tick(schedules):
    billing = Billing(schedules, "@manual")
    billing.edit("", every_ms=3_600_000)
    billing.fail_until(at(2, 1, 50))
    billing.edit("", every_ms=3_600_000, offset_ms=600_000)
    billing.backfill(at(2, 1, 10))
    billing.work()
    assert billing.outcomes() == ["failed", "completed"]


@pytest.mark.parametrize("recover", [Billing.retry_by_filter, Billing.repair])
def test_failed_date_does_not_fire_again_at_a_later_hour(billing, recover):
    billing.edit("0 22 * * *")
    billing.live_until(at(2, 23))
    assert billing.outcomes() == ["failed"]
    recover(billing)
    billing.work()
    assert billing.invoiced == [2]


def test_trigger_concerns_the_record_of_a_date_that_was_passed_over(billing):
    billing.edit("0 22 * * *")
    billing.advance_to(at(2, 23))
    billing.schedules.trigger()
    assert [run.tick_ms for run in billing.history().manual_runs] == [at(2, 2)]


def test_date_that_was_passed_over_is_not_missed_in_an_outage(billing):
    billing.edit("0 22 * * *")
    billing.miss_until(at(2, 23))
    assert billing.outcomes() == ["failed"]


def test_late_date_that_was_backfilled_at_its_new_time_stays_completed(schedules):
    billing = Billing(schedules, "0 22 * * *")
    billing.live_until(at(2, 12))
    billing.backfill(at(2, 2))
    billing.work()
    billing.edit("0 2 * * *")
    billing.repair(include=NOT_RUN)
    assert billing.outcomes() == ["completed"]
    assert billing.invoiced == [2]


def test_edit_that_reorders_the_ticks_of_a_day_hides_no_failure(schedules):
    billing = Billing(schedules, "0 2,4,6 * * *")
    billing.fail_until(at(2, 2))
    billing.edit("0 4,6,22 * * *")
    billing.live_until(at(2, 4))
    assert billing.plan().selected == 1


@pytest.mark.parametrize("late_ms", [0, 1_000, 3_600_000])
@pytest.mark.parametrize(("cron", "hours"), [("0 2,5 * * *", [2, 5]), ("0 5 * * *", [2])])
def test_edit_keeps_a_due_tick_at_its_time(nightly, schedules, late_ms, cron, hours):
    schedules.store.clock.advance(at(2, 2) + late_ms - schedules.store.now_ms)
    nightly.edit(cron)
    nightly.live_until(at(2, 4))
    nightly.live_until(at(2, 6))
    assert [tick.at_ms for tick in nightly.history(outcomes=(Outcome.COMPLETED,)).ticks] == [
        at(2, hour) for hour in reversed(hours)
    ]


def test_waiting_tick_keeps_its_date_after_an_edit_of_the_zone(nightly):
    in_turn = {"catch_up": CatchUp.ALL, "concurrency_policy": Concurrency.FORBID}
    nightly.edit(**in_turn)
    nightly.miss_until(at(4, 12))
    nightly.edit(time_zone="America/New_York", **in_turn)
    for minute in range(1, 4):
        nightly.live_until(at(4, 12, minute))
    assert nightly.invoiced == [2, 3, 4]


def test_record_of_another_date_at_the_same_time_leaves_no_date_out(nightly):
    nightly.edit("0 23 * * *", time_zone="America/New_York")
    nightly.edit("0 12 * * *", time_zone="Asia/Tokyo")
    nightly.fail_until(at(2, 9))
    nightly.live_until(at(3, 9))
    nightly.repair()
    assert nightly.invoiced == [3, 2]
