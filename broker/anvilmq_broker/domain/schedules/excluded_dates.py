"""Parses the dates that a calendar excludes (rule 6.21)."""

import re
from bisect import bisect_left
from calendar import isleap
from collections.abc import Iterable, Sequence
from datetime import date
from functools import lru_cache
from operator import itemgetter
from typing import Final

from anvilmq_broker.domain.schedules import day_sets, localtime
from anvilmq_broker.domain.schedules.cron import Invalid

MAX_ENTRIES: Final = 1_000
_DATE: Final = "[0-9]{4}-[0-9]{2}-[0-9]{2}"
_DATE_OR_RANGE: Final = re.compile(f"({_DATE})(?:/({_DATE}))?")
_YEARLY: Final = re.compile("[0-9]{2}-[0-9]{2}")
_LEAP_YEAR: Final = 2024
_FORMS: Final = "YYYY-MM-DD, a range YYYY-MM-DD/YYYY-MM-DD, or MM-DD for every year"


class _Malformed(ValueError):
    def __init__(self, entry: str, message: str) -> None:
        super().__init__(message)
        self.entry = entry


class ExcludedDates:
    """A list of dates, ranges and yearly dates.

    Attributes:
        yearly: The dates that are excluded in every year, as dates of a leap year, in order.
        last_day: The last day that is listed with a year, if any.
    """

    def __init__(self, entries: Sequence[str]) -> None:
        """Raise Invalid if an entry is malformed, or if there are too many."""
        if len(entries) > MAX_ENTRIES:
            raise Invalid(
                "exclude_dates",
                f"must have at most {MAX_ENTRIES} entries, got {len(entries)}; "
                "remove past dates, or use ranges",
            )
        self._yearly = frozenset(entry for entry in entries if len(entry) == len("MM-DD"))
        self._dated = [entry for entry in entries if len(entry) != len("MM-DD")]
        try:
            self.yearly = [_parse_yearly(entry) for entry in sorted(self._yearly)]
            self._ranges = _merged(map(_parse_range, self._dated))
        except _Malformed as error:
            raise Invalid(f"exclude_dates[{entries.index(error.entry)}]", str(error)) from None
        self.last_day = self._ranges[-1][1] if self._ranges else None

    def in_year(self, year: int) -> int:
        """Return the excluded days of a year, as a day set."""
        days = day_sets.days_of_year(year)
        excluded = _yearly_set(self._yearly, isleap(year))
        start = bisect_left(self._ranges, days.start, key=itemgetter(1))
        stop = bisect_left(self._ranges, days.stop, key=itemgetter(0))
        for first, last in self._ranges[start:stop]:
            excluded |= day_sets.of_range(range(first, last + 1), days)
        return excluded

    def entries_within(self, days: range) -> tuple[str, ...]:
        """Return the entries that exclude any of these days, in sorted order."""
        entries = [
            entry
            for entry, (first, last) in zip(
                self._dated, map(_parse_range, self._dated), strict=True
            )
            if first < days.stop and days.start <= last
        ]
        if len(days) >= 365:
            entries += self._yearly
        else:
            month_days = (localtime.date_of(day).isoformat()[5:] for day in days)
            entries += [entry for entry in month_days if entry in self._yearly]
        return tuple(sorted(entries))


@lru_cache(maxsize=256)
def _yearly_set(entries: frozenset[str], is_leap: bool) -> int:
    """Return the day set of some yearly dates."""
    year = _LEAP_YEAR if is_leap else _LEAP_YEAR + 1
    first_day = day_sets.days_of_year(year).start
    dates = [_parse_yearly(entry) for entry in entries if is_leap or entry != "02-29"]
    return sum(1 << (localtime.day_number(one.replace(year=year)) - first_day) for one in dates)


@lru_cache(maxsize=366)
def _parse_yearly(entry: str) -> date:
    if not _YEARLY.fullmatch(entry):
        raise _Malformed(entry, f"must be {_FORMS}, got {entry!r}")
    return _parse_date(f"{_LEAP_YEAR}-{entry}", entry)


@lru_cache(maxsize=8_192)
def _parse_range(entry: str) -> tuple[int, int]:
    """Return the first and last days of a date or a range."""
    match = _DATE_OR_RANGE.fullmatch(entry)
    if match is None:
        raise _Malformed(entry, f"must be {_FORMS}, got {entry[:64]!r}")
    first = _parse_date(match[1], entry)
    last = _parse_date(match[2], entry) if match[2] else first
    if last < first:
        raise _Malformed(entry, f"{entry!r} ends before it starts; check both dates and years")
    return localtime.day_number(first), localtime.day_number(last)


def _parse_date(text: str, entry: str) -> date:
    try:
        return date.fromisoformat(text)
    except ValueError:
        raise _Malformed(
            entry, f"{entry!r} has a date that does not exist; write {_FORMS}"
        ) from None


def _merged(ranges: Iterable[tuple[int, int]]) -> list[tuple[int, int]]:
    """Return the same days as separate ranges in ascending order."""
    merged: list[tuple[int, int]] = []
    for first, last in sorted(ranges):
        if merged and first <= merged[-1][1]:
            merged[-1] = (merged[-1][0], max(merged[-1][1], last))
        else:
            merged.append((first, last))
    return merged
