"""Invalid schedules are rejected with the offending field and a remedy."""

import pytest

from anvilmq_broker.domain.schedules import localtime, schedule
from tests.support.rules import rule

REJECTED = {
    # Ranges that wrap around.
    "0 22-2 * * *": "hour '22-2' is a descending range; use 22-23,0-2",
    "0 23-0 * * *": "use 23,0",
    "0 22-2/3 * * *": "use 22,1",
    "50-10 * * * *": "minute '50-10' is a descending range; use 50-59,0-10",
    "0 0 28-3 * *": "day of month '28-3' is a descending range; use 28-31,1-3",
    "0 0 * 11-2 *": "month '11-2' is a descending range; use 11-12,1-2",
    "0 0 * NOV-FEB *": "use NOV-DEC,JAN-FEB",
    "0 0 * nov-feb/2 *": "use 11,1",
    "0 0 * * FRI-MON": "weekday 'FRI-MON' is a descending range; use FRI-SAT,SUN-MON",
    "0 0 * * 5-1": "use 5-6,0-1",
    "0 0 * * 7-1": "use 7,0-1",
    # Syntax from other cron implementations, and malformed macros.
    "0 0 15W * *": "W (nearest weekday) is not supported",
    "0 0 LW * *": "W (nearest weekday) is not supported",
    "0 0 W * *": "W (nearest weekday) is not supported",
    "0 0 L-3 * *": "use L alone for the last day of the month",
    "0 0 * * L": "5L for the last Friday",
    "L * * * *": "use L alone for the last day of the month",
    "R R * * *": "minute 'R' must be 0 to 59; H and R are not supported, so use jitter_ms",
    "H H * * *": "H and R are not supported, so use jitter_ms",
    "H(0-29)/10 * * * *": "H and R are not supported",
    "H/15 * * * *": "H and R are not supported",
    "R(0-9) * * * *": "H and R are not supported",
    "0 0 12 1 1 ? 2027": "got 7; a year field is not supported",
    "@every": "needs a duration",
    "@every 5": "needs a duration in units of h, m, s or ms",
    "@every 1d": "needs a duration in units of h, m, s or ms",
    "@every -1h": "needs a duration in units of h, m, s or ms",
    "@every 1h 30m": "needs a duration in units of h, m, s or ms",
    "@every 1..5h": "needs a duration in units of h, m, s or ms",
    "@every 0s": "whole number of milliseconds from 100ms to 100 years",
    "@every 99ms": "whole number of milliseconds from 100ms to 100 years",
    "@every 100.5ms": "whole number of milliseconds from 100ms to 100 years",
    "@every 9999999h": "whole number of milliseconds from 100ms to 100 years",
    "0 12 ? * MON-FRI *": "looks like an AWS expression",
    "0 12 * * ? 2027": "looks like an AWS expression",
    "@manual 5": "unknown macro",
    "@reboot": "add a job when your application starts",
    "@fortnightly": "use @yearly, @annually",
    "@daily 5": "use @yearly, @annually",
    "@": "use @yearly, @annually",
    "TZ=Europe/Berlin 0 2 * * *": "set time_zone instead",
    "CRON_TZ=UTC 0 2 * * *": "set time_zone instead",
    "tz=UTC @daily": "set time_zone instead",
    # Values out of range.
    "60 * * * *": "minute '60' must be 0 to 59",
    "0 24 * * *": "hour '24' must be 0 to 23",
    "0 0 0 * *": "day of month '0' must be 1 to 31",
    "0 0 32 * *": "day of month '32' must be 1 to 31",
    "0 0 * 0 *": "month '0' must be 1 to 12 or JAN to DEC",
    "0 0 * 13 *": "month '13' must be 1 to 12",
    "0 0 * * 8": "weekday '8' must be 0 to 7 or SUN to SAT",
    "60 0 0 * * *": "second '60' must be 0 to 59",
    "10-60 * * * *": "minute '10-60' must be 0 to 59",
    "99999999999999999999999999 * * * *": "minute '99999999999999999999999999' must be 0 to 59",
    "0-99999999999999999999 * * * *": "must be 0 to 59",
    "*/0 * * * *": "minute '*/0' must have a step of at least 1",
    "5/0 * * * *": "must have a step of at least 1",
    "0 0 * * 5#0": "must have 1 to 5 after the #",
    "0 0 * * 5#6": "must have 1 to 5 after the #",
    "0 0 * * 8#1": "weekday '8#1' must be 0 to 7",
    "0 0 * * 8L": "weekday '8L' must be 0 to 7",
    "0 0 * * XYZ#1": "weekday 'XYZ#1' must be 0 to 7 or SUN",
    # Misspellings.
    "0 0 * JANUARY *": "month 'JANUARY' must be 1 to 12 or JAN",
    "0 0 * * MONDAY": "weekday 'MONDAY' must be 0 to 7 or SUN",
    "MON * * * *": "minute 'MON' must be 0 to 59",
    "0 0 * MON *": "month 'MON' must be 1 to 12 or JAN",
    "-1 * * * *": "minute '-1' is not a number",
    "1,,2 * * * *": "minute '' is not a number",
    "1, * * * *": "minute '' is not a number",
    "1- * * * *": "minute '1-' is not a number",
    "1-2-3 * * * *": "minute '1-2-3' is not a number",
    "*/ * * * *": "minute '*/' is not a number",
    "*/5/2 * * * *": "minute '*/5/2' is not a number",
    "*/-5 * * * *": "minute '*/-5' is not a number",
    "*5 * * * *": "minute '*5' is not a number",
    "*-5 * * * *": "minute '*-5' is not a number",
    "** * * * *": "minute '**' is not a number",
    "1.5 * * * *": "minute '1.5' is not a number",
    "+5 * * * *": "minute '+5' is not a number",
    "0x10 * * * *": "minute '0X10' is not a number",
    "1_0 * * * *": "minute '1_0' is not a number",
    "~ * * * *": "minute '~' is not a number",
    "%s * * * *": "minute '%S' is not a number",
    "0 0 1#2 * *": "day of month '1#2' is not a number",
    "0 0 * * 1-5#2": "weekday '1-5#2' is not a number",
    "0 0 * * 5L-1": "weekday '5L-1' is not a number",
    # Wrong numbers of fields.
    "": "or 6 with seconds first, got 0",
    "   ": "or 6 with seconds first, got 0",
    "*": "or 6 with seconds first, got 1",
    "* * * *": "or 6 with seconds first, got 4",
    "* * * * * * * *": "or 6 with seconds first, got 8",
    # Lookalike characters and oversized input.
    "\u0663 * * * *": "must contain only ASCII",
    "\uff15 * * * *": "must contain only ASCII",
    "\u00b2 * * * *": "must contain only ASCII",
    "0 0 * * \u017fUN": "must contain only ASCII",
    "0\u00a00 * * *": "must contain only ASCII",
    "* * * * *\ud800": "must contain only ASCII",
    "0 0 * *\x00 *": "is not a number",
    "* " * 64 + "*": "must be at most 128 bytes",
    "9" * 100_000: "must be at most 128 bytes",
}


