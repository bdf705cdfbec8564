"""Preview a schedule with an English description, its next ticks and any warnings (rule 6.8)."""

from collections.abc import Callable, Iterable, Sequence
from datetime import date, datetime, timedelta
from itertools import groupby, product
from typing import Final

import msgspec

from anvilmq_broker.domain.messages.schedulers import SchedulerSpec
from anvilmq_broker.domain.schedules import cron, localtime, schedule, timings
from anvilmq_broker.domain.schedules.calendar_days import CalendarDays, fields_of
from anvilmq_broker.domain.schedules.calendars import Calendar, business_day_mistake
from anvilmq_broker.domain.schedules.excluded_dates import ExcludedDates
from anvilmq_broker.domain.schedules.scheduler import ticks_between
from anvilmq_broker.domain.schedules.wall_clock import WallClockTiming

_MONTHS: Final = (
    "January February March April May June July August September October November December".split()
)
_WEEKDAYS: Final = "Sunday Monday Tuesday Wednesday Thursday Friday Saturday".split()
_ORDINALS: Final = {1: "1st", 2: "2nd", 3: "3rd", 4: "4th", 5: "5th", -1: "last"}
_MAX_LISTED_TIMES: Final = 6
"""Maximum number of times of day to list individually. Longer lists are summarized."""
_MAX_LISTED_DATES: Final = 3
_NO_TICKS: Final = (
    "The calendar has no dates left to run on, so the scheduler runs only when it is triggered. "
    "Use @manual if that is intended."
)
_CHECKED_MS: Final = 2 * 366 * 86_400_000
_MAX_CHECKED_TICKS: Final = 24
_SPANS: Final = {"day": 86_400_000, "hour": 3_600_000, "minute": 60_000}
_EPOCH: Final = datetime(1970, 1, 1)  # noqa: DTZ001 - wall times have no time zone


class Tick(msgspec.Struct, frozen=True):
    """A tick before jitter is applied. `local` is its ISO 8601 time in the schedule's time zone."""

    at_ms: int
    local: str


class Preview(msgspec.Struct, frozen=True):
    """The next ticks of a schedule, with a description and warnings."""

    ticks: list[Tick]
    description: str
    warnings: list[str]


def preview(spec: SchedulerSpec, after_ms: int, count: int) -> Preview:
    """Preview up to `count` ticks after `after_ms`.

    The start time, end time and run limit apply. The job, policies and suspension are ignored.

    Raises:
        schedule.Invalid: The schedule is invalid.
    """
    timing = timings.parse(spec)
    ticks: list[int] = []
    at = max(after_ms, spec.start_at_ms - 1)
    warnings = [*_warnings(timing), *_lost_month_warnings(spec, at)]
    if isinstance(timing, Calendar) and timing.next_after(at) is None:
        return Preview([], description(schedule.Manual(timing.zone_name)), [*warnings, _NO_TICKS])
    while len(ticks) < min(count, spec.limit or count):
        tick = timing.next_after(at)
        if tick is None or (spec.end_at_ms and tick > spec.end_at_ms):
            break
        ticks.append(tick)
        at = tick
    return Preview(
        [Tick(tick, _local(tick, timing.zone_name)) for tick in ticks],
        description(timing),
        [*warnings, *_dst_warnings(timing, ticks)],
    )


def description(timing: schedule.Schedule) -> str:
    """Describe a schedule, such as "Every 15 minutes from 09:00 to 17:59, Monday to Friday"."""
    if isinstance(timing, schedule.Every):
        return _interval(timing)
    if isinstance(timing, schedule.Manual):
        return "Only when triggered manually"
    if isinstance(timing, Calendar):
        return _calendar(timing.days)
    return _expression(timing.fields)


def _interval(timing: schedule.Every) -> str:
    every = f"Every {_duration(timing.every_ms).removeprefix('1 ')}"
    days, rest_ms = divmod(timing.every_ms, _SPANS["day"])
    if rest_ms or timing.offset_ms % 1000:
        return f"{every}, shifted by {_duration(timing.offset_ms)}" if timing.offset_ms else every
    first = _EPOCH + timedelta(milliseconds=timing.offset_ms)
    weekday = f", on {_weekday(first)}" if days % 7 == 0 else ""
    return f"{every}{weekday} at {_clock(first)} UTC"


