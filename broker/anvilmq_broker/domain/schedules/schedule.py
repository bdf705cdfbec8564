"""Parses cron, calendar, interval and manual schedules, and calculates their ticks (rule 6.1)."""

import re
from bisect import bisect_left
from collections.abc import Iterator
from datetime import date
from fractions import Fraction
from typing import Final, Protocol

import msgspec

from anvilmq_broker.domain.messages.schedulers import CalendarSpec
from anvilmq_broker.domain.schedules import calendar_days, calendars, cron, localtime, wall_clock
from anvilmq_broker.domain.schedules.calendars import Calendar
from anvilmq_broker.domain.schedules.wall_clock import MatchGroups, WallClockTiming

Invalid = cron.Invalid
MIN_EVERY_MS: Final = 100
NEEDS_CRON: Final = (
    "several expressions, excluded dates, weeks and business days need cron fields, "
    "such as '0 9 * * *'"
)
LAST_MS: Final = wall_clock.LAST_MS

_CRON_INTERVALS_MS: Final = frozenset(
    [minutes * 60_000 for minutes in (1, 2, 3, 4, 5, 6, 10, 12, 15, 20, 30)]
    + [hours * 3_600_000 for hours in (1, 2, 3, 4, 6, 8, 12, 24, 168)]
)
_MAX_EVERY_MS: Final = 100 * 365 * 86_400_000
_UNIT_MS: Final = {"H": 3_600_000, "M": 60_000, "S": 1_000, "MS": 1}
_DURATION_TERM: Final = re.compile(r"([0-9]*\.?[0-9]+)(MS|H|M|S)")
_DAY_S: Final = localtime.DAY_S
_WEEK_MS: Final = 7 * 86_400_000


class Timing(Protocol):
    """A sequence of ticks. All times are in Unix milliseconds."""

    def next_after(self, after_ms: int) -> int | None:
        """Return the first tick after `after_ms`, or None if there are no more ticks."""

    def last_until(self, until_ms: int, after_ms: int) -> int | None:
        """Return the last tick in the interval (after_ms, until_ms], or None if there is none."""

    def count(self, after_ms: int, until_ms: int) -> int:
        """Count the ticks in the interval (after_ms, until_ms] without enumerating them."""


class Every(msgspec.Struct, frozen=True):
    """A fixed interval that ticks at `offset_ms + n * every_ms` after the Unix epoch, regardless of
    the time zone.
    """

    every_ms: int
    offset_ms: int = 0
    zone_name: str = localtime.DEFAULT_ZONE
    warnings: tuple[str, ...] = ()

    def next_after(self, after_ms: int) -> int | None:
        tick = self._tick(self._index(after_ms) + 1)
        return tick if tick <= LAST_MS else None

    def last_until(self, until_ms: int, after_ms: int) -> int | None:
        tick = self._tick(self._index(min(until_ms, LAST_MS)))
        return tick if tick > after_ms else None

    def count(self, after_ms: int, until_ms: int) -> int:
        return max(self._index(min(until_ms, LAST_MS)) - self._index(after_ms), 0)

    def _index(self, at_ms: int) -> int:
        """Return the index of the last tick at or before `at_ms`."""
        return (at_ms - self.offset_ms) // self.every_ms

    def _tick(self, index: int) -> int:
        return index * self.every_ms + self.offset_ms


class Manual(msgspec.Struct, frozen=True):
    """A schedule that never ticks, for a scheduler that runs only when it is triggered."""

    zone_name: str
    warnings: tuple[str, ...] = ()

    def next_after(self, after_ms: int) -> int | None:
        return None

    def last_until(self, until_ms: int, after_ms: int) -> int | None:
        return None

    def count(self, after_ms: int, until_ms: int) -> int:
        return 0


