"""Defines which fields of a scheduler decide its ticks, and parses, caches and encodes them."""

from functools import lru_cache
from itertools import pairwise
from typing import Final

import msgspec
from msgspec.structs import replace

from anvilmq_broker.domain.messages.schedulers import CalendarSpec, SchedulerSpec
from anvilmq_broker.domain.schedules import localtime, schedule
from anvilmq_broker.domain.schedules.calendars import Calendar
from anvilmq_broker.domain.schedules.schedule import Schedule

_MAX_CACHED_TIMINGS: Final = 16_384
_MAX_CACHED_RESULTS: Final = 4
_DAY_MS: Final = 86_400_000
_SAMPLE_START_MS: Final = 1_893_456_000_000
"""The start of 2030. Sampling from a fixed time keeps an irregular schedule's interval constant."""
_SAMPLE_TICKS: Final = 8


class TimingSpec(msgspec.Struct, frozen=True, array_like=True):
    """The fields that decide the times and dates of a scheduler's ticks.

    This one value is compared, cached and stored, so a new field reaches firing, histories and
    repairs together. It is stored by position, so add new fields at the end.
    """

    cron: str
    time_zone: str
    every_ms: int
    offset_ms: int
    calendar: CalendarSpec | None = None


def of(spec: SchedulerSpec) -> TimingSpec:
    """Return the timing of a scheduler."""
    return TimingSpec(spec.cron, spec.time_zone, spec.every_ms, spec.offset_ms, spec.calendar)


def are_equal(one: SchedulerSpec, other: SchedulerSpec) -> bool:
    """Return whether two specs have the same timing."""
    return of(one) == of(other)


def differ_only_in_exclusions(one: SchedulerSpec, other: SchedulerSpec) -> bool:
    """Return whether two specs have the same timing, apart from any excluded dates."""
    return _with_exclusions(of(one), ()) == _with_exclusions(of(other), ())


def parse(spec: SchedulerSpec) -> Schedule:
    """Return a scheduler's schedule. Raise schedule.Invalid if it cannot be parsed."""
    return _parse(of(spec)).schedule


def parse_leniently(spec: SchedulerSpec) -> Schedule:
    """Like `parse`, but return a schedule without ticks instead of raising."""
    try:
        return parse(spec)
    except schedule.Invalid:
        return schedule.Manual(localtime.DEFAULT_ZONE)


def cached(spec: SchedulerSpec) -> schedule.Timing:
    """Like `parse`, but return a timing that also remembers its recent results."""
    timing = _parse(of(spec))
    return timing if spec.cron else timing.schedule


def clear_cache() -> None:
    """Forget the parsed schedules, as a restart would."""
    _parse.cache_clear()


def shortest_interval_ms(spec: SchedulerSpec) -> int | None:
    """Estimate the shortest time between two ticks, or return None if there are not two.

    It ignores the time zone and the excluded dates, so clock changes and holidays do not alter it.
    """
    if not spec.cron:
        return spec.every_ms
    return _sample_interval_ms(_with_exclusions(replace(of(spec), time_zone=""), ()))


def encode(spec: SchedulerSpec) -> str:
    """Encode a scheduler's timing for storage."""
    return _encode(of(spec))


def encode_period(spec: SchedulerSpec, first_ms: int, last_ms: int) -> str:
    """Encode a timing that is valid only for one period, without the irrelevant excluded dates."""
    if spec.calendar is None or not spec.calendar.exclude_dates:
        return encode(spec)
    try:
        calendar = parse(spec)
    except schedule.Invalid:
        return encode(spec)
    entries: tuple[str, ...] = ()
    if isinstance(calendar, Calendar) and first_ms <= last_ms:
        # A tick's local date can differ from its date in UTC, and a gap can delay it by a day.
        days = range(first_ms // _DAY_MS - 2, min(last_ms // _DAY_MS + 1, localtime.LAST_DAY) + 1)
        entries = calendar.days.excluded.entries_within(calendar.days.affecting(days))
    return _encode(_with_exclusions(of(spec), entries))


def decode(encoded: str) -> Schedule:
    """Return a stored schedule. It has no ticks if it is now invalid, as for a removed zone."""
    try:
        return _parse(msgspec.json.decode(encoded, type=TimingSpec)).schedule
    except schedule.Invalid:
        return schedule.Manual(localtime.DEFAULT_ZONE)


def _encode(timing: TimingSpec) -> str:
    return msgspec.json.encode(timing).decode()


def _with_exclusions(timing: TimingSpec, entries: tuple[str, ...]) -> TimingSpec:
    calendar = replace(timing.calendar or CalendarSpec(), exclude_dates=entries)
    return replace(timing, calendar=None if calendar == CalendarSpec() else calendar)


@lru_cache(maxsize=_MAX_CACHED_TIMINGS)
def _sample_interval_ms(timing: TimingSpec) -> int | None:
    try:
        parsed = _parse(timing).schedule
    except schedule.Invalid:
        return None
    ticks = [_SAMPLE_START_MS]
    while len(ticks) <= _SAMPLE_TICKS and (tick := parsed.next_after(ticks[-1])) is not None:
        ticks.append(tick)
    return min((later - earlier for earlier, later in pairwise(ticks[1:])), default=None)


@lru_cache(maxsize=_MAX_CACHED_TIMINGS)
def _parse(timing: TimingSpec) -> _CachedTiming:
    # Parsing costs more than the rest of a loop iteration, and many schedulers share an expression.
    if timing.calendar is not None:
        calendar = schedule.parse_calendar(timing.cron, timing.time_zone, timing.calendar)
        return _CachedTiming(calendar)
    if timing.cron:
        return _CachedTiming(schedule.parse_cron(timing.cron, timing.time_zone))
    return _CachedTiming(schedule.parse_every(timing.every_ms, timing.offset_ms))


class _CachedTiming:
    """Caches recent results, because schedulers that share a timing make identical calls."""

    __slots__ = ("_last_cache", "_next_cache", "schedule")

    def __init__(self, parsed: Schedule) -> None:
        self.schedule = parsed
        self._next_cache: dict[int, int | None] = {}
        self._last_cache: dict[tuple[int, int], int | None] = {}

    def next_after(self, after_ms: int) -> int | None:
        if after_ms not in self._next_cache:
            if len(self._next_cache) == _MAX_CACHED_RESULTS:
                self._next_cache.clear()
            self._next_cache[after_ms] = self.schedule.next_after(after_ms)
        return self._next_cache[after_ms]

    def last_until(self, until_ms: int, after_ms: int) -> int | None:
        interval = (until_ms, after_ms)
        if interval not in self._last_cache:
            if len(self._last_cache) == _MAX_CACHED_RESULTS:
                self._last_cache.clear()
            self._last_cache[interval] = self.schedule.last_until(until_ms, after_ms)
        return self._last_cache[interval]

    def count(self, after_ms: int, until_ms: int) -> int:
        return self.schedule.count(after_ms, until_ms)
