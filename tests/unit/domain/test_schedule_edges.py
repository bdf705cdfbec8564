"""Schedule edge cases: long downtime, the limits of the date range, and unusual time zones."""

import subprocess
import sys
from datetime import UTC, datetime
from itertools import pairwise
from typing import Any
from zoneinfo import ZoneInfo, available_timezones

import pytest

from anvilmq_broker.domain.schedules import cron, localtime, schedule
from tests.support.rules import rule
from tests.unit.domain.schedule_oracle import ZONES
from tests.unit.domain.scheduler_builders import at

DAY_MS = 86_400_000
YEAR_9999_MS = 253_402_300_799_999


@rule("6.5")
@pytest.mark.parametrize(
    ("text", "zone_name", "expected"),
    [
        # The five years include one leap day. Berlin's skipped and repeated hours cancel out.
        ("* * * * * *", "Etc/UTC", 1826 * 86_400),
        ("* * * * * *", "Europe/Berlin", 1826 * 86_400),
        ("* * * * *", "Europe/Berlin", 1826 * 1440),
        ("0 2 * * *", "Etc/UTC", 1826),
        ("0 2 * * *", "Europe/Berlin", 1826),
        ("30 2 * * *", "Europe/Berlin", 1826),
        # Each spring, the four ticks in the skipped hour fire as one.
        ("*/15 2 * * *", "Europe/Berlin", 1826 * 4 - 5 * 3),
        ("0 9 * * MON-FRI", "America/New_York", 1305),
        ("0 0 L * *", "America/Santiago", 60),
        ("0 0 29 2 *", "Etc/UTC", 1),
    ],
)
def test_counts_ticks_in_five_years_of_downtime(text: str, zone_name: str, expected: int) -> None:
    timing = schedule.parse_cron(text, zone_name)
    zone = ZoneInfo(zone_name)
    first, last = (
        int(datetime(year, 6, 15, 12, tzinfo=zone).timestamp()) * 1000 for year in (2025, 2030)
    )
    assert timing.count(first, last) == expected


