"""Compare the ticks of random calendars with those that cronsim and dateutil give."""

import random
from bisect import bisect_right
from datetime import UTC, datetime

import pytest

from anvilmq_broker.domain.messages.schedulers import CalendarSpec, SchedulerSpec
from anvilmq_broker.domain.schedules import localtime, timings
from tests.support.rules import rule
from tests.unit.domain import calendar_oracle

YEARS = 10
CALENDARS_PER_BATCH = 50


def to_spec(case: calendar_oracle.Case) -> SchedulerSpec:
    calendar = CalendarSpec(
        extra_crons=case.expressions[1:],
        every_weeks=case.every_weeks,
        anchor_day=localtime.day_number(case.anchor),
        exclude_dates=case.exclude_dates,
        business_day=case.business_day,
    )
    return SchedulerSpec(cron=case.expressions[0], time_zone=case.zone_name, calendar=calendar)


def walk(timing, after_ms: int, until_ms: int) -> list[int]:
    ticks = []
    while (after_ms := timing.next_after(after_ms)) is not None and after_ms <= until_ms:
        ticks.append(after_ms)
    return ticks


def compare(seed: int) -> None:
    case = calendar_oracle.generate(seed, YEARS)
    start, end = (datetime(case.first_year + years, 1, 1, tzinfo=UTC) for years in (0, YEARS))
    start_ms, end_ms = (round(moment.timestamp()) * 1_000 for moment in (start, end))
    everything = calendar_oracle.ticks(case, start.replace(tzinfo=None), end.replace(tzinfo=None))

    def expected(after_ms: int, until_ms: int) -> list[int]:
        return everything[bisect_right(everything, after_ms) : bisect_right(everything, until_ms)]

    spec = to_spec(case)
    timing = timings.parse(spec)
    assert walk(timing, start_ms, end_ms) == expected(start_ms, end_ms), f"seed {seed}"
    assert timing.count(start_ms, end_ms) == len(expected(start_ms, end_ms)), f"seed {seed}"

    rng = random.Random(seed)
    candidates = expected(start_ms, end_ms) or [start_ms]
    for _ in range(20):
        after_ms = rng.choice(candidates) - rng.choice([0, 1, 3_600_000])
        until_ms = min(after_ms + rng.choice([1, 86_400_000]) * rng.randint(0, 70), end_ms)
        ticks = expected(after_ms, until_ms)
        # A stored range has only some of the excluded dates, and must still give the same ticks.
        stored = timings.decode(timings.encode_period(spec, after_ms + 1, until_ms))
        for one in (timing, stored):
            assert one.count(after_ms, until_ms) == len(ticks), f"seed {seed}"
            assert one.last_until(until_ms, after_ms) == max(ticks, default=None), f"seed {seed}"
        assert walk(stored, after_ms, until_ms) == ticks, f"seed {seed}"


@rule("6.21")
@pytest.mark.parametrize("seed", range(6))
def test_calendar_matches_cronsim_and_dateutil(seed: int) -> None:
    compare(seed)


@pytest.mark.thorough
@rule("6.21")
@pytest.mark.parametrize("first_seed", range(0, 2_000, CALENDARS_PER_BATCH))
def test_many_calendars_match_cronsim_and_dateutil(first_seed: int) -> None:
    for seed in range(first_seed, first_seed + CALENDARS_PER_BATCH):
        compare(seed)
