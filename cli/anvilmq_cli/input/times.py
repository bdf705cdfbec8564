"""Parses durations and timestamps in option values."""

from __future__ import annotations

from datetime import date, datetime

from anvilmq import durations
from anvilmq_cli.exits import UsageError


def duration_ms(flag: str, text: str) -> int:
    """Parse a duration such as 1h30m into milliseconds. Raises UsageError if it is invalid."""
    try:
        return durations.parse_ms(text)
    except ValueError as error:
        raise UsageError(flag, str(error)) from error


def date_or_time(flag: str, text: str) -> date:
    """Parse an ISO 8601 date, or a time with or without a UTC offset. Raises UsageError if it is
    invalid.
    """
    try:
        return (
            datetime.fromisoformat(text)
            if len(text) > len("YYYY-MM-DD")
            else date.fromisoformat(text)
        )
    except ValueError as error:
        raise UsageError(
            flag,
            f"expected a date such as 2026-03-01 or a time such as 2026-03-01T09:30, got {text!r}",
        ) from error


def timestamp_ms(flag: str, text: str) -> int:
    """Parse an ISO 8601 timestamp with a UTC offset into Unix milliseconds. Raises UsageError if it
    is invalid.
    """
    try:
        moment = datetime.fromisoformat(text)
    except ValueError as error:
        raise UsageError(
            flag, f"expected a time such as 2030-01-31T09:30:00Z, got {text!r}"
        ) from error
    if moment.tzinfo is None:
        raise UsageError(
            flag, f"{text!r} has no time zone; add Z for UTC or an offset such as +01:00"
        )
    return round(moment.timestamp() * 1_000)
