"""Turns the times that a schedule selects on the local clock into ticks (rule 6.4).

Time is divided into periods with a constant UTC offset. Ticks within a period are counted
arithmetically, so the cost depends on the number of days and not on the number of ticks.

Daylight saving time creates gaps (skipped local times) and folds (repeated local times). An
expression with a fixed hour fires at the end of a gap, and only in the first pass of a fold. An
expression with a wildcard hour fires whenever the local clock shows a matching time, which includes
both passes of a fold.

*Wall time* is seconds since 1970-01-01 on the local clock. A *match* is a wall time that an
expression selects.
"""

from collections.abc import Iterator
from typing import Final, NamedTuple, Protocol

import msgspec

from anvilmq_broker.domain.schedules import localtime

LAST_MS: Final = 253_402_300_799_999
"""The end of the year 9999. No tick is later than this, either in UTC or in local time."""

_FIRST_MS: Final = -86_400_000
_YEAR_S: Final = 366 * localtime.DAY_S
_SEARCH_S: Final = 41 * _YEAR_S
"""How far to search. The rarest date, February's fifth Monday, can take 40 years (2088 to 2128)."""
_LOOK_BACK_S: Final = 3 * localtime.DAY_S


class Matches(Protocol):
    """The matches of one or more expressions. Each method takes the wall time range [low, high)."""

    def first_match(self, low: int, high: int) -> int | None:
        """Return the first match in the range."""

    def last_match(self, low: int, high: int) -> int | None:
        """Return the last match in the range."""

    def count_matches(self, low: int, high: int) -> int:
        """Count the matches in the range."""


class MatchGroups(NamedTuple):
    """The matches of all expressions, of those with a wildcard hour, and of the others."""

    every: Matches
    wild: Matches | None
    fixed: Matches | None


class _WallRange(msgspec.Struct, frozen=True):
    """A wall time range [low, high) with a constant UTC offset, and the matches that fire in it."""

    low: int
    high: int
    offset: int
    matches: Matches


class _EndOfGap:
    """Matches the one second of its range, to which a gap has moved a tick."""

    def first_match(self, low: int, high: int) -> int:
        return low

    def last_match(self, low: int, high: int) -> int:
        return low

    def count_matches(self, low: int, high: int) -> int:
        return 1


class WallClockTiming(msgspec.Struct, frozen=True):
    """The base class of the timings that follow the clock of a time zone."""

    zone_name: str

    def match_groups(self) -> MatchGroups:
        raise NotImplementedError

    def spans(self, after_s: int, until_s: int, *, backwards: bool) -> Iterator[tuple[int, int]]:
        """Yield intervals to search in turn, which contain all ticks in (after_s, until_s]."""
        if backwards and until_s - _YEAR_S > after_s:
            # Almost every expression matches within a year, and ranges are only listed forwards.
            yield until_s - _YEAR_S, until_s
        yield after_s, until_s

    def next_after(self, after_ms: int) -> int | None:
        after_s = max(after_ms, _FIRST_MS) // 1000
        until_s = min(after_s + _SEARCH_S, LAST_MS // 1000)
        for span in self.spans(after_s, until_s, backwards=False):
            for part in self._wall_ranges(*span):
                wall = part.matches.first_match(part.low, part.high)
                if wall is not None:
                    return (wall - part.offset) * 1000
        return None

    def last_until(self, until_ms: int, after_ms: int) -> int | None:
        until_s = min(until_ms, LAST_MS) // 1000
        after_s = max(max(after_ms, _FIRST_MS) // 1000, until_s - _SEARCH_S)
        for span in self.spans(after_s, until_s, backwards=True):
            for part in reversed(list(self._wall_ranges(*span))):
                wall = part.matches.last_match(part.low, part.high)
                if wall is not None:
                    return (wall - part.offset) * 1000
        return None

    def count(self, after_ms: int, until_ms: int) -> int:
        parts = self._wall_ranges(max(after_ms, _FIRST_MS) // 1000, min(until_ms, LAST_MS) // 1000)
        return sum(part.matches.count_matches(part.low, part.high) for part in parts)

    def matches_in_gap(self, end_ms: int) -> tuple[int, int] | None:
        """Return the first and last matches that a gap ending at `end_ms` skipped.

        Return None if no gap ends then, or if it contains no match with a fixed hour.
        """
        fixed = self.match_groups().fixed
        if fixed is None:
            return None
        end = end_ms // 1000
        low = end + localtime.offset_at(self.zone_name, end - 1)
        high = end + localtime.offset_at(self.zone_name, end)
        first = fixed.first_match(low, high)
        last = None if first is None else fixed.last_match(low, high)
        return None if first is None or last is None else (first, last)

    def _wall_ranges(self, after_s: int, until_s: int) -> Iterator[_WallRange]:
        """Yield the wall time ranges that can contain ticks in the interval (after_s, until_s]."""
        every, wild, fixed = self.match_groups()
        # Look back far enough to detect local times that already occurred before the clocks were
        # set back.
        first_s = after_s + 1 - (0 if fixed is None else _LOOK_BACK_S)
        seen = None
        before = None
        for start, end, offset in localtime.offset_periods(self.zone_name, first_s, until_s + 1):
            low = start + offset
            high = end + offset
            if fixed is not None and before is not None and offset > before and after_s < start:
                skipped = fixed.first_match(start + before, low) is not None
                if skipped and every.first_match(low, low + 1) is None:
                    # All scheduled times in a gap fire once, when it ends.
                    yield _WallRange(low, low + 1, offset, _EndOfGap())
            low = max(low, after_s + 1 + offset)
            repeated_until = low if seen is None else min(max(low, seen), high)
            if wild is not None and low < repeated_until:
                yield _WallRange(low, repeated_until, offset, wild)
            if repeated_until < high:
                yield _WallRange(repeated_until, high, offset, every)
            seen = high if seen is None else max(high, seen)
            before = offset
