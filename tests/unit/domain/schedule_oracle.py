"""A brute-force cron implementation that checks the local clock at every minute or second,
following rule 6.4.

It has its own parser and shares no code with the broker.
"""

import re
from calendar import monthrange
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from functools import lru_cache
from zoneinfo import ZoneInfo

MONTHS = ("", *"JAN FEB MAR APR MAY JUN JUL AUG SEP OCT NOV DEC".split())
WEEKDAYS = tuple("SUN MON TUE WED THU FRI SAT".split())
ZONES = (
    "Etc/UTC",
    "Europe/Berlin",
    "America/New_York",
    "America/Santiago",
    "Africa/Cairo",
    "Australia/Lord_Howe",
    "Africa/Casablanca",
    "Atlantic/Azores",
    "Asia/Kolkata",
    "Pacific/Apia",
    "Antarctica/Troll",
)
LOOK_BACK_S = 36 * 3600
"""Longer than any historical backward clock change, so that every repeated local time is found."""


class Expression:
    """The values that each field of a cron expression matches."""

    def __init__(self, text: str) -> None:
        fields = text.upper().split()
        (
            self.second_text,
            self.minute_text,
            self.hour_text,
            self.day_text,
            self.month_text,
            self.weekday_text,
        ) = fields if len(fields) == 6 else ["0", *fields]
        self.seconds = _values(self.second_text, 0, 59)
        self.minutes = _values(self.minute_text, 0, 59)
        self.hours = _values(self.hour_text, 0, 23)
        self.months = _values(self.month_text, 1, 12, MONTHS)
        self.wild = self.hour_text.startswith(("*", "?", "0/"))
        self._days: dict[datetime, bool] = {}

    def is_due(self, wall: datetime) -> bool:
        """Return whether a local time matches the expression."""
        if (
            wall.second not in self.seconds
            or wall.minute not in self.minutes
            or wall.hour not in self.hours
        ):
            return False
        day = wall.replace(hour=0, minute=0, second=0)
        if day not in self._days:
            self._days[day] = self._is_day(day)
        return self._days[day]

    def _is_day(self, day: datetime) -> bool:
        if day.month not in self.months:
            return False
        of_month = any(_is_day_of_month(part, day) for part in self.day_text.split(","))
        of_week = any(_is_weekday(part, day) for part in self.weekday_text.split(","))
        if _is_given(self.day_text) and _is_given(self.weekday_text):
            return of_month or of_week
        return of_month and of_week


def _is_given(text: str) -> bool:
    return not any(re.fullmatch(r"[*?](/1)?", part) for part in text.split(","))


def _is_day_of_month(part: str, day: datetime) -> bool:
    length = monthrange(day.year, day.month)[1]
    return day.day == length if part == "L" else day.day in _values(part, 1, 31)


def _is_weekday(part: str, day: datetime) -> bool:
    cron_day = day.isoweekday() % 7
    if "#" in part:
        name, nth = part.split("#")
        return _number(name, WEEKDAYS) % 7 == cron_day and (day.day + 6) // 7 == int(nth)
    if part != "L" and "L" in part:
        is_last = (day + timedelta(days=7)).month != day.month
        return _number(part.replace("L", ""), WEEKDAYS) % 7 == cron_day and is_last
    return cron_day in {value % 7 for value in _values(part, 0, 7, WEEKDAYS)}


def _number(text: str, names: tuple[str, ...]) -> int:
    return names.index(text) if text in names else int(text)


@lru_cache(maxsize=10_000)
def _values(text: str, low: int, high: int, names: tuple[str, ...] = ()) -> frozenset[int]:
    values: set[int] = set()
    for part in text.split(","):
        span, _, step = part.partition("/")
        first, _, last = span.partition("-")
        if first in ("*", "?"):
            start, end = low, 6 if high == 7 else high
        else:
            start = _number(first, names)
            end = _number(last, names) if last else (6 if high == 7 else high) if step else start
        values.update(
            value
            for value in range(low, high + 1)
            if start <= value <= end and (value - start) % int(step or 1) == 0
        )
    return frozenset(values)


def ticks(text: str, zone_name: str, after_s: int, until_s: int, step_s: int = 60) -> list[int]:
    """Return the ticks in (after_s, until_s] as Unix seconds. Both bounds must be multiples of
    `step_s`.

    Use a step of 1 if the expression has seconds, or if the zone's offset is not a whole number of
    minutes.
    """
    expression = Expression(text)
    return (
        list(_wild(expression, zone_name, after_s, until_s, step_s))
        if expression.wild
        else list(_fixed(expression, zone_name, after_s, until_s, step_s))
    )


def _wild(
    expression: Expression, zone_name: str, after_s: int, until_s: int, step_s: int
) -> Iterator[int]:
    """Yield every instant whose local time matches, including both passes of a repeated hour."""
    for at, wall in _walk(zone_name, after_s + step_s, until_s, step_s):
        if expression.is_due(wall):
            yield at


def _fixed(
    expression: Expression, zone_name: str, after_s: int, until_s: int, step_s: int
) -> Iterator[int]:
    """Yield each matching local time's first occurrence. Skipped times fire when the gap ends."""
    step = timedelta(seconds=step_s)
    seen: set[datetime] = set()
    previous: datetime | None = None
    for at, wall in _walk(zone_name, after_s - LOOK_BACK_S, until_s, step_s):
        due = wall not in seen and expression.is_due(wall)
        while previous is not None and previous + step < wall:
            previous += step
            due = due or (previous not in seen and expression.is_due(previous))
        seen.add(wall)
        previous = wall
        if due and at > after_s:
            yield at


@lru_cache(maxsize=64)
def _walk(
    zone_name: str, first_s: int, last_s: int, step_s: int
) -> tuple[tuple[int, datetime], ...]:
    """Return (Unix time, local time) for every step in the range."""
    zone = ZoneInfo(zone_name)
    return tuple(
        (at, datetime.fromtimestamp(at, zone).replace(tzinfo=None, fold=0))
        for at in range(first_s, last_s + 1, step_s)
    )


@lru_cache(maxsize=1024)
def changes(zone_name: str, year: int) -> tuple[int, ...]:
    """Return the start of each hour of the year in which the offset changes, as Unix seconds."""
    zone = ZoneInfo(zone_name)
    begin, end = (int(datetime(each, 1, 1, tzinfo=UTC).timestamp()) for each in (year, year + 1))

    def changed(at: int, seconds: int) -> bool:
        return (
            datetime.fromtimestamp(at, zone).utcoffset()
            != datetime.fromtimestamp(at + seconds, zone).utcoffset()
        )

    days = [day for day in range(begin, end, 86_400) if changed(day, 86_400)]
    return tuple(
        hour for day in days for hour in range(day, day + 86_400, 3600) if changed(hour, 3600)
    )
