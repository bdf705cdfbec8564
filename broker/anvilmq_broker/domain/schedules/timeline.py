"""Relates the ticks from before and after the edits of a schedule (rule 6.19).

An edit *moves* a tick if both schedules have the same number of ticks on its day, or one in its
week or month. The tick in the same position of the other schedule is its *counterpart*, and stands
for the same work. In a calendar, two ticks are also counterparts if they come from the same unmoved
times.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from datetime import date, timedelta
from functools import cached_property
from itertools import pairwise
from typing import Final, NamedTuple

from anvilmq_broker.domain.messages.schedulers import CalendarSpec
from anvilmq_broker.domain.schedules import calendars, localtime, schedule, tick_records, timings
from anvilmq_broker.domain.schedules.calendars import Calendar
from anvilmq_broker.domain.schedules.schedule import Schedule
from anvilmq_broker.domain.schedules.scheduler import Scheduler
from anvilmq_broker.domain.schedules.tick_records import DAY_MS, TickRecord

_FIXED_ZONES: Final = tuple(f"Etc/GMT{hours:+d}" for hours in sorted(range(-14, 13), key=abs))
_LAST_MOVABLE_MS: Final = schedule.LAST_MS - 100 * DAY_MS
"""The month after a later tick may be beyond the calendar."""


class Era(NamedTuple):
    """A schedule, and the period (after_ms, until_ms] in which it applied."""

    after_ms: int
    until_ms: int
    timing: Schedule


class Timeline:
    """The schedules that a scheduler has had. `past` has each earlier one after its end."""

    def __init__(self, definition: Scheduler, past: Sequence[tuple[int, str]]) -> None:
        self.eras: list[Era] = []
        after_ms = 0
        current = (schedule.LAST_MS, timings.encode(definition.spec))
        for until_ms, encoded in (*past, current):
            self.eras.append(Era(after_ms, until_ms, timings.decode(encoded)))
            after_ms = until_ms
        self.current = self.eras[-1].timing

    def timing_of(self, tick_ms: int) -> Schedule | None:
        """Return the schedule that has a tick, preferring the one that applied at the time."""
        since = [era for era in self.eras if tick_ms <= era.until_ms]
        before = [era for era in reversed(self.eras) if tick_ms > era.until_ms]
        schedules = (era.timing for era in (*since, *before))
        return next((timing for timing in schedules if _has_tick(timing, tick_ms)), None)

    def bounds(self, after_ms: int, until_ms: int) -> tuple[int, int] | None:
        """Return the first and last times that were scheduled in (after_ms, until_ms], if any."""
        ticks = []
        for era in self.eras:
            start_ms = max(after_ms, era.after_ms)
            end_ms = min(until_ms, era.until_ms)
            # Search within the era first, because a calendar's next tick can be decades away.
            last_ms = era.timing.last_until(end_ms, start_ms) if start_ms < end_ms else None
            if last_ms is not None:
                ticks += [era.timing.next_after(start_ms) or last_ms, last_ms]
        return (ticks[0], ticks[-1]) if ticks else None

    def counterparts(self, tick_ms: int) -> set[int]:
        """Return the other times that a tick has in all of the schedules."""
        return self._counterparts_in(self.eras, tick_ms)

    def nearby_counterparts(self, tick_ms: int) -> set[int]:
        """Return those counterparts that can also have fired, because an edit was near the tick."""
        is_near = any(tick_ms in period for period in self._around_edits)
        timing = self.timing_of(tick_ms) if is_near else None
        if timing is None:
            return set()
        previous_ms = timing.last_until(tick_ms - 1, 0) or tick_ms
        reach_ms = (timing.next_after(tick_ms) or tick_ms) - previous_ms
        eras = [
            era
            for era in self.eras
            if era.after_ms - reach_ms <= tick_ms <= era.until_ms + reach_ms
        ]
        return self._counterparts_in(eras, tick_ms)

    def current_time_of(self, tick_ms: int) -> int | None:
        """Return a tick's counterpart in the current schedule, if an edit has moved it."""
        timing = self.timing_of(tick_ms)
        if timing is None:
            # Version 0.8 recorded no edits.
            return self.only_tick_on(tick_records.day_of(tick_ms, self.current.zone_name))
        return counterpart(tick_ms, timing, self.current)

    def only_tick_on(self, day: int) -> int | None:
        """Return the current schedule's tick on a day, if it has exactly one."""
        return _only_tick(self.current, day, day + 1)

    def earlier_zone(self, record: TickRecord) -> str | None:
        """Return a time zone that gives a tick its date, if the current zone may change it."""
        if record.timing is not None:
            zone = timings.decode(record.timing).zone_name
            return None if zone == self.current.zone_name else zone
        if record.day in (None, tick_records.day_of(record.tick_ms, self.current.zone_name)):
            return None
        # A fixed offset replaces a zone whose edit was not recorded.
        zones = [era.timing.zone_name for era in self.eras if record.tick_ms <= era.until_ms]
        for zone in (*zones, *_FIXED_ZONES):
            if tick_records.day_of(record.tick_ms, zone) == record.day:
                return zone
        return None

    @cached_property
    def _around_edits(self) -> list[range]:
        """The periods from two ticks before each edit until two ticks after it."""
        periods = []
        for old, new in pairwise(self.eras):
            for timing in (old.timing, new.timing):
                first_ms = old.until_ms
                last_ms = old.until_ms
                for _ in range(2):
                    first_ms = timing.last_until(first_ms - 1, 0) or first_ms
                    last_ms = timing.next_after(last_ms) or last_ms
                periods.append(range(first_ms, last_ms + 1))
        return periods

    def _counterparts_in(self, eras: Sequence[Era], tick_ms: int) -> set[int]:
        timing = self.timing_of(tick_ms)
        if timing is None:
            return set()
        times = (counterpart(tick_ms, timing, era.timing) for era in eras)
        return {at_ms for at_ms in times if at_ms is not None}


