"""Parse cron expressions into the sets of values that they match (rule 6.1).

The syntax is that of a Kubernetes CronJob, plus an optional leading seconds field, `L` for the last
day of the month, `5L` or `L5` for the last Friday, and `5#2` for the second Friday.

croniter resolves macros, month and weekday names, and nth weekdays. Ranges are expanded here
because croniter differs from Kubernetes: it reads `48-48` as every minute and `59/5` as `*/5`. It
is given one list item at a time because it rejects lists such as `1,5#2`.
"""

import re
from calendar import monthrange
from collections.abc import Sequence
from functools import lru_cache
from typing import Final

import msgspec
from croniter import croniter

MAX_BYTES: Final = 128
_LEAP_YEAR: Final = 2024
_EVERY_VALUE: Final = re.compile(r"[*?](/0*1)?")
_RANGE: Final = re.compile(
    r"(?:[*?]|(?P<first>[0-9]+|[A-Z]+)(?:-(?P<last>[0-9]+|[A-Z]+))?)(?:/(?P<step>[0-9]+))?"
)
_NTH_WEEKDAY: Final = re.compile(r"([0-9]|[A-Z]{3})(?:#[0-9]+|L)|L([0-9]|[A-Z]{3})")
_WILD_HOUR: Final = re.compile(r"[*?]|0+/")
_NO_W: Final = "W (nearest weekday) is not supported"
_AWS_ADVICE: Final = (
    "This looks like an AWS expression, which ends with a year, but six fields start with seconds here. "
    "Remove the last field, and write weekdays as names because AWS numbers them differently."
)
_QUARTZ_ADVICE: Final = (
    "This looks like a Quartz expression, in which Sunday is 1, but Sunday is 0 here. "
    "Write weekdays as names, such as MON-FRI or FRIL."
)
_NUMERIC_WEEKDAY: Final = re.compile(r"(?:^|[,L-])[0-9]")


class Invalid(ValueError):
    """An invalid schedule. `field` is the name of the offending field within the schedule."""

    def __init__(self, field: str, message: str, reason: str = "SCHEDULE_INVALID") -> None:
        super().__init__(message)
        self.field = field
        self.reason = reason


class Fields(msgspec.Struct, frozen=True):
    """The values that an expression matches. Every tuple is sorted.

    If both the day of the month and the weekday are restricted, a date needs to match only one of
    them.

    Attributes:
        last_day: Whether the last day of the month matches, in addition to `days`.
        weekdays: Matching weekdays, where 0 is Sunday.
        nth: Maps a weekday to its matching occurrences in a month, where -1 is the last.
        day_given: Whether the day of the month is restricted, meaning that it is not `*`, `?` or
            `*/1`.
        weekday_given: Whether the weekday is restricted.
        wild: Whether the hour starts with `*`, `?` or `0/`. Such an expression fires in both passes
            of an hour that daylight saving time repeats, and does not make up for an hour that it
            skips (rule 6.4).
    """

    seconds: tuple[int, ...]
    minutes: tuple[int, ...]
    hours: tuple[int, ...]
    days: tuple[int, ...]
    last_day: bool
    months: tuple[int, ...]
    weekdays: tuple[int, ...]
    nth: dict[int, tuple[int, ...]]
    day_given: bool
    weekday_given: bool
    wild: bool

    @property
    def matches_any_date(self) -> bool:
        """Whether a matching date exists. Any weekday occurs eventually, even a fifth one in
        February.
        """
        return self.weekday_given or any(self.days_of(_LEAP_YEAR, month) for month in self.months)

    def days_of(self, year: int, month: int) -> Sequence[int]:
        """Return the matching days of a month in ascending order."""
        if month not in self.months:
            return ()
        return self.days_in(*monthrange(year, month))

    def days_in(self, first_weekday: int, length: int) -> Sequence[int]:
        """Like `days_of`, for a matching month of this length and first weekday (0 is Monday)."""
        all_days = range(1, length + 1)
        if not self.day_given and not self.weekday_given:
            return all_days
        matching: set[int] = set()
        if self.day_given:
            matching.update(self.days)
            if self.last_day:
                matching.add(length)
        if self.weekday_given:
            for weekday in {*self.weekdays, *self.nth}:
                # monthrange numbers weekdays from Monday, and cron numbers them from Sunday.
                days = range((weekday - first_weekday - 1) % 7 + 1, length + 1, 7)
                if weekday in self.weekdays:
                    matching.update(days)
                else:
                    matching.update(
                        days[n - 1 if n > 0 else n] for n in self.nth[weekday] if n <= len(days)
                    )
        return sorted(matching.intersection(all_days))


