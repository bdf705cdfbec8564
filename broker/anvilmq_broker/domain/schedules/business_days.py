"""Moves days to the Nth business day (rule 6.21). A day that moves is a *source* of its target."""

from datetime import MAXYEAR
from functools import lru_cache
from typing import Final, NamedTuple

from anvilmq_broker.domain.schedules import day_sets

MAX_MOVE_DAYS: Final = 365
"""A source is dropped if its target would be further away."""
_FIRST_MONDAY: Final = 4


class Moves(NamedTuple):
    """The moves that end in one year.

    Attributes:
        business_day: The N of the rule. It is negative for moves to earlier days.
        excluded: The excluded days of `source_years`, as a day set.
    """

    year: int
    business_day: int
    excluded: int


def source_years(year: int, business_day: int) -> range:
    """Return the years from which a day can move into a year."""
    if business_day > 0:
        return range(year - 1, year + 1)
    if business_day < 0:
        return range(year, min(year + 1, MAXYEAR) + 1)
    return range(year, year + 1)


def listed(moves: Moves) -> list[int]:
    """Return the days of the source years that are Monday to Friday and not excluded, in order."""
    years = source_years(moves.year, moves.business_day)
    day_set = day_sets.of_years(years, _weekdays) & ~moves.excluded
    return list(day_sets.ascending(day_set, day_sets.days_of_years(years)))


@lru_cache(maxsize=128)
def sources_by_target(moves: Moves) -> dict[int, range]:
    """Map each business day of the year to the days that move to it."""
    days = day_sets.days_of_year(moves.year)
    window = day_sets.days_of_years(source_years(moves.year, moves.business_day))
    count = abs(moves.business_day)
    business_days = listed(moves)
    # The padding stands for the business days that are too far away to matter.
    padded = [window.start - 1] * count + business_days + [window.stop] * count
    sources = {}
    for index, day in enumerate(business_days, count):
        if day not in days:
            continue
        if moves.business_day > 0:
            start = max(padded[index - count] + 1, day - MAX_MOVE_DAYS)
            stop = padded[index - count + 1] + 1
        else:
            start = padded[index + count - 1]
            stop = min(padded[index + count], day + MAX_MOVE_DAYS + 1)
        if start < stop:
            sources[day] = range(start, stop)
    return sources


def apply(moves: Moves, unmoved: tuple[int, ...]) -> tuple[int, ...]:
    """Turn day sets of the source years into the day sets of their targets in the year."""
    window = day_sets.days_of_years(source_years(moves.year, moves.business_day))
    days_before = day_sets.days_of_year(moves.year).start - window.start
    moved = []
    for day_set in unmoved:
        targets = 0
        if day_set:
            for distance, sources in _sources_by_distance(moves).items():
                moving = day_set & sources
                targets |= moving << distance if distance > 0 else moving >> -distance
        moved.append(targets >> days_before)
    return tuple(moved)


@lru_cache(maxsize=512)
def _sources_by_distance(moves: Moves) -> dict[int, int]:
    """Group the sources into day sets by how far they move, so that one shift moves a group."""
    window = day_sets.days_of_years(source_years(moves.year, moves.business_day))
    groups: dict[int, int] = {}
    for target, sources in sources_by_target(moves).items():
        for source in sources:
            distance = target - source
            groups[distance] = groups.get(distance, 0) | (1 << (source - window.start))
    return groups


@lru_cache(maxsize=256)
def _weekdays(year: int) -> int:
    return day_sets.repeating(_FIRST_MONDAY, 5, 7, day_sets.days_of_year(year))
