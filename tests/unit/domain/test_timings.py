"""A scheduler's timing is one value, whose stored form never changes."""

import pytest

from anvilmq_broker.domain.messages.schedulers import CalendarSpec, SchedulerSpec
from anvilmq_broker.domain.schedules import overdue, schedule, timings

DAY_MS = 86_400_000
APRIL_2040_MS = 2_216_851_200_000


@pytest.mark.parametrize(
    ("spec", "encoded"),
    [
        (
            SchedulerSpec(cron="0 2 * * *", time_zone="Europe/Berlin", start_at_ms=5),
            '["0 2 * * *","Europe/Berlin",0,0]',
        ),
        (SchedulerSpec(every_ms=60_000, offset_ms=7), '["","",60000,7]'),
    ],
)
def test_timing_is_read_from_its_released_encoding(spec: SchedulerSpec, encoded: str) -> None:
    assert timings.decode(timings.encode(spec)) == timings.parse(spec)
    assert timings.decode(encoded) == timings.parse(spec)


def test_stored_range_keeps_only_the_exclusions_that_affect_it() -> None:
    dates = ("04-11", "12-24", "2040-03-01", "2040-04-06/2040-04-09", "2040-05-01")
    spec = SchedulerSpec(cron="0 2 * * *", calendar=CalendarSpec(exclude_dates=dates))
    encoded = timings.encode_period(spec, APRIL_2040_MS + 8 * DAY_MS, APRIL_2040_MS + 12 * DAY_MS)
    assert encoded == '["0 2 * * *","",0,0,[[],0,0,["04-11","2040-04-06/2040-04-09"],0]]'


@pytest.mark.parametrize(
    ("calendar", "interval_ms"),
    [
        (CalendarSpec(extra_crons=("0 5 * * FRI",)), 3 * 3_600_000),
        (CalendarSpec(every_weeks=2), 14 * DAY_MS),
        (CalendarSpec(exclude_dates=("2000-01-01/2999-01-01",)), 7 * DAY_MS),
    ],
)
def test_interval_follows_a_calendar_apart_from_its_exclusions(calendar, interval_ms) -> None:
    assert overdue.interval_ms(SchedulerSpec(cron="0 2 * * FRI", calendar=calendar)) == interval_ms


@pytest.mark.parametrize("business_day", [0, 23, -23])
def test_calendar_ends_with_the_year_9999(business_day) -> None:
    calendar = CalendarSpec(exclude_dates=("9999-12-30",), business_day=business_day)
    spec = SchedulerSpec(cron="0 23 * * *", time_zone="Pacific/Niue", calendar=calendar)
    timing = timings.parse(spec)
    last_ms = timing.last_until(schedule.LAST_MS, 0)
    assert last_ms > schedule.LAST_MS - 40 * DAY_MS
    assert timing.next_after(last_ms) is None
    assert timing.count(last_ms - 1, schedule.LAST_MS + DAY_MS) == 1
    assert timings.decode(timings.encode_period(spec, last_ms, last_ms)).count(last_ms - 1, last_ms)
