"""An edit of the time or the time zone neither repeats a day nor hides one."""

import pytest

from anvilmq_broker.domain.messages.schedulers import FlowTarget
from anvilmq_broker.domain.messages.tick_history import (
    Outcome,
)
from anvilmq_broker.domain.queues import retention
from anvilmq_broker.domain.state import CatchUp, Concurrency
from tests.support.bundles import fail
from tests.support.rules import rule
from tests.unit.conformance.schedules.billing import NOT_RUN, Billing, at


@pytest.mark.parametrize("remembered_edits", [20, 0])
@rule("6.19")
def test_repaired_ticks_keep_their_dates(billing, monkeypatch, remembered_edits):
    monkeypatch.setattr(retention, "PAST_TIMINGS_KEPT", remembered_edits)
    billing.miss_until(at(4, 12))
    billing.edit(time_zone="America/New_York")
    plan = billing.repair(include=NOT_RUN, from_start=True)
    assert billing.invoiced == [2, 3, 4]
    assert plan.unrecorded == []


@pytest.mark.parametrize(
    ("old", "new", "edit_ms", "skipped_ms"),
    [
        ("0 22 * * *", "0 2 * * *", at(2, 12), at(2, 2)),
        ("50 * * * *", "10 * * * *", at(2, 0, 30), at(2, 0, 10)),
        ("0 2 * * FRI", "0 2 * * TUE", at(4), at(3, 2)),
        ("0 2 28 * *", "0 2 5 * *", at(15), at(5, 2)),
    ],
)
@rule("6.19")
def test_tick_that_moves_into_the_past_is_skipped(schedules, old, new, edit_ms, skipped_ms):
    billing = Billing(schedules, old)
    billing.live_until(edit_ms)
    billing.edit(new)
    [tick] = billing.history().ticks
    assert (tick.at_ms, tick.outcome) == (skipped_ms, Outcome.SKIPPED)
    billing.repair(include=NOT_RUN)
    assert billing.outcomes() == ["completed"]


@rule("6.19")
def test_day_runs_once_if_the_edit_is_reverted(schedules):
    billing = Billing(schedules, "0 22 * * *")
    billing.live_until(at(2, 12))
    billing.edit("0 2 * * *")
    billing.live_until(at(2, 13))
    billing.edit("0 22 * * *")
    assert "it is scheduled at another time" in billing.repair(include=NOT_RUN).ticks[0].reason
    billing.live_until(at(2, 23))
    billing.repair(include=NOT_RUN)
    assert billing.invoiced == [2]


@rule("6.19")
def test_removed_time_is_not_mistaken_for_a_moved_one(schedules):
    billing = Billing(schedules, "0 2,14 * * *")
    billing.live_until(at(2, 9))
    billing.fail_until(at(2, 15))
    billing.edit("0 2 * * *")
    billing.repair()
    assert billing.outcomes() == ["completed", "completed"]


@pytest.mark.parametrize("remembered_edits", [20, 0])
@rule("6.19")
def test_backfill_at_the_new_time_counts_for_the_old_one(billing, monkeypatch, remembered_edits):
    monkeypatch.setattr(retention, "PAST_TIMINGS_KEPT", remembered_edits)
    billing.live_until(at(3, 9))
    billing.edit("0 4 * * *")
    assert [tick.moved_at_ms for tick in billing.history().ticks] == [0, 0]
    ticks = billing.history(include_moves=True).ticks
    assert [tick.moved_at_ms for tick in ticks] == [at(3, 4), at(2, 4)]
    billing.backfill(at(2, 4))
    billing.work()
    assert billing.outcomes() == ["completed", "completed"]


@pytest.mark.parametrize("recover", [Billing.repair, Billing.retry_by_filter])
@rule("6.19")
def test_hour_whose_backfill_failed_after_a_new_offset_completes_once(schedules, recover):
    billing = Billing(schedules, "@manual")
    billing.edit("", every_ms=3_600_000)
    billing.fail_until(at(2, 1, 50))
    billing.edit("", every_ms=3_600_000, offset_ms=600_000)
    billing.backfill(at(2, 1, 10))
    billing.work(fail)
    recover(billing)
    billing.work()
    assert billing.invoiced == [2]


