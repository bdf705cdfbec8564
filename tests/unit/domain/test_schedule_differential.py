"""Compare the broker's cron implementation with cronsim and croniter.

Every known difference has a predicate and an example below. Any other difference from cronsim is a
bug in one of the two. Purely syntactic differences, such as `?` and `L5`, are translated first.
"""

import re
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from zoneinfo import ZoneInfo

import pytest
from croniter import croniter
from cronsim import CronSim
from hypothesis import HealthCheck, assume, given, settings
from hypothesis import strategies as st

from anvilmq_broker.domain.schedules import cron, schedule
from tests.support.rules import rule
from tests.unit.domain import schedule_strategies
from tests.unit.domain.schedule_oracle import WEEKDAYS

HOUR_S = 3_600
DAY_S = 86_400


class Difference:
    """A tick that only one implementation produced. `ours` is true if that was the broker."""

    def __init__(self, text: str, zone_name: str, at_s: int, ours: bool) -> None:
        minute, hour = text.split()[:2]
        self.zone = ZoneInfo(zone_name)
        self.at_s = at_s
        self.ours = ours
        self.wild = hour.startswith(("*", "?", "0/"))
        self.by_minutes = minute[0] in "*?" and not self.wild

    def local(self, at_s: int) -> datetime:
        return datetime.fromtimestamp(at_s, self.zone)

    def shift(self, at_s: int) -> timedelta:
        """Return how far the clocks moved forward at this instant."""
        new, old = self.local(at_s).utcoffset(), self.local(at_s - 1).utcoffset()
        assert new is not None
        assert old is not None
        return new - old

    def since_shift(self, within_s: int) -> tuple[int, timedelta]:
        """Return the age in seconds and the size of the last clock change within `within_s`."""
        for ago in range(self.at_s % 60, within_s, 60):
            if shift := self.shift(self.at_s - ago):
                return ago, shift
        return within_s, timedelta(0)


def gap_at_minutes(difference: Difference) -> bool:
    """With a fixed hour in a gap and a wildcard minute, cronsim skips the day and the broker fires
    once.
    """
    return (
        difference.ours
        and difference.by_minutes
        and difference.shift(difference.at_s) > timedelta(0)
    )


def fold_at_minutes(difference: Difference) -> bool:
    """With a fixed hour in a fold and a wildcard minute, cronsim fires in both passes and the
    broker in the first.
    """
    return (
        not difference.ours
        and difference.by_minutes
        and difference.local(difference.at_s).fold == 1
    )


def half_hour_shift(difference: Difference) -> bool:
    """After a 30-minute clock change, cronsim advances by whole hours until midnight and misses
    some ticks.
    """
    if not difference.ours or not (difference.by_minutes or difference.wild):
        return False
    ago, shift = difference.since_shift(DAY_S)
    stepped_over = difference.local(difference.at_s).minute < 30 or ago < HOUR_S
    return abs(shift) == timedelta(minutes=30) and stepped_over


def gap_at_midnight(difference: Difference) -> bool:
    """When a gap includes midnight, cronsim either fires for the missing midnight or skips the next
    hour.
    """
    if not (difference.by_minutes or difference.wild):
        return False
    ago, shift = difference.since_shift(HOUR_S)
    swallowed = (
        shift > timedelta(0)
        and difference.local(difference.at_s - ago - 1).date()
        < difference.local(difference.at_s - ago).date()
    )
    return swallowed and (difference.ours or ago == 0)


KNOWN_DIFFERENCES = (gap_at_minutes, fold_at_minutes, gap_at_midnight, half_hour_shift)


def is_starred_pair(text: str) -> bool:
    """Return whether both day fields are restricted and one is `*/n`.

    In that case, cronsim requires both fields to match, but the broker requires only one.
    """
    fields = cron.parse(text)
    _, _, day, _, weekday = text.split()
    return fields.day_given and fields.weekday_given and (day[0] in "*?" or weekday[0] in "*?")


