"""Decides on which days each expression of a calendar fires (rule 6.21).

An expression matches some days, of which `every_weeks` keeps the *unmoved* days. Without
`business_day`, it fires on those that are not excluded. With it, it fires on the business days to
which they move.
"""

from calendar import isleap, monthrange, weekday
from collections.abc import Collection
from datetime import MAXYEAR
from functools import lru_cache
from typing import Final

from anvilmq_broker.domain.messages.schedulers import CalendarSpec
from anvilmq_broker.domain.schedules import business_days, cron, day_sets, localtime
from anvilmq_broker.domain.schedules.business_days import MAX_MOVE_DAYS, Moves
from anvilmq_broker.domain.schedules.excluded_dates import ExcludedDates

_MAX_CACHED_YEARS: Final = 128
_SAMPLE_YEARS: Final = {(isleap(year), weekday(year, 1, 1)): year for year in range(2000, 2028)}
"""A year of each of the 14 kinds. Years of one kind have the same dates and weekdays."""

fields_of: Final = lru_cache(maxsize=4_096)(cron.parse)


class CalendarDays:
    """The days on which the expressions of a calendar fire."""

    def __init__(self, expressions: tuple[str, ...], spec: CalendarSpec) -> None:
        self.expressions = expressions
        self.spec = spec
        self.excluded = ExcludedDates(spec.exclude_dates)
        self._years: dict[int, tuple[int, ...]] = {}

    def in_year(self, year: int) -> tuple[int, ...]:
        """Return a day set for each expression, with the days of a year on which it fires."""
        firing = self._years.get(year)
        if firing is None:
            moves = self._moves(year)
            if self.spec.business_day:
                firing = business_days.apply(moves, self._unmoved(year))
            else:
                firing = tuple(day_set & ~moves.excluded for day_set in self._unmoved(year))
            if len(self._years) >= _MAX_CACHED_YEARS:
                self._years.clear()
            self._years[year] = firing
        return firing

    def sources_of(self, day: int, expressions: Collection[str]) -> list[int]:
        """Return the unmoved days from which some of the expressions reach a day, in order."""
        year = localtime.date_of(day).year
        window = day_sets.days_of_years(business_days.source_years(year, self.spec.business_day))
        matching = 0
        for expression, day_set in zip(self.expressions, self._unmoved(year), strict=True):
            if expression in expressions:
                matching |= day_set
        sources = range(day, day + 1)
        if self.spec.business_day:
            sources = business_days.sources_by_target(self._moves(year)).get(day, range(0))
        return list(day_sets.ascending(matching & day_sets.of_range(sources, window), window))

    def target_of(self, source: int) -> int | None:
        """Return the day on which the ticks of an unmoved day fall, unless they are dropped."""
        year = localtime.date_of(source).year
        if not self.spec.business_day:
            bit = day_sets.of_range(range(source, source + 1), day_sets.days_of_year(year))
            return None if self.excluded.in_year(year) & bit else source
        other_year = min(year + 1, MAXYEAR) if self.spec.business_day > 0 else year - 1
        for target_year in (year, other_year):
            for day, sources in business_days.sources_by_target(self._moves(target_year)).items():
                if source in sources:
                    return day
        return None

    def affecting(self, days: range) -> range:
        """Return the days whose exclusion can change the ticks on `days`."""
        count = abs(self.spec.business_day)
        if self.spec.business_day > 0:
            nearby = business_days.listed(self._moves(localtime.date_of(days[0]).year))
            earlier = [day for day in nearby if day < days.start]
            start = earlier[-count] if len(earlier) >= count else days.start - MAX_MOVE_DAYS
            return range(start, days.stop)
        if self.spec.business_day < 0:
            nearby = business_days.listed(self._moves(localtime.date_of(days[-1]).year))
            later = [day for day in nearby if day >= days.stop]
            stop = later[count - 1] + 1 if len(later) >= count else days.stop + MAX_MOVE_DAYS
            return range(days.start, stop)
        return days

    def _moves(self, year: int) -> Moves:
        years = business_days.source_years(year, self.spec.business_day)
        return Moves(year, self.spec.business_day, day_sets.of_years(years, self.excluded.in_year))

    def _unmoved(self, year: int) -> tuple[int, ...]:
        years = business_days.source_years(year, self.spec.business_day)
        return _unmoved_days(self.expressions, self.spec.every_weeks, self.spec.anchor_day, years)


@lru_cache(maxsize=4_096)
def _unmoved_days(
    expressions: tuple[str, ...], every_weeks: int, anchor_day: int, years: range
) -> tuple[int, ...]:
    """Return a day set for each expression, with its unmoved days in consecutive years."""
    window = day_sets.days_of_years(years)
    matching = [0] * len(expressions)
    for year in years:
        shift = day_sets.days_of_year(year).start - window.start
        sample_year = _SAMPLE_YEARS[isleap(year), weekday(year, 1, 1)]
        for index, expression in enumerate(expressions):
            matching[index] |= _matching_days(expression, sample_year) << shift
    if not every_weeks:
        return tuple(matching)
    weeks = day_sets.repeating(anchor_day, 7, 7 * every_weeks, window)
    return tuple(day_set & weeks for day_set in matching)


@lru_cache(maxsize=16_384)
def _matching_days(expression: str, year: int) -> int:
    """Return the days of a year that an expression matches."""
    months = fields_of(expression).months
    day_set = 0
    days_before = 0
    for month, (first_weekday, length) in enumerate(_months_of(year), 1):
        if month in months:
            day_set |= _matching_days_in_month(expression, first_weekday, length) << days_before
        days_before += length
    return day_set


@lru_cache(maxsize=len(_SAMPLE_YEARS))
def _months_of(year: int) -> list[tuple[int, int]]:
    return [monthrange(year, month) for month in range(1, 13)]


@lru_cache(maxsize=16_384)
def _matching_days_in_month(expression: str, first_weekday: int, length: int) -> int:
    return sum(1 << (day - 1) for day in fields_of(expression).days_in(first_weekday, length))
