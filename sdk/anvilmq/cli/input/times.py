"""Durations and instants as they are typed. How they are shown: `anvilmq._times`."""

from __future__ import annotations

from datetime import datetime

from anvilmq import durations
from anvilmq.cli.exits import UsageProblem


def duration_ms(flag: str, text: str) -> int:
    """Milliseconds of a duration such as 1h30m. UsageProblem names the flag."""
    try:
        return durations.parse_ms(text)
    except ValueError as problem:
        raise UsageProblem(flag, str(problem)) from problem


def instant_ms(flag: str, text: str) -> int:
    """Unix milliseconds of an ISO 8601 time with its offset. UsageProblem names the flag."""
    try:
        moment = datetime.fromisoformat(text)
    except ValueError as problem:
        raise UsageProblem(flag, f"{text!r} is no time; write it as 2030-01-31T09:30:00Z") from problem
    if moment.tzinfo is None:
        raise UsageProblem(flag, f"{text!r} leaves the time zone open; add Z for UTC, or an offset such as +01:00")
    return round(moment.timestamp() * 1_000)
