"""Defines which fields of a scheduler decide its ticks, and parses, caches and encodes them."""

from __future__ import annotations

from functools import lru_cache
from typing import Final

import msgspec

from anvilmq_broker.domain.messages.schedulers import SchedulerSpec
from anvilmq_broker.domain.schedules import localtime, schedule
from anvilmq_broker.domain.schedules.schedule import Schedule

_MAX_CACHED_TIMINGS: Final = 16_384
_MAX_CACHED_RESULTS: Final = 4


class TimingSpec(msgspec.Struct, frozen=True, array_like=True):
    """The fields that decide the times and dates of a scheduler's ticks.

    This one value is compared, cached and stored, so a new field reaches firing, histories and
    repairs together. It is stored by position, so add new fields at the end.
    """

    cron: str
    time_zone: str
    every_ms: int
    offset_ms: int


def of(spec: SchedulerSpec) -> TimingSpec:
    """Return the timing of a scheduler."""
    return TimingSpec(spec.cron, spec.time_zone, spec.every_ms, spec.offset_ms)


def are_equal(one: SchedulerSpec, other: SchedulerSpec) -> bool:
    """Return whether two specs have the same timing."""
    return of(one) == of(other)


def parse(spec: SchedulerSpec) -> Schedule:
    """Return a scheduler's schedule. Raise schedule.Invalid if it cannot be parsed."""
    return _parse(of(spec)).schedule


def cached(spec: SchedulerSpec) -> schedule.Timing:
    """Like `parse`, but return a timing that also remembers its recent results."""
    timing = _parse(of(spec))
    return timing if spec.cron else timing.schedule


def clear_cache() -> None:
    """Forget the parsed schedules, as a restart would."""
    _parse.cache_clear()


def encode(spec: SchedulerSpec) -> str:
    """Encode a scheduler's timing for storage."""
    return msgspec.json.encode(of(spec)).decode()


def decode(encoded: str) -> Schedule:
    """Return a stored schedule. It has no ticks if it is now invalid, as for a removed zone."""
    try:
        return _parse(msgspec.json.decode(encoded, type=TimingSpec)).schedule
    except schedule.Invalid:
        return schedule.Manual(localtime.DEFAULT_ZONE)


@lru_cache(maxsize=_MAX_CACHED_TIMINGS)
def _parse(timing: TimingSpec) -> _CachedTiming:
    # Parsing costs more than the rest of a loop iteration, and many schedulers share an expression.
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