class _Field(msgspec.Struct, frozen=True):
    """The bounds of one cron field. `names` holds the names of `low` and `high`, if it has any."""

    label: str
    low: int
    high: int
    names: tuple[str, ...] = ()

    @property
    def size(self) -> int:
        return self.high - self.low + 1

    def invalid(self, item: str, problem: str) -> Invalid:
        return Invalid("cron", f"{self.label} {item!r} {problem}{_unsupported_syntax_hint(item)}")


_SECOND: Final = _Field("second", 0, 59)
_MINUTE: Final = _Field("minute", 0, 59)
_HOUR: Final = _Field("hour", 0, 23)
_DAY: Final = _Field("day of month", 1, 31)
_MONTH: Final = _Field("month", 1, 12, ("JAN", "DEC"))
_WEEKDAY: Final = _Field("weekday", 0, 6, ("SUN", "SAT"))
_FIELDS: Final = (_SECOND, _MINUTE, _HOUR, _DAY, _MONTH, _WEEKDAY)
_SEPARATE_HOURS: Final = re.compile(r"\d+|\*/([2-9]|[1-9]\d)")
"""Matches a single hour, or a step that leaves hours out."""


def normalize(text: str) -> str:
    """Strip an expression and convert it to upper case. Raise Invalid if too long or not ASCII."""
    if len(text) > MAX_BYTES:
        raise Invalid("cron", f"the expression must be at most {MAX_BYTES} bytes")
    if not text.isascii():
        # int() accepts non-ASCII digits, and upper() turns some non-ASCII letters into ASCII ones.
        raise Invalid("cron", f"{text!r} must contain only ASCII characters")
    return text.strip().upper()


@lru_cache(maxsize=64)  # The checks and the preview of one scheduler each parse it.
def parse(text: str) -> Fields:
    """Parse a five-field or six-field expression, or a macro such as `@daily`. Raise Invalid if it
    is malformed.
    """
    seconds, minutes, hours, days, months, weekdays = _split(text)
    try:
        return Fields(
            seconds=_expand(seconds, _SECOND),
            minutes=_expand(minutes, _MINUTE),
            hours=_expand(hours, _HOUR),
            days=_expand([item for item in days if item != "L"], _DAY),
            last_day="L" in days,
            months=_expand(months, _MONTH),
            weekdays=_expand(
                [item for item in weekdays if not _NTH_WEEKDAY.fullmatch(item)], _WEEKDAY
            ),
            nth=_nth_weekdays(weekdays),
            day_given=not any(map(_EVERY_VALUE.fullmatch, days)),
            weekday_given=not any(map(_EVERY_VALUE.fullmatch, weekdays)),
            wild=_WILD_HOUR.match(hours[0]) is not None,
        )
    except Invalid as error:
        if _is_aws_style(text):
            raise Invalid("cron", f"{error}. {_AWS_ADVICE}") from None
        raise


def mistakes(text: str) -> list[str]:
    """Describe the parts of a valid expression that fire at other times than they appear to."""
    messages = []
    if _is_aws_style(text):
        messages.append(_AWS_ADVICE)
    elif _has_quartz_weekday(text):
        messages.append(_QUARTZ_ADVICE)
    messages += [
        f"The step in {item!r} is larger than the {field.label} field, so it matches only {field.label} "
        f"{_expand([item], field)[0]}.{_interval_advice(text, field)}"
        for field, items in zip(_FIELDS, _split(text), strict=True)
        for item in items
        if int(item.partition("/")[2] or 1) > field.size
    ]
    return messages


