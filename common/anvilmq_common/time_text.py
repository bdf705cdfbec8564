"""Formats timestamps (Unix milliseconds) and durations for display."""

from datetime import UTC, datetime
from typing import Final

_STEPS: Final = ((86_400, "d"), (3_600, "h"), (60, "m"), (1, "s"))


def iso(at_ms: int) -> str:
    """Format a timestamp as ISO 8601 in UTC. Return an empty string for 0, which means unset."""
    if not at_ms:
        return ""
    seconds, ms = divmod(at_ms, 1_000)
    return f"{datetime.fromtimestamp(seconds, UTC):%Y-%m-%dT%H:%M:%S}.{ms:03d}Z"


def short(ms: int) -> str:
    """Format a duration in its two largest units, such as 2d3h, 4m10s or 850ms."""
    if ms < 1_000:
        return f"{max(ms, 0)}ms"
    left = ms // 1_000
    parts: list[str] = []
    for size, unit in _STEPS:
        count, left = divmod(left, size)
        if count or parts:
            parts.append(f"{count}{unit}")
        if len(parts) == 2:
            break
    return "".join(part for part in parts if not part.startswith("0"))


def exact(ms: int) -> str:
    """Format a duration without rounding, such as 1m30s or 1s500ms."""
    parts: list[str] = []
    for size, unit in ((86_400_000, "d"), (3_600_000, "h"), (60_000, "m"), (1_000, "s"), (1, "ms")):
        count, ms = divmod(ms, size)
        if count:
            parts.append(f"{count}{unit}")
    return "".join(parts) or "0"


def age(at_ms: int, now: int) -> str:
    """Format the time elapsed since a timestamp, or return an empty string if it is unset."""
    return short(now - at_ms) if at_ms else ""


def relative(at_ms: int, now: int) -> str:
    """Format a timestamp with its offset from now, such as "2030-01-31T09:30:00.000Z (in
    4m10s)".
    """
    if not at_ms:
        return ""
    return f"{iso(at_ms)} ({'in ' + short(at_ms - now) if at_ms > now else short(now - at_ms) + ' ago'})"