def _expression(fields: cron.Fields) -> str:
    time, is_list = _time(fields)
    days = _days(fields)
    if not days:
        return f"{time} every day" if is_list else time
    return (
        f"{time} every day {days}"
        if is_list and days.startswith(("in ", "from "))
        else f"{time}, {days}"
    )


def _calendar(days: CalendarDays) -> str:
    """Describe the expressions, and then each rule in a sentence of its own."""
    first, *others = dict.fromkeys(_expression(fields_of(text)) for text in days.expressions)
    sentences = ["; ".join([first, *(other[0].lower() + other[1:] for other in others)])]
    if days.spec.every_weeks > 1:
        anchor = localtime.date_of(days.spec.anchor_day)
        sentences.append(
            f"Only one week in {days.spec.every_weeks}, counted from {_weekday(anchor)} {_date(anchor)}"
        )
    if days.spec.business_day:
        sentences.append(_move(days.spec.business_day))
    if days.spec.exclude_dates:
        lead = "Holidays are" if days.spec.business_day else "Not on"
        sentences.append(f"{lead} {_exclusions(days.excluded)}")
    return ". ".join(sentences)


def _move(business_day: int) -> str:
    if abs(business_day) == 1:
        direction = "next" if business_day > 0 else "previous"
        return f"If that is not a business day, on the {direction} one"
    direction = "forward" if business_day > 0 else "back"
    return f"Moved to business day {abs(business_day)}, counting {direction} from that date"


def _exclusions(excluded: ExcludedDates) -> str:
    parts = []
    if len(excluded.yearly) > _MAX_LISTED_DATES:
        parts.append(f"{len(excluded.yearly)} dates of every year")
    elif excluded.yearly:
        dates = [f"{day.day} {_MONTHS[day.month - 1]}" for day in excluded.yearly]
        parts.append(f"{_join(dates)} of every year")
    if excluded.last_day is not None:
        parts.append(f"the listed dates up to {_date(localtime.date_of(excluded.last_day))}")
    return ", plus ".join(parts)


def _warnings(timing: schedule.Schedule) -> list[str]:
    """Return the warnings about a schedule's expressions. Each of several is named."""
    if not isinstance(timing, Calendar):
        return list(timing.warnings)
    warnings = []
    for text in timing.days.expressions:
        prefix = f"{text!r}: " if len(timing.days.expressions) > 1 else ""
        warnings += [prefix + warning for warning in cron.warnings(text)]
        if not fields_of(text).matches_any_date:
            warnings.append(f"{text!r} matches no date. Write L for the last day of the month.")
    if mistake := business_day_mistake(timing):
        warnings.append(f"businessDay {mistake}.")
    return warnings


def _lost_month_warnings(spec: SchedulerSpec, after_ms: int) -> list[str]:
    """Warn about the first excluded date that removes the only tick of its month."""
    if spec.calendar is None or not spec.calendar.exclude_dates or spec.calendar.business_day:
        return []
    timing = timings.parse(spec)
    calendar = msgspec.structs.replace(spec.calendar, exclude_dates=())
    complete = timings.parse(msgspec.structs.replace(spec, calendar=calendar))
    zone = localtime.get_zone(timing.zone_name)
    until_ms = min(spec.end_at_ms or schedule.LAST_MS, after_ms + _CHECKED_MS)
    for tick_ms in ticks_between(complete, after_ms, until_ms, _MAX_CHECKED_TICKS):
        if timing.count(tick_ms - 1, tick_ms):
            continue
        day = localtime.to_local(tick_ms, zone).date()
        neighbours = (complete.last_until(tick_ms - 1, 0), complete.next_after(tick_ms))
        dates = [localtime.to_local(at_ms, zone).date() for at_ms in neighbours if at_ms]
        if all(other.replace(day=1) != day.replace(day=1) for other in dates):
            problem = f"{_date(day)} is excluded, so that month has no run."
            return [f"{problem} To move the run instead, set businessDay to 1 or -1."]
    return []