class Cron(WallClockTiming, frozen=True):
    """A cron expression in a time zone."""

    text: str
    fields: cron.Fields
    warnings: tuple[str, ...] = ()

    def match_groups(self) -> MatchGroups:
        if self.fields.wild:
            return MatchGroups(every=self, wild=self, fixed=None)
        return MatchGroups(every=self, wild=None, fixed=self)

    def _days(self, first: int, last: int) -> Iterator[int]:
        """Yield the matching days from `first` to `last`, in either direction, as epoch days."""
        step = 1 if first <= last else -1
        low, high = min(first, last), min(max(first, last), localtime.LAST_DAY)
        if low > high:
            return
        at, end = (date.fromordinal(localtime.EPOCH_ORDINAL + day) for day in ((low, high)[::step]))
        for month in range(at.year * 12 + at.month - 1, end.year * 12 + end.month - 1 + step, step):
            days = self.fields.days_of(month // 12, month % 12 + 1)
            if days:
                before = (
                    date(month // 12, month % 12 + 1, 1).toordinal() - 1 - localtime.EPOCH_ORDINAL
                )
                yield from (before + day for day in days[::step] if low <= before + day <= high)

    def first_match(self, low: int, high: int) -> int | None:
        """Return the first match in the wall time range [low, high)."""
        if low >= high:
            return None
        for day in self._days(low // _DAY_S, (high - 1) // _DAY_S):
            second = self._match(self._matches_below(max(low - day * _DAY_S, 0)))
            if second is not None:
                return day * _DAY_S + second if day * _DAY_S + second < high else None
        return None

    def last_match(self, low: int, high: int) -> int | None:
        """Return the last match in the wall time range [low, high)."""
        for day in self._days((high - 1) // _DAY_S, low // _DAY_S):
            second = self._match(self._matches_below(min(high - day * _DAY_S, _DAY_S)) - 1)
            if second is not None:
                return day * _DAY_S + second if day * _DAY_S + second >= low else None
        return None

    def count_matches(self, low: int, high: int) -> int:
        """Count the matches in the wall time range [low, high)."""
        first, last = low // _DAY_S, (high - 1) // _DAY_S
        per_day = len(self.fields.hours) * len(self.fields.minutes) * len(self.fields.seconds)
        total = 0
        for day in self._days(first, last):
            total += per_day
            if day == first:
                total -= self._matches_below(low - day * _DAY_S)
            if day == last:
                total -= per_day - self._matches_below(high - day * _DAY_S)
        return total

    def _matches_below(self, second: int) -> int:
        """Count the matches of a matching day that come before the given second of that day."""
        fields = self.fields
        hour, minute, rest = second // 3600, second // 60 % 60, second % 60
        total = bisect_left(fields.hours, hour) * len(fields.minutes) * len(fields.seconds)
        if hour in fields.hours:
            total += bisect_left(fields.minutes, minute) * len(fields.seconds)
            if minute in fields.minutes:
                total += bisect_left(fields.seconds, rest)
        return total

    def _match(self, index: int) -> int | None:
        """Return the second of the day of the match with this index, or None if there is none."""
        fields = self.fields
        in_hour = len(fields.minutes) * len(fields.seconds)
        if not 0 <= index < len(fields.hours) * in_hour:
            return None
        minute, second = divmod(index % in_hour, len(fields.seconds))
        minute_of_day = fields.hours[index // in_hour] * 60 + fields.minutes[minute]
        return minute_of_day * 60 + fields.seconds[second]


Schedule = Cron | Calendar | Every | Manual


def parse_every(every_ms: int, offset_ms: int = 0) -> Every:
    """Build an interval schedule. Raise Invalid if the interval or the offset is out of range."""
    if every_ms < MIN_EVERY_MS:
        raise Invalid("every_ms", f"must be at least {MIN_EVERY_MS} ms, got {every_ms}")
    if not 0 <= offset_ms < every_ms:
        raise Invalid(
            "offset_ms", f"must be 0 to {every_ms - 1} ms (less than the interval), got {offset_ms}"
        )
    return Every(every_ms, offset_ms)


def parse_cron(text: str, zone_name: str = "") -> Cron | Every | Manual:
    """Parse a cron expression, `@every DURATION` or `@manual`.

    An expression for an impossible date, such as `0 0 31 2 *`, is a common way to write a
    manual-only Kubernetes CronJob. It is treated as `@manual`, with a warning.

    Raises:
        Invalid: The expression is malformed or the time zone is unknown.
    """
    expression = cron.normalize(text)
    if expression == "@MANUAL":
        return Manual(_resolve_zone(zone_name))
    if expression.split()[:1] == ["@EVERY"]:
        return _parse_every_macro(text, zone_name)
    fields = cron.parse(text)
    warnings = cron.warnings(text)
    if fields.matches_any_date:
        return Cron(_resolve_zone(zone_name), text, fields, tuple(warnings))
    warnings.append(
        f"{text!r} matches no date, so the scheduler runs only when it is triggered. "
        "Use @manual if that is intended, or L for the last day of the month."
    )
    return Manual(_resolve_zone(zone_name), tuple(warnings))


def parse_calendar(text: str, zone_name: str, spec: CalendarSpec) -> Calendar | Manual:
    """Parse a calendar. `text` is its first expression.

    Raises:
        Invalid: An expression or a rule is malformed, or the time zone is unknown.
    """
    texts = (text, *spec.extra_crons)
    if len(texts) > calendars.MAX_EXPRESSIONS:
        raise Invalid(
            "extra_crons",
            f"a schedule can have at most {calendars.MAX_EXPRESSIONS} expressions, got {len(texts)}",
        )
    expressions = []
    for index, expression in enumerate(texts):
        try:
            if _has_fields(expression):
                expressions.append(expression)
        except Invalid as error:
            field = f"extra_crons[{index - 1}]" if index else "cron"
            raise Invalid(field, str(error)) from None
    calendar = calendars.build(tuple(expressions), _resolve_zone(zone_name), spec)
    return calendar if expressions else Manual(calendar.zone_name)


def _has_fields(text: str) -> bool:
    """Check an expression of a calendar, and return False if it is `@manual`."""
    expression = cron.normalize(text)
    if expression == "@MANUAL":
        return False
    if expression.split()[:1] == ["@EVERY"]:
        raise Invalid("cron", f"{text!r} is an interval, but {NEEDS_CRON}")
    calendar_days.fields_of(text)
    return True


def _parse_every_macro(text: str, zone_name: str) -> Every:
    duration = cron.normalize(text).removeprefix("@EVERY").strip()
    if not duration or _DURATION_TERM.sub("", duration):
        raise Invalid(
            "cron", f"{text!r} needs a duration in units of h, m, s or ms, such as '@every 1h30m'"
        )
    every_ms = sum(
        Fraction(amount) * _UNIT_MS[unit] for amount, unit in _DURATION_TERM.findall(duration)
    )
    if every_ms % 1 or not MIN_EVERY_MS <= every_ms <= _MAX_EVERY_MS:
        raise Invalid(
            "cron",
            f"{text!r} must be a whole number of milliseconds from {MIN_EVERY_MS}ms to 100 years",
        )
    zone = _resolve_zone(zone_name)
    warning = f"@every is aligned to UTC, so {zone} does not affect when it fires."
    # Cron fields alone cannot keep any other interval, such as a fortnight.
    if every_ms in _CRON_INTERVALS_MS:
        warning += " Use cron fields for a local time."
    elif every_ms % _WEEK_MS == 0 and every_ms <= calendars.MAX_EVERY_WEEKS * _WEEK_MS:
        warning += cron.every_weeks_advice(int(every_ms // _WEEK_MS))
    return Every(
        int(every_ms), 0, zone, () if zone in (localtime.DEFAULT_ZONE, "UTC") else (warning,)
    )


def _resolve_zone(zone_name: str) -> str:
    try:
        return localtime.get_zone(zone_name).key
    except localtime.UnknownZone as error:
        hint = (
            f"did you mean {error.nearest}?"
            if error.nearest
            else "use an IANA name such as Europe/Berlin"
        )
        raise Invalid(
            "time_zone", f"unknown time zone {zone_name[:64]!r}; {hint}", "TIME_ZONE_UNKNOWN"
        ) from error