@rule("6.1")
@pytest.mark.parametrize("text", REJECTED, ids=lambda text: repr(text[:24]))
def test_invalid_expression_is_rejected_with_a_remedy(text: str) -> None:
    with pytest.raises(schedule.Invalid) as raised:
        schedule.parse_cron(text)
    assert (raised.value.field, raised.value.reason) == ("cron", "SCHEDULE_INVALID")
    assert REJECTED[text] in str(raised.value)
    assert len(str(raised.value)) < 500


@rule("6.1")
@pytest.mark.parametrize(
    "text", [text for text in REJECTED if "descending" in REJECTED[text] or "0-2" in REJECTED[text]]
)
def test_suggested_replacement_for_a_descending_range_is_valid(text: str) -> None:
    with pytest.raises(schedule.Invalid) as raised:
        schedule.parse_cron(text)
    wrong = next(field for field in text.split() if "-" in field)
    remedy = str(raised.value).rpartition("use ")[2]
    assert schedule.parse_cron(text.replace(wrong, remedy)).next_after(0) is not None


@rule("6.1")
def test_expression_is_limited_to_128_bytes() -> None:
    text = "0," * 59 + "0 0 1 1 1"
    assert schedule.parse_cron(text + " " * (128 - len(text))).fields.minutes == (0,)
    with pytest.raises(schedule.Invalid, match="at most 128 bytes"):
        schedule.parse_cron(text + " " * (129 - len(text)))


