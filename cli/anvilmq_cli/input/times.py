"""Parses durations and timestamps in option values."""

from contextlib import suppress
from datetime import UTC, date, datetime, timedelta
from typing import Final, NamedTuple

from anvilmq import durations
from anvilmq_cli.exits import UsageError

_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_DAYS_AHEAD: Final = {"yesterday": -1, "today": 0, "tomorrow": 1}
_MAX_AGE_MS: Final = 1_000 * 365 * 86_400_000
"""Keeps an age within the range of `datetime`. Nothing is stored for that long."""
_EXAMPLES: Final = "2030-01-31T09:30:00Z, 2030-01-31, now, yesterday, -3d or +2h"


def duration_ms(flag: str, text: str) -> int:
    """Parse a duration such as 1h30m into milliseconds. Raises UsageError if it is invalid."""
    try:
        return durations.parse_ms(text)
    except ValueError as error:
        raise UsageError(flag, str(error)) from error


class Moment(NamedTuple):
    """The value of a time option, which may still depend on a time zone.

    Attributes:
        value: A date, or a time with or without a UTC offset.
        days_ahead: For a word such as "yesterday", the days to add to the local date of `value`.
    """

    flag: str
    value: date
    days_ahead: int | None = None

    def in_zone(self, time_zone: str) -> date:
        """Return the date or time that the option means in a zone, which is UTC if it is empty."""
        from anvilmq.management import run_times, tick_history

        if self.days_ahead is None:
            return self.value
        now_ms = run_times.to_ms(self.flag, self.value, time_zone)
        today = tick_history.local_time(now_ms, time_zone).date()
        return today + timedelta(days=self.days_ahead)

    def to_ms(self, time_zone: str) -> int:
        """Return Unix milliseconds. Raises UsageError if the local time is ambiguous."""
        from anvilmq.management import run_times

        try:
            return run_times.to_ms(self.flag, self.in_zone(time_zone), time_zone)
        except run_times.InvalidOption as error:
            raise UsageError(self.flag, error.problem) from error


def parse(flag: str, text: str, now_ms: int, *, looks_ahead: bool = False) -> Moment:
    """Parse any spelling of a time. Raises UsageError if it is invalid.

    Args:
        looks_ahead: Whether the option is normally in the future. A duration then needs a sign,
            because it means an age everywhere else.
    """
    now = _EPOCH + timedelta(milliseconds=now_ms)
    word = text.lower()
    if word == "now":
        return Moment(flag, now)
    if word in _DAYS_AHEAD:
        return Moment(flag, now, _DAYS_AHEAD[word])
    with suppress(ValueError):
        return Moment(flag, date.fromisoformat(text))
    with suppress(ValueError):
        return Moment(flag, datetime.fromisoformat(text))
    has_sign = text.startswith(("+", "-"))
    try:
        distance_ms = durations.parse_ms(text[1:] if has_sign else text)
        if text.startswith("+"):
            return Moment(flag, now + timedelta(milliseconds=distance_ms))
    except (ValueError, OverflowError) as error:
        raise UsageError(flag, f"expected a time such as {_EXAMPLES}, got {text!r}") from error
    if looks_ahead and not has_sign:
        raise UsageError(
            flag, f"{text!r} is ambiguous; use +{text} for the future or -{text} for the past"
        )
    return Moment(flag, now - timedelta(milliseconds=min(distance_ms, _MAX_AGE_MS)))


def timestamp_ms(flag: str, text: str, now_ms: int, *, looks_ahead: bool = False) -> int:
    """Parse a time into Unix milliseconds, for a command that has no time zone.

    A date starts at midnight in UTC. Raises UsageError if the time is invalid or ambiguous.
    """
    moment = parse(flag, text, now_ms, looks_ahead=looks_ahead)
    if isinstance(moment.value, datetime) and moment.value.tzinfo is None:
        raise UsageError(
            flag, f"{text!r} has no time zone; add Z for UTC or an offset such as +01:00"
        )
    return moment.to_ms("UTC")


def bound_ms(flag: str, text: str, now_ms: int) -> int:
    """Parse one end of a filter's period. The result is never 0, which would mean no limit."""
    return max(1, timestamp_ms(flag, text, now_ms))


def age_ms(flag: str, text: str, now_ms: int) -> int:
    """Parse a time into its age. Raises UsageError if it is invalid or in the future."""
    at_ms = timestamp_ms(flag, text, now_ms)
    if at_ms > now_ms:
        raise UsageError(flag, f"must be in the past, got {text!r}")
    return now_ms - at_ms
