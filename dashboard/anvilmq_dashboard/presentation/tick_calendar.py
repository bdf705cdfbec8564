"""Arranges a scheduler's daily counts as a calendar."""

import calendar
from collections import Counter
from collections.abc import Iterable
from datetime import date, timedelta
from typing import Final, NamedTuple

from anvilmq.management import tick_history
from anvilmq_proto.v1.scheduler_service_pb2 import ListTicksResponse, TickDay

DAY_COUNT: Final = 400
"""The number of daily counts to request, which is all that the broker keeps."""
OUTCOMES: Final = ("failed", "missed", "cancelled", "skipped", "unfinished", "completed")
"""The outcomes that a day counts, worst first."""
_RECENT_DAYS: Final = 31
_MONTHS: Final = 12
_MIN_SHARE: Final = 0.15


class Share(NamedTuple):
    """An outcome's part of a day's bar, in percent of its width."""

    outcome: str
    start: float
    width: float


class Day(NamedTuple):
    """A date in the schedule's time zone.

    Attributes:
        counts: The nonzero counts by outcome, worst first.
        needs_attention: Whether its ticks that did not complete call for a warning.
    """

    date: date
    counts: dict[str, int]
    needs_attention: bool | None = None

    @property
    def outcome(self) -> str:
        """The outcome that marks the day: the most frequent if it is healthy, or else the worst."""
        if self.needs_attention is False:
            return max(self.counts, key=self.counts.__getitem__)
        return next(iter(self.counts), "")

    @property
    def shares(self) -> list[Share]:
        """The share of each outcome, if there are several. A small one is widened to be visible."""
        if len(self.counts) < 2:
            return []
        weights = {
            outcome: max(count / self.total, _MIN_SHARE) for outcome, count in self.counts.items()
        }
        shares = []
        start = 0.0
        for outcome, weight in weights.items():
            width = 100 * weight / sum(weights.values())
            shares.append(Share(outcome, round(start, 1), round(width, 1)))
            start += width
        return shares

    @property
    def total(self) -> int:
        return sum(self.counts.values())

    @property
    def has_problem(self) -> bool:
        """Whether a tick has ended without being done."""
        return any(outcome not in ("unfinished", "completed") for outcome in self.counts)

    @property
    def summary(self) -> str:
        """Text such as "2 failed, 286 completed"."""
        return ", ".join(f"{count:,} {outcome}" for outcome, count in self.counts.items())


class Month(NamedTuple):
    """A month's weeks, from Monday to Sunday. The days of other months are None."""

    start: date
    weeks: list[list[Day | None]]


class Calendar:
    """The days on which a scheduler had ticks."""

    def __init__(self, days: Iterable[TickDay], today: date) -> None:
        self.today = today
        self._days: dict[date, Day] = {}
        for message in sorted(days, key=lambda message: message.date):
            counts = {outcome: getattr(message, outcome) for outcome in OUTCOMES}
            needs_attention = (
                message.needs_attention if message.HasField("needs_attention") else None
            )
            day = Day(date.fromisoformat(message.date), _without_zeros(counts), needs_attention)
            if day.counts:
                self._days[day.date] = day

    def day(self, when: date) -> Day:
        return self._days.get(when, Day(when, {}))

    @property
    def latest(self) -> date | None:
        """The latest day that has ticks."""
        return max(self._days, default=None)

    @property
    def months(self) -> list[Month]:
        """The months since the first tick, up to twelve."""
        # A tick can be dated after today if the schedule's time zone has been changed.
        last = _month_number(max([self.today, *self._days]))
        first = _month_number(min([self.today, *self._days]))
        count = min(last - first + 1, _MONTHS)
        return [self._month(number) for number in range(last - count + 1, last + 1)]

    @property
    def recent_start(self) -> date:
        """The first of the recent days, which include a tick of every monthly schedule."""
        return self.today - timedelta(days=_RECENT_DAYS)

    @property
    def recent_counts(self) -> dict[str, int]:
        """The nonzero counts of the recent days by outcome, worst first."""
        totals = Counter[str]()
        for day in self._days.values():
            if day.date >= self.recent_start:
                totals.update(day.counts)
        return _without_zeros({outcome: totals[outcome] for outcome in OUTCOMES})

    @property
    def problem_dates(self) -> list[date]:
        """The days on which a tick ended without being done, oldest first."""
        return [day.date for day in self._days.values() if day.has_problem]

    @property
    def repair_start(self) -> date:
        """The first recent day with a problem, or else the latest earlier one, or else today."""
        recent = [when for when in self.problem_dates if when >= self.recent_start]
        if recent:
            return recent[0]
        return max(self.problem_dates, default=self.today)

    def _month(self, number: int) -> Month:
        year, months_since_january = divmod(number, 12)
        start = date(year, months_since_january + 1, 1)
        weeks = [
            [self.day(when) if when.month == start.month else None for when in week]
            for week in calendar.Calendar().monthdatescalendar(start.year, start.month)
        ]
        return Month(start, weeks)


def from_response(response: ListTicksResponse, now_ms: int) -> Calendar:
    return Calendar(response.days, tick_history.local_time(now_ms, response.time_zone).date())


def _month_number(when: date) -> int:
    return when.year * 12 + when.month - 1


def _without_zeros(counts: dict[str, int]) -> dict[str, int]:
    return {outcome: count for outcome, count in counts.items() if count}
