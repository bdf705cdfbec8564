"""Duration parsing."""

from datetime import timedelta
from typing import Any

import pytest

from anvilmq import durations


@pytest.mark.parametrize(
    ("written", "ms"),
    [
        ("250ms", 250),
        ("1.5s", 1_500),
        ("30m", 1_800_000),
        ("1h30m", 5_400_000),
        ("1h 30m", 5_400_000),
        ("2d", 172_800_000),
        ("1w", 604_800_000),
        ("0", 0),
        ("0s", 0),
        ("0.4ms", 0),
        (timedelta(minutes=2), 120_000),
        (timedelta(microseconds=1_600), 2),
    ],
)
def test_duration_is_rounded_to_milliseconds(written: durations.Duration, ms: int) -> None:
    assert durations.parse_ms(written) == ms


@pytest.mark.parametrize("number", [5, 5.0, True, None])
def test_a_bare_number_is_a_type_error(number: Any) -> None:
    with pytest.raises(TypeError, match="a string with a unit"):
        durations.parse_ms(number)


@pytest.mark.parametrize(
    "text",
    [
        "",
        "5",
        "five",
        "5x",
        "-5s",
        "s",
        "1h-30m",
        "5 s x",
        "1 30m",
        "1. 5s",
        "٥s",
        "300000000000d",
        "9" * 400 + "s",
    ],
)
def test_malformed_duration_is_rejected(text: str) -> None:
    with pytest.raises(ValueError, match="a duration"):
        durations.parse_ms(text)


@pytest.mark.parametrize("negative", [timedelta(seconds=-1), "-5s", "-1h 30m"])
def test_negative_duration_is_rejected(negative: durations.Duration) -> None:
    with pytest.raises(ValueError, match="at least 0"):
        durations.parse_ms(negative)
