"""Translates Celery's schedules into the timing of schedulers."""

import re
from collections.abc import Collection
from datetime import UTC, datetime, timedelta
from itertools import groupby
from typing import Any, Final

from celery import schedules

from anvilmq.schedules import TimingOptions

_MAX_CRON_BYTES: Final = 128
_WEEKS: Final = [set(range(first, min(first + 7, 32))) for first in range(1, 32, 7)]


def timing(schedule: Any) -> TimingOptions | None:
    """Return the options with the same fire times, or None if there are none. A subclass may have
    its own rules.
    """
    if type(schedule) is schedules.schedule:
        return {"every": _whole_ms(schedule.run_every)} if schedule.seconds >= 0.1 else None
    if type(schedule) is not schedules.crontab:
        return None
    days, weekdays = _days(schedule) or (_field(schedule.day_of_month, 1, 31), "*")
    minutes, hours = _field(schedule.minute, 0, 59), _field(schedule.hour, 0, 23)
    cron = f"{minutes} {hours} {days} {_field(schedule.month_of_year, 1, 12)} {weekdays}"
    zone = _zone(schedule)
    return (
        {"cron": cron, "time_zone": zone}
        if _is_named(zone) and len(cron) <= _MAX_CRON_BYTES
        else None
    )


def weekday_check(schedule: Any) -> list[Any] | None:
    """Return the time zone and the weekdays that a worker must check, if the scheduler fires on
    other days too.
    """
    is_filtered = isinstance(schedule, schedules.crontab) and _days(schedule) is None
    return [_zone(schedule), sorted(schedule.day_of_week)] if is_filtered else None


def untranslated(celery: Any, entry: Any) -> list[str]:
    schedule, definition = entry.schedule, celery.conf.beat_schedule.get(entry.name)
    ignored = {
        "relative": getattr(schedule, "relative", False),
        "last_run_at": isinstance(definition, dict) and definition.get("last_run_at"),
        "nowfun": schedule.nowfun and not _is_plain_clock(schedule),
    }
    return [option for option, is_ignored in ignored.items() if is_ignored]


def _is_plain_clock(schedule: Any) -> bool:
    """Return whether `nowfun` tells the real time, and in a time zone that a scheduler can use."""
    now = schedule.maybe_make_aware(schedule.now())
    is_real = abs(now - datetime.now(UTC)) < timedelta(seconds=30)
    return is_real and (type(schedule) is not schedules.crontab or _own_zone(schedule) is not None)


def _zone(crontab: Any) -> str:
    return (crontab.nowfun and _own_zone(crontab)) or str(crontab.tz)


def _own_zone(crontab: Any) -> str | None:
    """Ask Celery for the time zone in which it matches the fields. Before version 5.7, `nowfun`
    chooses it.
    """
    zone = str(crontab.remaining_delta(crontab.now())[0].tzinfo)
    return zone if _is_named(zone) else None


def _is_named(zone: str) -> bool:
    return re.fullmatch(r"[A-Za-z][\w/+-]*", zone) is not None


def _days(crontab: Any) -> tuple[str, str] | None:
    """Return the day and weekday fields, or None if the worker must check the weekday.

    Celery requires both fields to match, whereas cron accepts either.
    """
    days, weekdays = _field(crontab.day_of_month, 1, 31), _field(crontab.day_of_week, 0, 6)
    if "*" in (days, weekdays):
        return days, weekdays
    weeks = {
        number: week for number, week in enumerate(_WEEKS, start=1) if week <= crontab.day_of_month
    }
    if set().union(*weeks.values()) != crontab.day_of_month:
        return None
    return "*", ",".join(
        f"{weekday}#{number}" for weekday in sorted(crontab.day_of_week) for number in weeks
    )


def _field(values: Collection[int], low: int, high: int) -> str:
    if len(values) == high - low + 1:
        return "*"
    runs = [
        [value for _, value in run]
        for _, run in groupby(enumerate(sorted(values)), lambda x: x[1] - x[0])
    ]
    return ",".join(f"{run[0]}-{run[-1]}" if len(run) > 1 else str(run[0]) for run in runs)


def _whole_ms(interval: timedelta) -> timedelta:
    return timedelta(milliseconds=round(interval / timedelta(milliseconds=1)))