@rule("6.19")
def test_filter_completes_a_day_once_if_it_failed_at_both_times(billing):
    billing.edit("0 22 * * *")
    billing.fail_until(at(2, 23))
    for _ in range(2):
        billing.retry_by_filter()
        billing.work()
    assert billing.invoiced == [2]


@rule("6.19")
def test_trigger_does_the_work_of_a_tick_that_moved_into_the_past(schedules):
    billing = Billing(schedules, "50 * * * *")
    billing.fail_until(at(2, 1, 30))
    billing.edit("10 * * * *")
    billing.schedules.trigger()
    assert [run.tick_ms for run in billing.history().manual_runs] == [at(2, 1, 10)]


@rule("6.19")
def test_repair_leaves_out_a_moved_tick_while_it_runs_at_its_other_time(billing):
    billing.edit("0 22 * * *")
    billing.advance_to(at(2, 22))
    assert billing.repair().selected == 0
    assert billing.invoiced == [2]


@rule("6.19")
def test_moved_tick_that_failed_and_was_then_missed_runs_once(billing):
    billing.edit("0 22 * * *")
    billing.miss_until(at(2, 23))
    assert billing.outcomes() == ["failed", "missed"]
    billing.repair(include=NOT_RUN)
    assert billing.invoiced == [2]


@rule("6.19")
def test_tick_that_moves_to_a_backfilled_time_stays_completed(schedules):
    billing = Billing(schedules, "0 22 * * *")
    billing.live_until(at(2, 12))
    billing.backfill(at(2, 2))
    billing.work()
    billing.edit("0 2 * * *")
    billing.repair(include=NOT_RUN)
    assert billing.outcomes() == ["completed"]
    assert billing.invoiced == [2]


@rule("6.19")
def test_edit_that_reorders_the_ticks_of_a_day_hides_no_failure(schedules):
    billing = Billing(schedules, "0 2,4,6 * * *")
    billing.fail_until(at(2, 2))
    billing.edit("0 4,6,22 * * *")
    billing.live_until(at(2, 4))
    assert billing.plan().selected == 1


@pytest.mark.parametrize("late_ms", [0, 1_000, 3_600_000])
@pytest.mark.parametrize(("cron", "hours"), [("0 2,5 * * *", [2, 5]), ("0 5 * * *", [5])])
def test_edit_keeps_a_due_tick_unless_it_moves_to_the_future(schedules, late_ms, cron, hours):
    billing = Billing(schedules)
    schedules.store.clock.advance(at(2, 2) + late_ms - schedules.store.now_ms)
    billing.edit(cron)
    billing.live_until(at(2, 4))
    billing.live_until(at(2, 6))
    assert [tick.at_ms for tick in billing.history(outcomes=(Outcome.COMPLETED,)).ticks] == [
        at(2, hour) for hour in reversed(hours)
    ]


@pytest.mark.parametrize(
    ("cron", "count"), [("30 23 * * *", 1), ("0 4 * * *", 0), ("0 1 * * *", 0)]
)
def test_edit_warns_only_if_a_finished_tick_fires_again(schedules, cron, count):
    billing = Billing(schedules)
    billing.live_until(at(2, 12))
    edited = schedules.upsert(cron=cron, job=None, flow=FlowTarget("billing"))
    assert len(edited.warnings) == count
    billing.live_until(at(2, 23, 45))
    assert billing.invoiced == [2] * (1 + count)


def test_waiting_tick_keeps_its_date_after_an_edit_of_the_zone(schedules):
    billing = Billing(schedules)
    in_turn = {"catch_up": CatchUp.ALL, "concurrency_policy": Concurrency.FORBID}
    billing.edit(**in_turn)
    billing.miss_until(at(4, 12))
    billing.edit(time_zone="America/New_York", **in_turn)
    for minute in range(1, 4):
        billing.live_until(at(4, 12, minute))
    assert billing.invoiced == [2, 3, 4]


def test_edit_warns_if_the_next_tick_moves_into_the_past(schedules):
    billing = Billing(schedules, "0 20 * * *")
    billing.live_until(at(2, 12))
    [warning] = schedules.upsert(cron="0 2 * * *", job=None, flow=FlowTarget("billing")).warnings
    assert "moves to 2040-04-02T02:00:00+00:00, which has passed" in warning