def counterpart(tick_ms: int, old: Schedule, new: Schedule) -> int | None:
    """Return the time to which an edit moves a tick, or None if it keeps or removes the tick."""
    if old is new or tick_ms > _LAST_MOVABLE_MS or _has_tick(new, tick_ms):
        return None
    if isinstance(old, schedule.Every) and isinstance(new, schedule.Every):
        return tick_ms - old.offset_ms + new.offset_ms if old.every_ms == new.every_ms else None
    return _in_calendars(tick_ms, old, new)


def _in_calendars(tick_ms: int, old: Schedule, new: Schedule) -> int | None:
    """Match the unmoved times of calendars, because holidays distort their weeks and months."""
    if not isinstance(old, Calendar) and not isinstance(new, Calendar):
        return _in_same_period(tick_ms, old, new)
    before = _as_calendar(old)
    after = _as_calendar(new)
    if before is None or after is None:
        return _in_same_period(tick_ms, old, new)
    moved_ms = _from_same_sources(tick_ms, before, after)
    if moved_ms is not None or before.has_same_pattern(after):
        return moved_ms
    return _in_same_period(tick_ms, old, new)


def _as_calendar(timing: Schedule) -> Calendar | None:
    if isinstance(timing, schedule.Cron):
        return calendars.build((timing.text,), timing.zone_name, CalendarSpec())
    return timing if isinstance(timing, Calendar) else None


def _from_same_sources(tick_ms: int, old: Calendar, new: Calendar) -> int | None:
    """Return the new tick that stands for the same unmoved times, and for no others.

    A tick into which another has merged also has work of its own, so it is no counterpart.
    """
    sources = old.sources_of(tick_ms)
    targets = set()
    # Moves preserve the order, so the first and last sources decide for those between them.
    for source_ms in {*sources[:1], *sources[-1:]}:
        new_source_ms: int | None = source_ms
        if not _has_tick(new.unmoved(), source_ms):
            new_source_ms = _in_same_period(source_ms, old.unmoved(), new.unmoved())
        targets.add(None if new_source_ms is None else new.tick_from(new_source_ms))
    moved_ms = targets.pop() if len(targets) == 1 else None
    if moved_ms is None or _has_tick(old, moved_ms):
        return None
    return moved_ms if len(new.sources_of(moved_ms)) == len(sources) else None


def _in_same_period(tick_ms: int, old: Schedule, new: Schedule) -> int | None:
    """Return the tick in the same position of the same day, week or month."""
    day = tick_records.day_of(tick_ms, old.zone_name)
    if _only_tick(old, day, day + 1) is None:
        return _in_same_position(tick_ms, day, old, new)
    if (same_day_ms := _only_tick(new, day, day + 1)) is not None:
        return same_day_ms
    for first_day, next_day, end_day in _weeks_and_months(day):
        periods = ((first_day, next_day), (next_day, end_day))
        if all(_only_tick(timing, *period) for timing in (old, new) for period in periods):
            return _only_tick(new, first_day, next_day)
    return None


def _in_same_position(tick_ms: int, day: int, old: Schedule, new: Schedule) -> int | None:
    """Return the counterpart of one of a day's several ticks. It must be an adjacent time."""
    old_after_ms, old_until_ms = _period(old, day, day + 1)
    new_after_ms, new_until_ms = _period(new, day, day + 1)
    if old.count(old_after_ms, old_until_ms) != new.count(new_after_ms, new_until_ms):
        return None
    position = old.count(old_after_ms, tick_ms)
    for at_ms in (new.last_until(tick_ms, new_after_ms), new.next_after(tick_ms)):
        if at_ms and not _has_tick(old, at_ms) and new.count(new_after_ms, at_ms) == position:
            return at_ms
    return None


def _weeks_and_months(day: int) -> Iterator[tuple[int, int, int]]:
    """Yield the first days of a day's week and of the next two, and then those of the months."""
    local_date = date.fromordinal(localtime.EPOCH_ORDINAL + day)
    monday = day - local_date.weekday()
    yield monday, monday + 7, monday + 14
    months = [(local_date.replace(day=1) + timedelta(days)).replace(day=1) for days in (0, 31, 62)]
    first, second, third = (month.toordinal() - localtime.EPOCH_ORDINAL for month in months)
    yield first, second, third


def _period(timing: Schedule, first_day: int, end_day: int) -> tuple[int, int]:
    """Return the days from `first_day` up to but excluding `end_day` as (after_ms, until_ms]."""
    zone = timing.zone_name
    return tick_records.start_of(first_day, zone) - 1, tick_records.start_of(end_day, zone) - 1


def _only_tick(timing: Schedule, first_day: int, end_day: int) -> int | None:
    after_ms, until_ms = _period(timing, first_day, end_day)
    return timing.next_after(after_ms) if timing.count(after_ms, until_ms) == 1 else None


def _has_tick(timing: Schedule, at_ms: int) -> bool:
    return timing.count(at_ms - 1, at_ms) > 0
