"""Durations, given as a string such as "1h30m" or as a timedelta.

Numbers are rejected because they have no unit.
"""

from datetime import timedelta

from anvilmq_common.durations import LONGEST_MS, parse_text_ms

Duration = str | timedelta


def parse_ms(duration: Duration) -> int:
    """Convert a duration to milliseconds.

    Args:
        duration: A timedelta, or a string such as "250ms", "1.5s" or "1h 30m". The units are ms, s,
            m, h, d and w. "0" needs no unit.

    Returns:
        The duration, rounded to the nearest millisecond.

    Raises:
        TypeError: The value is neither a string nor a timedelta.
        ValueError: The duration is malformed, negative, or at least 2^53 milliseconds.
    """
    if isinstance(duration, timedelta):
        ms = round(duration / timedelta(milliseconds=1))
    elif isinstance(duration, str):
        ms = round(parse_text_ms(duration))
    else:
        raise TypeError(
            f'a duration must be a string with a unit, such as "30s", or a timedelta, got {duration!r}'
        )
    if not 0 <= ms <= LONGEST_MS:
        raise ValueError(f"a duration must be at least 0 and less than 2^53 ms, got {duration!r}")
    return ms


def parse_s(duration: Duration) -> float:
    """Convert a duration to seconds. See `parse_ms` for the accepted values."""
    return parse_ms(duration) / 1_000
