"""Parses durations such as "1h30m", for the SDK and for the settings of each program."""

import re
from typing import Final

_UNITS_MS: Final = {
    "ms": 1,
    "s": 1_000,
    "m": 60_000,
    "h": 3_600_000,
    "d": 86_400_000,
    "w": 604_800_000,
}
_PART: Final = r"(\d+(?:\.\d+)?)(ms|[smhdw])"
LONGEST_MS: Final = 2**53 - 1


def parse_text_ms(text: str) -> float:
    """Convert text to milliseconds. The caller rejects a negative or oversized result.

    Raises:
        ValueError: The text is malformed.
    """
    compact = text.replace(" ", "")
    if compact == "0":
        return 0
    sign = -1 if compact.startswith("-") else 1
    compact = compact.removeprefix("-")
    # Without its space, "1 30m" would read as 130 minutes.
    if not re.fullmatch(f"(?:{_PART})+", compact, re.ASCII) or re.search(r"[\d.] +[\d.]", text):
        raise ValueError(
            f'a duration must have a unit (ms, s, m, h, d, w), such as "1h30m", got {text!r}'
        )
    total_ms = sum(float(number) * _UNITS_MS[unit] for number, unit in re.findall(_PART, compact))
    # A huge number becomes infinity, which `round` refuses. Cap it just above the limit, so that
    # the caller rejects it.
    return sign * min(total_ms, LONGEST_MS + 1)
