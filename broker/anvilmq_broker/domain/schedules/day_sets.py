"""Represents a set of days as an integer, so that one operation filters a whole year.

A *day* is a local date, counted from 1970-01-01. A *day set* belongs to a range of days, which is
usually a year. Its bit `n` stands for day `n` of that range, counting from 0.
"""

from collections.abc import Callable, Iterator
from datetime import date
from functools import lru_cache

from anvilmq_broker.domain.schedules import localtime


@lru_cache(maxsize=256)
def days_of_year(year: int) -> range:
    """Return the days of a year."""
    return range(
        localtime.day_number(date(year, 1, 1)), localtime.day_number(date(year, 12, 31)) + 1
    )


def years_of(days: range) -> range:
    """Return the years that contain some of the days, up to the year 9999."""
    first = localtime.date_of(min(days.start, localtime.LAST_DAY))
    last = localtime.date_of(min(days.stop - 1, localtime.LAST_DAY))
    return range(first.year, last.year + 1)


def days_of_years(years: range) -> range:
    """Return the days of consecutive years."""
    return range(days_of_year(years[0]).start, days_of_year(years[-1]).stop)


def of_years(years: range, in_year: Callable[[int], int]) -> int:
    """Join the day sets of consecutive years."""
    first_day = days_of_year(years[0]).start
    return sum(in_year(year) << (days_of_year(year).start - first_day) for year in years)


def of_range(days: range, within: range) -> int:
    """Return the set of consecutive days, leaving out any that are not `within`."""
    start = max(days.start, within.start)
    stop = min(days.stop, within.stop)
    if start >= stop:
        return 0
    return ((1 << (stop - start)) - 1) << (start - within.start)


def repeating(first_day: int, length: int, period: int, within: range) -> int:
    """Return `length` days from `first_day`, repeated every `period` days in both directions."""
    earliest = within.start - (within.start - first_day) % period
    starts = range(earliest, within.stop, period)
    return sum(of_range(range(start, start + length), within) for start in starts)


def ascending(day_set: int, within: range) -> Iterator[int]:
    """Yield the days of a set, earliest first."""
    while day_set:
        lowest = day_set & -day_set
        yield within.start + lowest.bit_length() - 1
        day_set ^= lowest


def descending(day_set: int, within: range) -> Iterator[int]:
    """Yield the days of a set, latest first."""
    while day_set:
        position = day_set.bit_length() - 1
        yield within.start + position
        day_set ^= 1 << position