def warnings(text: str) -> list[str]:
    """Return warnings about parts of a valid expression that are probably mistakes."""
    messages = mistakes(text)
    _, minutes, hours, days, _, weekdays = _split(text)
    messages += _uneven_step_warnings(text, _MINUTE, smallest=31)
    messages += _uneven_step_warnings(text, _HOUR, smallest=13)
    messages += _uneven_step_warnings(text, _DAY, smallest=7)
    if minutes == ["*"] and _SEPARATE_HOURS.fullmatch(",".join(hours)):
        messages.append(
            "The minute '*' runs 60 times in each of these hours. "
            "Write 0 for one run, or 0-59 if that is intended."
        )
    if _is_one_week(days) and not any(map(_EVERY_VALUE.fullmatch, weekdays)):
        messages.append(
            f"This runs on each of the days {days[0]}, and also on every matching weekday. "
            "For one such weekday per month, write * for the day, and a weekday such as SUN#1. "
            "If both are intended, list the days with commas."
        )
    return messages


def _uneven_step_warnings(text: str, field: _Field, *, smallest: int) -> list[str]:
    """Warn of a long step such as `*/45`, which looks like an interval but starts over early."""
    items = _split(text)[_FIELDS.index(field)]
    start, _, step = items[0].partition("/")
    if len(items) > 1 or start != "*" or not smallest <= int(step or 1) < field.size:
        return []
    values = ",".join(map(str, _expand(items, field)))
    advice = _interval_advice(text, field)
    if field is _DAY and int(step) in (14, 21, 28):
        advice = every_weeks_advice(int(step) // 7)
    message = (
        f"The step in {items[0]!r} starts over at the end of the {field.label} field, so the runs are not "
        f"evenly spaced. If that is intended, write {values}.{advice}"
    )
    return [message]


def every_weeks_advice(weeks: int) -> str:
    """Return a sentence to append to a warning about a schedule that is meant to skip weeks."""
    return (
        f" For one run every {weeks} weeks, write a weekly expression such as '0 9 * * FRI', "
        f"and set everyWeeks to {weeks} and startTime to the first run."
    )


def _interval_advice(text: str, field: _Field) -> str:
    """Recommend `@every` only if it loses no other field, such as a weekday or a time of day."""
    if field not in (_SECOND, _MINUTE, _HOUR):
        return ""
    fields = [",".join(items) for items in _split(text)]
    position = _FIELDS.index(field)
    starts_at_zero = all(smaller.strip("0") == "" for smaller in fields[:position])
    is_unrestricted = all(map(_EVERY_VALUE.fullmatch, fields[position + 1 :]))
    if starts_at_zero and is_unrestricted:
        return " For a fixed interval that is aligned to UTC, use @every, as in '@every 1h30m'."
    return ""


def _is_one_week(days: list[str]) -> bool:
    """Return whether the days of the month are one range of seven days."""
    match = re.fullmatch(r"(\d+)-(\d+)", ",".join(days))
    return match is not None and int(match[2]) - int(match[1]) == 6


def _is_aws_style(text: str) -> bool:
    """Return whether the text looks like an AWS cron expression.

    AWS requires `?` in the third field (day of the month) or the fifth (weekday). In AnvilMQ's
    six-field syntax, those are the hour and the month, where `?` is unusual. A `?` there therefore
    suggests that the expression was written for AWS.
    """
    fields = text.split()
    return len(fields) == 6 and "?" in (fields[2], fields[4])


def _has_quartz_weekday(text: str) -> bool:
    """Return whether the text has Quartz's six fields and its `?`, and a weekday as a number."""
    fields = text.upper().split()
    return len(fields) == 6 and "?" in fields and _NUMERIC_WEEKDAY.search(fields[5]) is not None


def _split(text: str) -> list[list[str]]:
    """Return the comma-separated items of all six fields, starting with seconds."""
    expression = normalize(text)
    if expression.startswith(("TZ=", "CRON_TZ=")):
        raise Invalid("cron", f"{text!r} must not include a time zone; set time_zone instead")
    fields = _expand_macro(text.strip()) if expression.startswith("@") else expression.split()
    if len(fields) not in (5, 6):
        hint = (
            "; a year field is not supported, so set start_at_ms to its start, and set end_at_ms to its end"
            if len(fields) == 7
            else ""
        )
        raise Invalid(
            "cron",
            f"{text!r} must have 5 fields (minute hour day month weekday) or 6 with seconds first, "
            f"got {len(fields)}{hint}",
        )
    return [field.split(",") for field in (fields if len(fields) == 6 else ["0", *fields])]


def _expand_macro(macro: str) -> list[str]:
    if macro.lower() == "@reboot":
        raise Invalid(
            "cron", "@reboot is not supported; add a job when your application starts instead"
        )
    try:
        return [str(values[0]) for values in croniter.expand(macro)[0]]
    except ValueError:
        supported = "@yearly, @annually, @monthly, @weekly, @daily, @midnight, @hourly, @every DURATION or @manual"
        raise Invalid("cron", f"unknown macro {macro!r}; use {supported}") from None


def _expand(items: list[str], field: _Field) -> tuple[int, ...]:
    values = {value for item in items for value in _range(item, field)}
    return tuple(sorted({value % 7 for value in values} if field is _WEEKDAY else values))


def _range(item: str, field: _Field) -> range:
    match = _RANGE.fullmatch(item)
    if match is None:
        raise field.invalid(item, "is not a number, a range such as 1-5, or a step such as */5")
    step = int(match["step"] or 1)
    if step == 0:
        raise field.invalid(item, "must have a step of at least 1")
    if match["first"] is None:
        return range(field.low, field.high + 1, step)
    first = last = _value(match["first"], item, field)
    if match["last"]:
        last = _value(match["last"], item, field)
    elif match["step"]:
        last = max(field.high, first)
    if field is _WEEKDAY and last == 0 < first:
        last = 7  # Sunday is both 0 and 7, so SAT-SUN means 6-7.
    if last < first:
        raise field.invalid(
            item, f"is a descending range; use {_ascending_equivalent(match, first, last, field)}"
        )
    return range(first, last + 1, step)


def _ascending_equivalent(match: re.Match[str], first: int, last: int, field: _Field) -> str:
    """Rewrite a range that wraps around, such as `22-2`, as a valid list, such as `22-23,0-2`."""
    if match["step"]:
        values = range(first, last + field.size + 1, int(match["step"]))
        return ",".join(str((value - field.low) % field.size + field.low) for value in values)
    low, high = field.names if match["first"].isalpha() else (str(field.low), str(field.high))
    head = match["first"] if first >= field.high else f"{match['first']}-{high}"
    tail = match["last"] if last == field.low else f"{low}-{match['last']}"
    return f"{head},{tail}"


def _nth_weekdays(items: list[str]) -> dict[int, tuple[int, ...]]:
    occurrences: dict[int, set[int]] = {}
    for item in items:
        if match := _NTH_WEEKDAY.fullmatch(item):
            weekday = _value(match[1] or match[2], item, _WEEKDAY) % 7
            try:
                nth = croniter.expand(f"* * * * {item}")[1][weekday] if "#" in item else {-1}
            except ValueError:
                raise _WEEKDAY.invalid(item, "must have 1 to 5 after the #") from None
            occurrences.setdefault(weekday, set()).update(map(int, nth))
    return {weekday: tuple(sorted(nth)) for weekday, nth in sorted(occurrences.items())}


def _value(word: str, item: str, field: _Field) -> int:
    value = int(word) if word.isdigit() else _resolve_name(word, field)
    high = 7 if field is _WEEKDAY else field.high
    if value is None or not field.low <= value <= high:
        names = f" or {' to '.join(field.names)}" if field.names else ""
        raise field.invalid(item, f"must be {field.low} to {high}{names}")
    return value


@lru_cache(maxsize=64)
def _resolve_name(name: str, field: _Field) -> int | None:
    # The length check excludes croniter's extensions, such as R for a random value.
    if not field.names or len(name) != 3:
        return None
    expression = f"* * * {name} *" if field is _MONTH else f"* * * * {name}"
    try:
        *_, months, weekdays = croniter.expand(expression)[0]
    except ValueError:
        return None
    return int(months[0] if field is _MONTH else weekdays[0])


def _unsupported_syntax_hint(item: str) -> str:
    if item.startswith(("R", "H")):
        return "; H and R are not supported, so use jitter_ms to spread out schedulers"
    if item == "LW":
        return f"; {_NO_W}. For the last business day, write L and set business_day to -1"
    if item.endswith("W") and item[:-1].isdigit():
        return (
            f"; {_NO_W}. Write {item[:-1]}, and set business_day to 1 for the next business day, "
            "or to -1 for the previous one"
        )
    if item.endswith("W"):
        return f"; {_NO_W}"
    if item.startswith("L"):
        return "; use L alone for the last day of the month, or a weekday such as 5L for the last Friday"
    return ""