def cronsim_ticks(text: str, zone_name: str, after_s: int, until_s: int) -> list[int]:
    """Return cronsim's ticks in (after_s, until_s] as Unix seconds."""
    begin = datetime.fromtimestamp(after_s, UTC if zone_name == "Etc/UTC" else ZoneInfo(zone_name))
    # When started in the second pass of a fold, cronsim also returns a past tick from the first
    # pass.
    return [tick for tick in _until(CronSim(translated(text), begin), until_s) if tick > after_s]


def _until(ticks: Iterator[datetime], until_s: int) -> Iterator[int]:
    for tick in ticks:
        if tick.timestamp() > until_s:
            return
        yield int(tick.timestamp())


def translated(text: str) -> str:
    """Rewrite an expression in cronsim's syntax."""
    *others, weekday = re.sub(r"\b(\w+)-\1/\d+", r"\1", text.upper().replace("?", "*")).split()
    others[1] = re.sub(r"^0/", "*/", others[1])
    weekday = re.sub(r"L([0-9A-Z]+)", r"\1L", weekday)
    for number, name in enumerate(WEEKDAYS):
        weekday = weekday.replace(f"{name}L", f"{number}L")
    return " ".join([*others, weekday])


def ours(text: str, zone_name: str, after_s: int, until_s: int) -> list[int]:
    """Return the broker's ticks in (after_s, until_s] as Unix seconds."""
    timing = schedule.parse_cron(text, zone_name)
    ticks: list[int] = []
    at: int | None = after_s * 1000
    while at is not None and (at := timing.next_after(at)) is not None and at <= until_s * 1000:
        ticks.append(at // 1000)
    return ticks


@pytest.mark.thorough
@rule("6.4")
@settings(
    max_examples=800,
    deadline=None,
    derandomize=True,
    suppress_health_check=[HealthCheck.filter_too_much],
)
@given(
    schedule_strategies.EXPRESSIONS, schedule_strategies.changes(), st.integers(-36 * 60, 6 * 60)
)
def test_matches_cronsim_except_for_known_differences(
    text: str, change: tuple[str, int], minutes: int
) -> None:
    assume(not is_starred_pair(text))
    zone_name, changed_s = change
    after_s = changed_s + minutes * 60
    until_s = changed_s + 2 * DAY_S
    mine, other = (set(ticks(text, zone_name, after_s, until_s)) for ticks in (ours, cronsim_ticks))
    unknown = [
        (at, "ours" if at in mine else "cronsim's")
        for at in sorted(mine ^ other)
        if not any(
            known(Difference(text, zone_name, at, at in mine)) for known in KNOWN_DIFFERENCES
        )
    ]
    assert unknown == []


def croniter_ticks(text: str, zone_name: str, after_s: int, until_s: int) -> list[int]:
    """Return croniter's ticks in (after_s, until_s] as Unix seconds."""
    iterator = croniter(text, datetime.fromtimestamp(after_s, ZoneInfo(zone_name)))
    return list(_until(iter(lambda: iterator.get_next(datetime), None), until_s))


def format_ticks(ticks: list[int], zone_name: str) -> list[str]:
    """Format ticks as local times with their UTC offset."""
    return [datetime.fromtimestamp(at, ZoneInfo(zone_name)).strftime("%d %H:%M %z") for at in ticks]


EXAMPLES = {
    "fold, fixed hour": (
        ("52 1 * * *", "America/New_York", "2027-11-07T00:00", "2027-11-07T12:00"),
        {
            "ours": ["07 01:52 -0400"],
            "cronsim": ["07 01:52 -0400"],
            "croniter": ["07 01:52 -0400", "07 01:52 -0500"],
        },
    ),
    "fold, list of hours with a step": (
        ("12 1-4/2 * * *", "America/New_York", "2027-11-07T00:00", "2027-11-07T02:00"),
        {
            "ours": ["07 01:12 -0400"],
            "cronsim": ["07 01:12 -0400"],
            "croniter": ["07 01:12 -0400", "07 01:12 -0500"],
        },
    ),
    "gap, wild stepped hour": (
        ("0 */2 * * *", "Europe/Berlin", "2027-03-28T00:00", "2027-03-28T05:00"),
        {
            "ours": ["28 04:00 +0200"],
            "cronsim": ["28 04:00 +0200"],
            "croniter": ["28 03:00 +0200", "28 04:00 +0200"],
        },
    ),
    "gap, fixed hour, minute with a step": (
        ("*/20 2 * * *", "Europe/Berlin", "2027-03-28T00:00", "2027-03-28T12:00"),
        {"ours": ["28 03:00 +0200"], "cronsim": [], "croniter": ["28 03:00 +0200"]},
    ),
    "fold, fixed hour, minute with a step": (
        ("*/30 2 * * *", "Europe/Berlin", "2027-10-31T00:00", "2027-10-31T12:00"),
        {
            "ours": ["31 02:00 +0200", "31 02:30 +0200"],
            "cronsim": ["31 02:00 +0200", "31 02:30 +0200", "31 02:00 +0100", "31 02:30 +0100"],
            "croniter": ["31 02:00 +0200", "31 02:30 +0200", "31 02:00 +0100", "31 02:30 +0100"],
        },
    ),
    "half-hour shift, next run day": (
        ("*/30 12 * * 0-3", "Australia/Lord_Howe", "2027-10-02T12:30", "2027-10-03T13:00"),
        {
            "ours": ["03 12:00 +1100", "03 12:30 +1100"],
            "cronsim": ["03 12:30 +1100"],
            "croniter": ["03 12:00 +1100", "03 12:30 +1100"],
        },
    ),
    "half-hour shift, folded slot": (
        ("30 * * * *", "Australia/Lord_Howe", "2027-04-04T01:00", "2027-04-04T02:00"),
        {
            "ours": ["04 01:30 +1100", "04 01:30 +1030"],
            "cronsim": ["04 01:30 +1100"],
            "croniter": ["04 01:30 +1100", "04 01:30 +1030"],
        },
    ),
    "gap at midnight, nonexistent time": (
        ("0 */2 * * 0", "America/Santiago", "2027-09-04T12:00", "2027-09-05T03:00"),
        {
            "ours": ["05 02:00 -0300"],
            "cronsim": ["05 01:00 -0300", "05 02:00 -0300"],
            "croniter": ["05 01:00 -0300", "05 02:00 -0300"],
        },
    ),
    "gap at midnight, hour that is stepped over": (
        ("*/30 1 * * 0", "Atlantic/Azores", "2027-03-27T12:00", "2027-03-28T12:00"),
        {
            "ours": ["28 01:00 +0000", "28 01:30 +0000"],
            "cronsim": [],
            "croniter": ["28 01:00 +0000", "28 01:30 +0000"],
        },
    ),
    "day of month and weekday, one with a step": (
        ("0 0 */7 * 5", "Etc/UTC", "2027-02-04T12:00", "2027-02-08T12:00"),
        {
            "ours": ["05 00:00 +0000", "08 00:00 +0000"],
            "cronsim": [],
            "croniter": ["05 00:00 +0000", "08 00:00 +0000"],
        },
    ),
    "day of month and weekday with a number": (
        ("0 0 1 * 1#1", "Etc/UTC", "2027-03-31T12:00", "2027-04-05T12:00"),
        # croniter omits the first day, and since version 8 the fifth as well.
        {
            "ours": ["01 00:00 +0000", "05 00:00 +0000"],
            "cronsim": ["01 00:00 +0000", "05 00:00 +0000"],
        },
    ),
}


@rule("6.4")
@pytest.mark.parametrize("name", EXAMPLES)
def test_known_difference_examples(name: str) -> None:
    (text, zone_name, *window), expected = EXAMPLES[name]
    zone = ZoneInfo(zone_name)
    after_s, until_s = (
        int(datetime.fromisoformat(at).replace(tzinfo=zone).timestamp()) for at in window
    )
    implementations = {"ours": ours, "cronsim": cronsim_ticks, "croniter": croniter_ticks}
    assert {
        implementation: format_ticks(ticks(text, zone_name, after_s, until_s), zone_name)
        for implementation, ticks in implementations.items()
        if implementation in expected
    } == expected
