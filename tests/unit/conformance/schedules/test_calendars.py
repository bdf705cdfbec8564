"""Firing, catch-up, histories, repairs and backfills follow a calendar and its edits.

April 2040 has Sundays on the 1st, 8th, 15th, 22nd and 29th.
"""

import pytest

from anvilmq_broker.domain.messages.schedulers import CalendarSpec, SuspendScheduler
from anvilmq_broker.domain.messages.tick_history import Outcome
from anvilmq_broker.domain.schedules import describe, localtime
from anvilmq_broker.domain.state import CatchUp, Concurrency
from tests.support.rules import rule
from tests.unit.conformance.schedules.billing import NOT_RUN, Billing, at
from tests.unit.conformance.scheduling import DAY

pytestmark = rule("6.21")

FIRST_FRIDAY = at(6) // DAY
CALENDARS = {
    "holidays": ("0 2 * * TUE,THU", CalendarSpec(exclude_dates=("04-05", "2040-04-10/2040-04-19"))),
    "several": ("0 2 3,24 * *", CalendarSpec(("0 2 24,26 * *",))),
    "moved": (
        "0 2 1,21,22,25 * *",
        CalendarSpec(exclude_dates=("04-02", "04-23", "04-25"), business_day=1),
    ),
    "fortnights": ("0 2 * * FRI", CalendarSpec(every_weeks=2, anchor_day=FIRST_FRIDAY)),
}
DAYS = {
    "holidays": [3, 24, 26],
    "several": [3, 24, 26],
    "moved": [3, 24, 26],
    "fortnights": [6, 20],
}


