"""Decides on which day the weeks of `every_weeks` begin (rule 6.21)."""

from typing import Final

from msgspec.structs import replace

from anvilmq_broker.domain.messages.schedulers import CalendarSpec, SchedulerSpec
from anvilmq_broker.domain.schedules import schedule, tick_records, timings
from anvilmq_broker.domain.schedules.calendar_days import fields_of
from anvilmq_broker.domain.schedules.calendars import Calendar

_LAST_START_MS: Final = schedule.LAST_MS - 2 * tick_records.DAY_MS
_ALL_WEEKDAYS: Final = frozenset(range(7))


def first_day(spec: SchedulerSpec) -> int:
    """Return the first day of the first week of a new schedule, in days since 1970-01-01.

    With several weekdays, that is the day of their first match. The start's own date could fall
    between them, and would then split each week.
    """
    start_ms = min(spec.start_at_ms, _LAST_START_MS)
    unmoved = _unmoved(spec)
    first_ms = unmoved.next_after(start_ms - 1) if len(_weekdays(spec)) > 1 else None
    return tick_records.day_of(first_ms or start_ms, spec.time_zone)


def with_first_day(spec: SchedulerSpec, day: int) -> SchedulerSpec:
    assert spec.calendar is not None
    return replace(spec, calendar=replace(spec.calendar, anchor_day=day))


def with_stored_weeks(spec: SchedulerSpec, stored: SchedulerSpec) -> SchedulerSpec:
    """Keep a stored schedule's weeks, unless its start, time zone or weekdays change."""
    if not (spec.calendar and spec.calendar.every_weeks):
        return spec
    if not (stored.calendar and stored.calendar.every_weeks):
        return spec
    has_same_start = (spec.start_at_ms, spec.time_zone) == (stored.start_at_ms, stored.time_zone)
    if not has_same_start or _weekdays(spec) != _weekdays(stored):
        return spec
    return with_first_day(spec, stored.calendar.anchor_day)


def _unmoved(spec: SchedulerSpec) -> schedule.Schedule:
    """Return the matches of a schedule's expressions, without the rules of its calendar."""
    assert spec.calendar is not None
    calendar = CalendarSpec(extra_crons=spec.calendar.extra_crons)
    return timings.parse_leniently(replace(spec, calendar=calendar))


def _weekdays(spec: SchedulerSpec) -> set[int]:
    """Return the weekdays on which a schedule's expressions can match."""
    unmoved = _unmoved(spec)
    weekdays: set[int] = set()
    for expression in unmoved.days.expressions if isinstance(unmoved, Calendar) else ():
        fields = fields_of(expression)
        is_any_weekday = fields.day_given or not fields.weekday_given
        weekdays |= _ALL_WEEKDAYS if is_any_weekday else {*fields.weekdays, *fields.nth}
    return weekdays