def _dst_warnings(timing: schedule.Schedule, ticks: Sequence[int]) -> list[str]:
    """Explain how daylight saving time affects the ticks, with one sentence per affected day."""
    if not isinstance(timing, WallClockTiming):
        return []
    zone = localtime.get_zone(timing.zone_name)
    repeated: dict[tuple[date, bool], list[str]] = {}
    by_day: list[tuple[date, str]] = []
    for tick in ticks:
        local = localtime.to_local(tick, zone)
        if gap := timing.matches_in_gap(tick):
            first, last = (_EPOCH + timedelta(seconds=wall) for wall in gap)
            by_day.append((local.date(), _gap_warning(first, last, local)))
        elif local.replace(fold=0).utcoffset() != local.replace(fold=1).utcoffset():
            second_pass_ms = round(local.replace(fold=1).timestamp()) * 1000
            fires_twice = timing.count(second_pass_ms - 1, second_pass_ms) > 0
            repeated.setdefault((local.date(), fires_twice), []).append(_clock(local))
    for (day, fires_twice), clocks in repeated.items():
        by_day.append((day, _fold_warning(day, min(clocks), max(clocks), fires_twice)))
    return [sentence for _, sentence in sorted(by_day)]


def _time(fields: cron.Fields) -> tuple[str, bool]:
    """Return a description of the time of day, and whether it lists individual times."""
    seconds, minutes, hours = fields.seconds, fields.minutes, fields.hours
    step = _step(hours, 24)
    if seconds == minutes == (0,) and step and len(hours) > 2:
        return f"Every {_quantity(step, 'hour')}", False
    if len(seconds) == len(minutes) == 1 and 2 < len(hours) < 24 and _is_consecutive(hours):
        first, last = (_time_of(hour, minutes[0], seconds[0]) for hour in (hours[0], hours[-1]))
        return f"Every hour from {first} to {last}", False
    if len(hours) * len(minutes) * len(seconds) <= _MAX_LISTED_TIMES:
        return f"At {_join([_time_of(*each) for each in product(hours, minutes, seconds)])}", True
    if seconds == (0,) and (step := _step(minutes, 60)):
        return f"Every {_quantity(step, 'minute')}{_window(hours, '59')}", False
    if len(minutes) == 60 and (step := _step(seconds, 60)):
        return f"Every {_quantity(step, 'second')}{_window(hours, '59:59')}", False
    return f"At {_times_of_day(fields)}", False


def _window(hours: tuple[int, ...], last: str) -> str:
    if len(hours) == 24:
        return ""
    if _is_consecutive(hours):
        return f" from {hours[0]:02}:{last.replace('59', '00')} to {hours[-1]:02}:{last}"
    return f" of {_numbered('hour', hours, 24)}"


def _times_of_day(fields: cron.Fields) -> str:
    """Describe the time fields one at a time, omitting the second if it is 0."""
    parts = [] if fields.seconds == (0,) else [_numbered("second", fields.seconds, 60)]
    parts.append(_numbered("minute", fields.minutes, 60))
    if len(fields.minutes) < 60 or len(fields.hours) < 24:
        parts.append(_numbered("hour", fields.hours, 24))
    return " of ".join(parts)


def _numbered(unit: str, values: tuple[int, ...], size: int) -> str:
    if len(values) == size:
        return f"every {unit}"
    return f"{unit} {values[0]}" if len(values) == 1 else f"{unit}s {_format_ranges(values, str)}"


def _step(values: tuple[int, ...], size: int) -> int:
    """Return n if the values divide the field evenly into steps of n, or 0 otherwise."""
    step = size // len(values)
    return step if len(values) > 1 and values == tuple(range(0, size, step)) else 0


def _days(fields: cron.Fields) -> str:
    """Describe the matching days. Return an empty string if every day matches."""
    months = (
        ""
        if len(fields.months) == 12
        else _format_ranges(fields.months, lambda month: _MONTHS[month - 1])
    )
    any_day = len(fields.days) == 31 if fields.day_given else not fields.weekday_given
    if any_day or (fields.weekday_given and len(fields.weekdays) == 7):
        return _in_months(months)
    # Write "on day 1 of March", but "every Monday, in March".
    month_phrase = (
        months if months and not (fields.weekday_given and fields.weekdays) else "the month"
    )
    parts = [_days_of_month(fields, month_phrase)] if fields.day_given else []
    if fields.weekday_given:
        parts.append(f"{'also ' if parts else ''}{_weekdays(fields, month_phrase)}")
    return " and ".join(parts) + (
        f", {_in_months(months)}" if months and month_phrase != months else ""
    )