def holidays(*days, **rules):
    dates = tuple(str(localtime.date_of(at(day) // DAY)) for day in days)
    return CalendarSpec(exclude_dates=dates, **rules)


def start(schedules, cron, calendar, **fields):
    billing = Billing(schedules, "@manual")
    billing.edit(cron, calendar=calendar, **fields)
    return billing


def recorded_ticks(billing):
    return sum(tick.count for tick in billing.history().ticks)


@pytest.mark.parametrize("name", CALENDARS)
def test_preview_and_firing_agree(schedules, name):
    billing = start(schedules, *CALENDARS[name], end_at_ms=at(30))
    preview = describe.preview(schedules.get().spec, at(2), 100)
    assert [tick.at_ms for tick in preview.ticks] == [at(day, 2) for day in DAYS[name]]
    for day in range(2, 30):
        billing.live_until(at(day, 3))
    assert billing.invoiced == DAYS[name]
    assert billing.history().unrecorded == []


@pytest.mark.parametrize("name", CALENDARS)
def test_catch_up_runs_the_calendars_ticks(schedules, name):
    billing = start(schedules, *CALENDARS[name], catch_up=CatchUp.ALL)
    billing.miss_until(at(30))
    billing.work()
    assert billing.invoiced == DAYS[name]


@pytest.mark.parametrize("is_suspended", [False, True])
@pytest.mark.parametrize("name", CALENDARS)
def test_repair_runs_the_ticks_of_an_outage_or_a_suspension(schedules, name, is_suspended):
    billing = start(schedules, *CALENDARS[name])
    schedules.send(SuspendScheduler("s", is_suspended))
    billing.miss_until(at(30))
    schedules.send(SuspendScheduler("s", suspended=False))
    assert recorded_ticks(billing) == len(DAYS[name])
    days = billing.history(day_count=40).days
    assert sum(day.missed + day.skipped for day in days) == len(DAYS[name])
    billing.repair(include=NOT_RUN)
    assert billing.invoiced == DAYS[name]


def test_manual_run_works_on_an_excluded_date(schedules):
    billing = start(schedules, "0 2 * * *", holidays(2))
    billing.live_until(at(2, 12))
    schedules.trigger()
    billing.work()
    assert billing.invoiced == [2]


def test_excluded_dates_are_never_overdue(schedules):
    billing = start(schedules, "0 2 * * *", holidays(3, 4, 5))
    billing.live_until(at(2, 3))
    billing.live_until(at(5, 23))
    assert schedules.get().health.overdue_at_ms == at(7, 2)


def test_edit_of_the_list_moves_a_future_deadline(schedules):
    billing = start(schedules, "0 2 * * *", None)
    billing.live_until(at(2, 3))
    billing.live_until(at(2, 4))
    billing.edit("0 2 * * *", calendar=holidays(3))
    assert schedules.get().health.overdue_at_ms == at(5, 2)


@pytest.mark.parametrize("edited", [holidays(20, 21), holidays(2), None])
def test_edit_of_the_list_does_not_end_an_overdue_period(schedules, edited):
    billing = start(schedules, "0 2 * * *", holidays(20))
    billing.fail_until(at(3, 12))
    assert schedules.get().health.overdue_at_ms == at(3, 2)
    billing.edit("0 2 * * *", calendar=edited)
    assert schedules.get().health.overdue_at_ms == at(3, 2)
    assert schedules.get().health.overdue


@pytest.mark.parametrize(
    ("excluded", "invoiced"), [((4, 20), [2, 3, 5, 6]), ((), [2, 3, 5, 6]), ((4, 5), [2, 3, 6])]
)
def test_edit_of_the_list_keeps_the_waiting_ticks_on_other_dates(schedules, excluded, invoiced):
    in_turn = {"catch_up": CatchUp.ALL, "concurrency_policy": Concurrency.FORBID}
    billing = start(schedules, "0 2 * * *", holidays(4), **in_turn)
    billing.miss_until(at(6, 12))
    billing.edit("0 2 * * *", calendar=holidays(*excluded) if excluded else None, **in_turn)
    for minute in range(6):
        billing.live_until(at(6, 13, minute))
    assert billing.invoiced == invoiced


def test_removing_past_dates_changes_no_record_and_gives_a_repair_nothing_new(schedules):
    billing = start(schedules, "0 2 * * *", holidays(3, 6, 20))
    billing.live_until(at(4, 12))
    billing.miss_until(at(7, 12))
    before = billing.history(day_count=40)
    billing.edit("0 2 * * *", calendar=holidays(20))
    assert billing.history(day_count=40) == before
    assert billing.repair(include=NOT_RUN).unrecorded == []
    assert billing.invoiced == [2, 4, 5, 7]


MOVES = {
    # The expression, its rules, the day of a tick, and its day once that one is a holiday.
    "monthly": ("0 2 17 * *", {"business_day": -1}, 17, 16),
    "twice a month": ("0 2 3,17 * *", {"business_day": -1}, 17, 16),
    "fortnightly": (
        "0 2 * * FRI",
        {"business_day": -1, "every_weeks": 2, "anchor_day": FIRST_FRIDAY},
        20,
        19,
    ),
    "over a weekend": ("0 2 2,16 * *", {"business_day": -1}, 16, 13),
    "from another month": ("0 2 1 * *", {"business_day": -2}, 30, 27),
}


@rule("6.19")
@pytest.mark.parametrize("name", MOVES)
def test_tick_that_a_new_holiday_moves_into_the_past_is_late(schedules, name):
    cron, rules, old_day, new_day = MOVES[name]
    billing = start(schedules, cron, holidays(**rules))
    billing.live_until(at(new_day, 12))
    billing.edit(cron, calendar=holidays(old_day, **rules))
    schedules.fire()
    latest = billing.history().ticks[0]
    assert (latest.at_ms, latest.outcome) == (at(new_day, 2), Outcome.MISSED)
    billing.repair(include=NOT_RUN)
    assert billing.invoiced[-1] == new_day


@rule("6.19")
def test_new_holiday_applies_from_now_on_if_a_day_has_several_ticks(schedules):
    billing = start(schedules, "0 2,4,20 17 * *", holidays(business_day=-1))
    billing.live_until(at(16, 12))
    calendar = holidays(17, business_day=-1)
    [warning] = schedules.upsert(cron="0 2,4,20 17 * *", calendar=calendar).warnings
    assert "is at 2040-04-16T20:00:00+00:00 instead of 2040-04-17T02:00:00+00:00" in warning
    assert recorded_ticks(billing) == 0


@rule("6.19")
@pytest.mark.parametrize("name", MOVES)
def test_backfill_after_a_holiday_is_removed_counts_for_the_old_tick(schedules, name):
    cron, rules, plain_day, moved_day = MOVES[name]
    billing = start(schedules, cron, holidays(plain_day, **rules), start_at_ms=at(10))
    billing.fail_until(at(plain_day, 12))
    billing.edit(cron, calendar=holidays(**rules), start_at_ms=at(10))
    [tick] = billing.history(include_moves=True).ticks
    assert (tick.at_ms, tick.moved_at_ms) == (at(moved_day, 2), at(plain_day, 2))
    billing.backfill(at(plain_day, 2))
    billing.work()
    assert billing.outcomes() == ["completed"]
    assert billing.repair(include=NOT_RUN).selected == 0


@rule("6.19")
@pytest.mark.parametrize("name", MOVES)
def test_removing_a_holiday_does_not_repeat_the_tick_that_it_moved(schedules, name):
    cron, rules, plain_day, moved_day = MOVES[name]
    billing = start(schedules, cron, holidays(plain_day, **rules))
    billing.live_until(at(moved_day, 12))
    invoiced = list(billing.invoiced)
    billing.edit(cron, calendar=holidays(**rules))
    billing.live_until(at(plain_day, 12))
    assert billing.invoiced == invoiced


@rule("6.19")
def test_tick_that_another_merges_into_keeps_its_own_work(schedules):
    billing = start(schedules, "0 2 * * *", holidays(business_day=1))
    billing.live_until(at(3, 12))
    billing.edit("0 2 * * *", calendar=holidays(3, business_day=1))
    billing.fail_until(at(4, 12))
    billing.repair()
    assert billing.invoiced == [2, 3, 4]


@rule("6.19")
def test_new_time_and_new_holiday_in_one_edit_move_the_tick(schedules):
    billing = start(schedules, "0 2 3,17 * *", holidays(business_day=-1))
    billing.live_until(at(16, 12))
    billing.edit("0 4 3,17 * *", calendar=holidays(17, business_day=-1))
    assert billing.history().ticks[0].at_ms == at(16, 4)
