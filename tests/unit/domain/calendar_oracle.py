"""Random calendars, and their ticks according to cronsim and dateutil.

It imports nothing from the broker. cronsim lists the dates and times of each expression, dateutil
supplies the weeks and the business days, and rule 6.4 is then applied to each time on its own.
"""

import random
from bisect import bisect_left, bisect_right
from dataclasses import dataclass
from datetime import date, datetime, time, timedelta
from functools import cache, lru_cache
from itertools import takewhile
from zoneinfo import ZoneInfo

from cronsim import CronSim
from dateutil import rrule, tz

ZONES = (
    "Europe/Berlin",
    "America/New_York",
    "America/Santiago",  # Changes at midnight.
    "America/Nuuk",  # Skips the last hour of a day.
    "Africa/Cairo",  # Changes on business days.
    "Asia/Jerusalem",
    "Australia/Lord_Howe",  # Changes by half an hour.
    "Pacific/Auckland",
    "Pacific/Apia",  # Skipped 30 December 2011.
)
_FIRST = datetime(2005, 1, 1)  # noqa: DTZ001 - these are wall times
_LAST = datetime(2054, 1, 1)  # noqa: DTZ001
_MARGIN = timedelta(days=370)
_MAX_MOVE = timedelta(days=365)
_TIMES = ("0 9", "30 2", "0 0", "30 23", "0 18", "15 1", "0 2,3", "30 0,23", "0 */12", "30 */23")
_DATES = (
    *("* * *", "* * 1-5", "* * FRI", "* * 0,6", "* * 4", "L * *", "1 * *", "15 * *", "1,15 * *"),
    *("15,L * *", "31 * *", "29 2 *", "* * 5L", "* * 1#1", "13 * 5", "1 1,4,7,10 *", "24-31 12 *"),
)
_HOURLY = ("30 * * 3,4,10,11 0,4,5", "0 * 25-31 3,10 *")


@dataclass(frozen=True)
class Case:
    """A calendar, and the years from `first_year` in which to compare it."""

    expressions: tuple[str, ...]
    zone_name: str
    every_weeks: int
    anchor: date
    exclude_dates: tuple[str, ...]
    business_day: int
    first_year: int


def generate(seed: int, years: int) -> Case:
    """Return the calendar of a seed."""
    rng = random.Random(seed)
    first_year = rng.randint(2008, 2040)

    def any_date() -> date:
        return date(first_year, 1, 1) + timedelta(rng.randint(-60, years * 366))

    def any_exclusion() -> str:
        first = any_date()
        last = first + timedelta(rng.choices([1, 3, 9, 45, 500], [20, 20, 10, 3, 0.3])[0])
        return rng.choices([f"{first}", f"{first}/{last}", f"{first:%m-%d}"], [6, 1, 1])[0]

    def any_expression() -> str:
        if rng.random() < 0.1:
            return rng.choice(_HOURLY)
        return f"{rng.choice(_TIMES)} {rng.choice(_DATES)}"

    return Case(
        expressions=tuple(any_expression() for _ in range(rng.choice([1, 1, 2, 3, 5]))),
        zone_name=rng.choice(ZONES),
        every_weeks=rng.choice([0, 0, 0, 1, 2, 2, 3, 52]),
        anchor=any_date(),
        exclude_dates=tuple(any_exclusion() for _ in range(rng.choice([0, 2, 10, 60]) * years)),
        business_day=rng.choice([0, 0, 0, 1, 1, -1, -1, 2, -3, 4, 23, -23]),
        first_year=first_year,
    )


def ticks(case: Case, start: datetime, end: datetime) -> list[int]:
    """Return the ticks from about `start` to `end`, which are naive, in Unix milliseconds."""
    first, last = start - _MARGIN, end + _MARGIN
    excluded = {day for entry in case.exclude_dates for day in _excluded_dates(entry)}
    kept = _dates_of_kept_weeks(case, first, last)
    business_days = [day for day in _weekdays() if day not in excluded]
    zone = ZoneInfo(case.zone_name)
    instants = set()
    for expression in case.expressions:
        minute, hour, date_fields = expression.split(maxsplit=2)
        days = [day for day in _dates(date_fields) if first.date() <= day <= last.date()]
        if case.every_weeks:
            days = [day for day in days if day in kept]
        if case.business_day:
            days = [_moved(day, business_days, case.business_day) for day in days]
        for day in set(days) - excluded - {None}:
            for time_of_day in _times(minute, hour):
                local = datetime.combine(day, time_of_day, zone)
                instants.update(_instants(local, is_wild=hour.startswith("*")))
    return sorted(round(instant) * 1_000 for instant in instants)


@cache
def _dates(date_fields: str) -> list[date]:
    noons = CronSim(f"0 12 {date_fields}", _FIRST)
    return [noon.date() for noon in takewhile(lambda noon: noon < _LAST, noons)]


@cache
def _times(minute: str, hour: str) -> list[time]:
    moments = CronSim(f"{minute} {hour} * * *", _FIRST - timedelta(seconds=1))
    return [at.time() for at in takewhile(lambda at: at.date() == _FIRST.date(), moments)]


@cache
def _weekdays() -> list[date]:
    return [at.date() for at in rrule.rrule(rrule.DAILY, _FIRST, until=_LAST, byweekday=range(5))]


@lru_cache(maxsize=50_000)
def _excluded_dates(entry: str) -> list[date]:
    if len(entry) == len("MM-DD"):
        month, day = map(int, entry.split("-"))
        rule = rrule.rrule(rrule.YEARLY, _FIRST, until=_LAST, bymonth=month, bymonthday=day)
    else:
        ends = [datetime.fromisoformat(text) for text in entry.split("/")]
        rule = rrule.rrule(rrule.DAILY, ends[0], until=ends[-1])
    return [at.date() for at in rule]


def _dates_of_kept_weeks(case: Case, first: datetime, last: datetime) -> set[date]:
    if not case.every_weeks:
        return set()
    start = datetime.combine(case.anchor, first.time())
    while start > first:
        start -= timedelta(weeks=case.every_weeks)
    days = rrule.rrule(
        rrule.WEEKLY, start, case.every_weeks, wkst=start.weekday(), until=last, byweekday=range(7)
    )
    return {day.date() for day in days}


def _moved(day: date, business_days: list[date], count: int) -> date | None:
    if count > 0:
        index = bisect_left(business_days, day) + count - 1
    else:
        index = bisect_right(business_days, day) + count
    if 0 <= index < len(business_days) and abs(business_days[index] - day) <= _MAX_MOVE:
        return business_days[index]
    return None


def _instants(local: datetime, *, is_wild: bool) -> list[float]:
    if tz.datetime_exists(local):
        passes = (0, 1) if is_wild else (0,)
        return [local.replace(fold=fold).timestamp() for fold in passes]
    if is_wild:
        return []
    while not tz.datetime_exists(local):
        local += timedelta(minutes=1)
    return [local.timestamp()]