def _in_months(months: str) -> str:
    if " and " in months or " to " not in months:
        return months and f"in {months}"
    return f"from {months}"


def _days_of_month(fields: cron.Fields, month_phrase: str) -> str:
    numbers = (
        f"day{'s' if len(fields.days) > 1 else ''} {_format_ranges(fields.days, str)}"
        if fields.days
        else ""
    )
    last = "the last day" if fields.last_day else ""
    return f"on {_join([part for part in (numbers, last) if part])} of {month_phrase}"


def _weekdays(fields: cron.Fields, month_phrase: str) -> str:
    # Start the week on Monday, so that Friday to Sunday is one range.
    from_monday = sorted((day - 1) % 7 for day in fields.weekdays)
    names = _format_ranges(from_monday, lambda day: _WEEKDAYS[(day + 1) % 7])
    # "Monday to Friday" needs no "every", unless it comes after a day of the month.
    every = "every " if fields.day_given or " to " not in names else ""
    plain = [every + names] if from_monday else []
    numbered = [
        f"the {_join([_ORDINALS[nth] for nth in sorted(occurrences, key=lambda nth: nth % 6)])} {_WEEKDAYS[day]} of {month_phrase}"
        for day, occurrences in fields.nth.items()
        if day not in fields.weekdays
    ]
    return " and ".join([*plain, *numbered])


def _gap_warning(first: datetime, last: datetime, to: datetime) -> str:
    target = _clock(to) if to.date() == last.date() else f"{_date(to)}, {_clock(to)}"
    if first == last:
        return f"On {_date(first)} the clocks skip {_clock(first)}, so that run starts at {target}."
    return f"On {_date(first)} the clocks skip {_clock(first)} to {_clock(last)}, so one run starts at {target}."


def _fold_warning(day: date, first: str, last: str, fires_twice: bool) -> str:
    times = first if first == last else f"{first} to {last}"
    effect = (
        "and the schedule fires both times"
        if fires_twice
        else "but the schedule fires only the first time"
    )
    return f"On {_date(day)} the clocks repeat {times}, {effect}."


def _local(at_ms: int, zone_name: str) -> str:
    local = localtime.to_local(at_ms, localtime.get_zone(zone_name))
    return local.isoformat(timespec="milliseconds" if at_ms % 1000 else "seconds")


def _duration(span_ms: int) -> str:
    for unit, size in _SPANS.items():
        if span_ms % size == 0:
            return f"{span_ms // size} {unit}{'s' if span_ms > size else ''}"
    if span_ms == 1000:
        return "1 second"
    return f"{span_ms // 1000} s" if span_ms % 1000 == 0 else f"{span_ms} ms"


def _quantity(step: int, unit: str) -> str:
    return unit if step == 1 else f"{step} {unit}s"


def _date(day: date) -> str:
    return f"{day.day} {_MONTHS[day.month - 1]} {day.year}"


def _weekday(day: date) -> str:
    return _WEEKDAYS[day.isoweekday() % 7]


def _clock(at: datetime) -> str:
    return _time_of(at.hour, at.minute, at.second)


def _time_of(hour: int, minute: int, second: int) -> str:
    return f"{hour:02}:{minute:02}:{second:02}" if second else f"{hour:02}:{minute:02}"


def _is_consecutive(values: Sequence[int]) -> bool:
    return values[-1] - values[0] == len(values) - 1


def _format_ranges(values: Iterable[int], name: Callable[[int], str]) -> str:
    """Format sorted values, writing three or more consecutive ones as a range such as "1 to 3"."""
    parts: list[str] = []
    for _, group in groupby(enumerate(values), lambda pair: pair[1] - pair[0]):
        run = [value for _, value in group]
        parts += [f"{name(run[0])} to {name(run[-1])}"] if len(run) > 2 else map(name, run)
    return _join(parts)


def _join(parts: Sequence[str]) -> str:
    return f"{', '.join(parts[:-1])} and {parts[-1]}" if len(parts) > 1 else "".join(parts)
