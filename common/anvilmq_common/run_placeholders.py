"""Formats the values of `$(run.id)`, `$(run.time)` and `$(run.date)`."""

from datetime import UTC, datetime, timedelta, tzinfo
from typing import Final

_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)


def format_time(at_ms: int) -> str:
    """Return `$(run.time)`, which is in UTC, such as 2030-01-31T09:30:00.000Z."""
    moment = _EPOCH + timedelta(milliseconds=at_ms)
    return moment.isoformat(timespec="milliseconds").replace("+00:00", "Z")


def format_date(at_ms: int, zone: tzinfo) -> str:
    """Return `$(run.date)`, which is the date in the run's time zone, such as 2030-01-31."""
    moment = _EPOCH + timedelta(milliseconds=at_ms)
    return moment.astimezone(zone).date().isoformat()


def by_name(run_id: str, at_ms: int, date: str) -> dict[str, str]:
    """Return the value of each placeholder, by names such as `run.date`."""
    return {"run.id": run_id, "run.time": format_time(at_ms), "run.date": date}