@rule("6.1")
@pytest.mark.parametrize(
    ("name", "nearest"),
    [
        ("Europe/Berlln", "Europe/Berlin"),
        ("europe/berlin", "Europe/Berlin"),
        ("EUROPE/BERLIN", "Europe/Berlin"),
        ("Berlin", "Europe/Berlin"),
        ("new york", "America/New_York"),
        ("America/New York", "America/New_York"),
        ("US/New_York", "America/New_York"),
        ("Asia/Calcuta", "Asia/Calcutta"),
        ("utc", "UTC"),
    ],
)
def test_unknown_zone_suggests_a_similar_name(name: str, nearest: str) -> None:
    with pytest.raises(schedule.Invalid) as raised:
        schedule.parse_cron("0 2 * * *", name)
    assert (raised.value.field, raised.value.reason) == ("time_zone", "TIME_ZONE_UNKNOWN")
    assert str(raised.value) == f"unknown time zone {name!r}; did you mean {nearest}?"


@rule("6.1")
@pytest.mark.parametrize(
    "name", ["CEST", "cest", "WEST", "GMT+10", "GMT+02", "America/Boston", "Asia/Mumbai"]
)
def test_similar_name_with_a_different_offset_is_not_suggested(name: str) -> None:
    with pytest.raises(schedule.Invalid, match="use an IANA name such as Europe/Berlin"):
        schedule.parse_cron("0 2 * * *", name)


@rule("6.1")
@pytest.mark.parametrize(
    "name",
    [
        "Middle/Earth",
        "Local",
        "localtime",
        "Factory",
        "posixrules",
        "posix/UTC",
        "right/UTC",
        "../../etc/passwd",
        "/etc/localtime",
        "Europe",
        "+02:00",
        "\x00",
        "\ud800",
        "\u200bUTC",
        " ",
        "x" * 100_000,
    ],
    ids=lambda name: repr(name[:20]),
)
def test_non_zone_names_and_paths_are_rejected(name: str) -> None:
    with pytest.raises(schedule.Invalid, match="unknown time zone") as raised:
        schedule.parse_cron("0 2 * * *", name)
    assert raised.value.reason == "TIME_ZONE_UNKNOWN"
    assert len(str(raised.value)) < 200


@rule("6.1")
@pytest.mark.parametrize(
    ("every_ms", "offset_ms", "field", "remedy"),
    [
        (99, 0, "every_ms", "must be at least 100 ms, got 99"),
        (0, 0, "every_ms", "must be at least 100"),
        (-100, 0, "every_ms", "must be at least 100"),
        (100, -1, "offset_ms", "must be 0 to 99 ms (less than the interval), got -1"),
        (100, 100, "offset_ms", "must be 0 to 99 ms (less than the interval), got 100"),
    ],
)
def test_out_of_range_interval_is_rejected(
    every_ms: int, offset_ms: int, field: str, remedy: str
) -> None:
    with pytest.raises(schedule.Invalid) as raised:
        schedule.parse_every(every_ms, offset_ms)
    assert (raised.value.field, raised.value.reason) == (field, "SCHEDULE_INVALID")
    assert remedy in str(raised.value)


@rule("6.1")
def test_default_zone_is_utc() -> None:
    assert schedule.parse_cron("0 2 * * *").zone_name == "Etc/UTC"
    assert localtime.get_zone("").key == "Etc/UTC"