@rule("6.5")
@pytest.mark.parametrize("text", ["* * * * * *", "0 2 * * *", "*/7 * * * 1#2", "0 0 29 2 *"])
def test_counting_cost_is_proportional_to_months(
    text: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    calls = 0
    days_of = cron.Fields.days_of

    def counted(*args: Any) -> Any:
        nonlocal calls
        calls += 1
        return days_of(*args)

    monkeypatch.setattr(cron.Fields, "days_of", counted)
    timing = schedule.parse_cron(text, "Europe/Berlin")
    now = at("2030-06-15T12:00+00:00")
    timing.count(now - 5 * 365 * DAY_MS, now)
    timing.last_until(now, now - 5 * 365 * DAY_MS)
    assert calls < 5 * 12 * 4


@rule("6.5")
def test_counts_five_years_of_interval_ticks() -> None:
    timing = schedule.parse_every(100, 7)
    now = at("2030-06-15T12:00+00:00")
    assert timing.count(now - 5 * 365 * DAY_MS, now) == 5 * 365 * DAY_MS // 100


@rule("6.4")
@pytest.mark.parametrize("zone_name", [*ZONES, "Pacific/Kiritimati", "Pacific/Pago_Pago"])
@pytest.mark.parametrize("text", ["* * * * * *", "30 2 * * *", "0 0 31 12 *", "0 0 29 2 *"])
def test_cron_ends_with_the_year_9999(text: str, zone_name: str) -> None:
    timing = schedule.parse_cron(text, zone_name)
    last = timing.last_until(YEAR_9999_MS, YEAR_9999_MS - 10_000 * DAY_MS)
    assert last is not None
    assert timing.next_after(last - 1) == last
    assert timing.next_after(last) is None
    assert timing.count(last, YEAR_9999_MS) == 0
    for beyond in (YEAR_9999_MS, YEAR_9999_MS + 1, 2**53):
        assert timing.next_after(beyond) is None
        assert timing.count(beyond, beyond + DAY_MS) == 0
        assert timing.last_until(beyond + DAY_MS, beyond) is None
        assert timing.last_until(beyond, last - 1) == last


@rule("6.4")
@pytest.mark.parametrize("zone_name", [*ZONES, "Pacific/Pago_Pago"])
def test_cron_works_around_the_unix_epoch(zone_name: str) -> None:
    timing = schedule.parse_cron("* * * * *", zone_name)
    assert timing.next_after(-1) == 0
    assert timing.next_after(0) == 60_000
    assert timing.count(-1, 59_999) == 1
    assert timing.last_until(59_999, -1) == 0
    # The search also works from a time before the epoch.
    first = timing.next_after(-(2**53))
    assert first is not None
    assert first <= 0


@rule("6.4")
def test_interval_ends_with_the_year_9999() -> None:
    timing = schedule.parse_every(1_000)
    assert timing.next_after(YEAR_9999_MS - 1_000) == YEAR_9999_MS - 999
    assert timing.next_after(YEAR_9999_MS) is None
    assert timing.count(YEAR_9999_MS - 2_000, 2**53) == 2
    assert timing.last_until(2**53, 0) == YEAR_9999_MS - 999


@rule("6.4")
@pytest.mark.parametrize("after_ms", [0, 1, 499, 999, 1_000, 1_001, 59_999, 60_000])
def test_search_has_millisecond_precision(after_ms: int) -> None:
    timing = schedule.parse_cron("* * * * * *")
    assert timing.next_after(after_ms) == after_ms // 1_000 * 1_000 + 1_000
    assert timing.count(after_ms, after_ms // 1_000 * 1_000 + 999) == 0
    assert timing.last_until(after_ms, -1) == after_ms // 1_000 * 1_000


@rule("6.4")
def test_closely_spaced_offset_changes_are_detected() -> None:
    # These years have closely spaced changes. Checking every hour shows whether sampling missed
    # one.
    for zone_name, year in [
        ("America/Boa_Vista", 2000),
        ("America/Noronha", 2000),
        ("Africa/Casablanca", 2026),
        ("Asia/Gaza", 2040),
    ]:
        zone = ZoneInfo(zone_name)
        begin, end = (
            int(datetime(each, 1, 1, tzinfo=UTC).timestamp()) for each in (year, year + 1)
        )
        offsets = [
            datetime.fromtimestamp(second, zone).utcoffset() for second in range(begin, end, 3600)
        ]
        hours = [n for n, (old, new) in enumerate(pairwise(offsets), 1) if old != new]
        periods = [
            (start, offset) for start, _, offset in localtime.offset_periods(zone_name, begin, end)
        ]
        assert [-((begin - start) // 3600) for start, _ in periods[1:]] == hours
        assert len({offset for _, offset in periods}) > 1


@rule("6.4")
def test_offset_periods_are_contiguous_in_every_zone() -> None:
    begin, end = (int(datetime(year, 7, 1, tzinfo=UTC).timestamp()) for year in (2026, 2029))
    for zone_name in sorted(available_timezones() - {"localtime", "Factory"}):
        periods = list(localtime.offset_periods(zone_name, begin, end))
        assert (periods[0][0], periods[-1][1]) == (begin, end)
        assert all(one[1] == other[0] for one, other in pairwise(periods))


@rule("6.1")
@pytest.mark.parametrize(
    "machine_zone", ["Pacific/Apia", "Asia/Tokyo", "America/St_Johns", ":/nowhere"]
)
def test_system_time_zone_is_ignored(machine_zone: str) -> None:
    program = """
import sys
from anvilmq_broker.domain.schedules import schedule
for text, zone in [("0 2 * * *", ""), ("30 2 * * *", "Europe/Berlin"), ("0 * * * *", "America/New_York")]:
    print(schedule.parse_cron(text, zone).next_after(int(sys.argv[1])))
"""
    after = at("2027-03-28T00:30+00:00")
    process = subprocess.run(
        [sys.executable, "-c", program, str(after)],
        env={"TZ": machine_zone, "LC_ALL": "C"},
        capture_output=True,
        text=True,
        check=True,
        timeout=60,
    )
    expected = ["2027-03-28T02:00+00:00", "2027-03-28T03:00+02:00", "2027-03-28T01:00+00:00"]
    assert process.stdout.split() == [str(at(tick)) for tick in expected]
