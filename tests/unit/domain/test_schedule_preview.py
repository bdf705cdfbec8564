"""Schedule previews: the next ticks, the description and daylight saving warnings."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from anvilmq_broker.domain.messages.schedulers import SchedulerSpec
from anvilmq_broker.domain.schedules import describe, schedule
from tests.support.rules import rule
from tests.unit.domain import schedule_strategies
from tests.unit.domain.scheduler_builders import at

BERLIN = "Europe/Berlin"


def local_times(spec: SchedulerSpec, after: str, count: int = 5) -> list[str]:
    return [tick.local for tick in describe.preview(spec, at(after), count).ticks]


def warnings(cron: str, zone: str, after: str, count: int) -> list[str]:
    return describe.preview(SchedulerSpec(cron=cron, time_zone=zone), at(after), count).warnings


@rule("6.8")
def test_preview_has_local_times_and_a_description() -> None:
    preview = describe.preview(
        SchedulerSpec(cron="30 2 * * *", time_zone=BERLIN), at("2027-01-01T00:00+01:00"), 2
    )
    assert preview == describe.Preview(
        ticks=[
            describe.Tick(at("2027-01-01T02:30+01:00"), "2027-01-01T02:30:00+01:00"),
            describe.Tick(at("2027-01-02T02:30+01:00"), "2027-01-02T02:30:00+01:00"),
        ],
        description="At 02:30 every day",
        warnings=[],
    )


@rule("6.8")
def test_interval_is_shown_in_utc() -> None:
    assert local_times(SchedulerSpec(every_ms=90_000), "2027-01-01T00:00+01:00", 2) == [
        "2026-12-31T23:01:30+00:00",
        "2026-12-31T23:03:00+00:00",
    ]
    assert local_times(SchedulerSpec(every_ms=250), "2027-01-01T00:00+00:00", 4)[-2:] == [
        "2027-01-01T00:00:00.750+00:00",
        "2027-01-01T00:00:01+00:00",
    ]


@rule("6.8")
def test_after_is_exclusive_and_start_and_end_are_inclusive() -> None:
    minutely = SchedulerSpec(
        cron="* * * * *", start_at_ms=at("2027-01-01T00:02Z"), end_at_ms=at("2027-01-01T00:04Z")
    )
    assert [tick[14:16] for tick in local_times(minutely, "2027-01-01T00:00Z")] == [
        "02",
        "03",
        "04",
    ]
    assert [tick[14:16] for tick in local_times(minutely, "2027-01-01T00:02Z")] == ["03", "04"]
    assert local_times(minutely, "2027-01-01T00:04Z") == []
    every = SchedulerSpec(every_ms=100, start_at_ms=1_000, end_at_ms=1_200)
    assert [tick.at_ms for tick in describe.preview(every, 0, 9).ticks] == [1_000, 1_100, 1_200]


@rule("6.8")
@pytest.mark.parametrize(
    ("limit", "count", "expected"), [(0, 3, 3), (2, 3, 2), (9, 3, 3), (1, 100, 1)]
)
def test_preview_respects_the_run_limit(limit: int, count: int, expected: int) -> None:
    assert (
        len(local_times(SchedulerSpec(cron="* * * * *", limit=limit), "2027-01-01T00:00Z", count))
        == expected
    )


@rule("6.8")
def test_expired_schedule_has_a_description_but_no_ticks() -> None:
    expired = SchedulerSpec(cron="0 2 * * *", end_at_ms=1_000)
    assert describe.preview(expired, at("2027-01-01T00:00Z"), 5) == describe.Preview(
        [], "At 02:00 every day", []
    )


@rule("6.8")
def test_invalid_schedule_cannot_be_previewed() -> None:
    with pytest.raises(schedule.Invalid) as raised:
        describe.preview(SchedulerSpec(cron="0 0 32 2 *"), 0, 5)
    assert raised.value.field == "cron"


@rule("6.8")
@pytest.mark.parametrize(
    ("cron", "zone", "after", "expected"),
    [
        (
            "30 2 * * *",
            BERLIN,
            "2027-03-27T12:00+01:00",
            "On 28 March 2027 the clocks skip 02:30, so that run starts at 03:00.",
        ),
        (
            "*/20 2 * * *",
            BERLIN,
            "2027-03-27T12:00+01:00",
            "On 28 March 2027 the clocks skip 02:00 to 02:40, so one run starts at 03:00.",
        ),
        (
            "0 2,3 * * *",
            BERLIN,
            "2027-03-27T12:00+01:00",
            "On 28 March 2027 the clocks skip 02:00, so that run starts at 03:00.",
        ),
        (
            "15 2 * * *",
            "Australia/Lord_Howe",
            "2027-10-02T12:00+10:30",
            "On 3 October 2027 the clocks skip 02:15, so that run starts at 02:30.",
        ),
        (
            "0 0 * * *",
            "America/Santiago",
            "2027-09-04T12:00-04:00",
            "On 5 September 2027 the clocks skip 00:00, so that run starts at 01:00.",
        ),
        (
            "0 12 30 * *",
            "Pacific/Apia",
            "2011-12-01T00:00-10:00",
            "On 30 December 2011 the clocks skip 12:00, so that run starts at 31 December 2011, 00:00.",
        ),
        (
            "30 2 * * *",
            BERLIN,
            "2027-10-30T12:00+02:00",
            "On 31 October 2027 the clocks repeat 02:30, but the schedule fires only the first time.",
        ),
        (
            "15 30 2 * * *",
            BERLIN,
            "2027-10-30T12:00+02:00",
            "On 31 October 2027 the clocks repeat 02:30:15, but the schedule fires only the first time.",
        ),
        (
            "*/20 1-3 * * *",
            BERLIN,
            "2027-10-31T00:00+02:00",
            "On 31 October 2027 the clocks repeat 02:00 to 02:40, but the schedule fires only the first time.",
        ),
        (
            "0 */2 * * *",
            BERLIN,
            "2027-10-31T00:00+02:00",
            "On 31 October 2027 the clocks repeat 02:00, and the schedule fires both times.",
        ),
        (
            "*/20 * * * *",
            BERLIN,
            "2027-10-31T00:00+02:00",
            "On 31 October 2027 the clocks repeat 02:00 to 02:40, and the schedule fires both times.",
        ),
    ],
)
def test_warns_about_ticks_affected_by_a_clock_change(
    cron: str, zone: str, after: str, expected: str
) -> None:
    assert warnings(cron, zone, after, 12) == [expected]


@rule("6.8")
def test_warnings_are_in_chronological_order() -> None:
    assert warnings("30 2 * 3,10 SUNL", BERLIN, "2027-01-01T00:00Z", 4) == [
        "On 28 March 2027 the clocks skip 02:30, so that run starts at 03:00.",
        "On 31 October 2027 the clocks repeat 02:30, but the schedule fires only the first time.",
        "On 26 March 2028 the clocks skip 02:30, so that run starts at 03:00.",
        "On 29 October 2028 the clocks repeat 02:30, but the schedule fires only the first time.",
    ]


@rule("6.8")
@pytest.mark.parametrize(
    ("cron", "zone", "after", "count"),
    [
        ("30 2 * * *", BERLIN, "2027-03-29T00:00+02:00", 100),  # After the gap.
        ("30 2 * * *", BERLIN, "2027-03-26T12:00+01:00", 1),  # The tick that is moved is not shown.
        ("0 * * * *", BERLIN, "2027-03-28T00:00+01:00", 5),  # A wildcard hour has no ticks to move.
        ("30 3 * * *", BERLIN, "2027-03-27T12:00+01:00", 5),
        ("30 1 * * *", BERLIN, "2027-10-30T12:00+02:00", 5),
        ("30 2 * * *", "Asia/Kolkata", "2027-03-27T12:00Z", 100),
        ("* * * * *", "", "2027-03-28T00:00Z", 100),
    ],
)
def test_no_warning_if_previewed_ticks_are_unaffected(
    cron: str, zone: str, after: str, count: int
) -> None:
    assert warnings(cron, zone, after, count) == []


@rule("6.8")
@settings(max_examples=150, deadline=None, derandomize=True)
@given(
    schedule_strategies.EXPRESSIONS,
    schedule_strategies.ZONES,
    schedule_strategies.INSTANTS_MS,
    st.integers(0, 400 * 86_400_000),
    st.integers(0, 400 * 86_400_000),
    st.integers(0, 9),
)
def test_preview_lists_consecutive_ticks_between_start_and_end(
    text: str, zone: str, after_ms: int, start_in: int, duration: int, limit: int
) -> None:
    start_ms = after_ms - 86_400_000 + start_in
    spec = SchedulerSpec(
        cron=text,
        time_zone=zone,
        start_at_ms=max(start_ms, 0),
        end_at_ms=max(start_ms + duration, 1),
        limit=limit,
    )
    ticks = [tick.at_ms for tick in describe.preview(spec, after_ms, 5).ticks]
    timing = schedule.parse_cron(text, zone)
    low = max(after_ms, spec.start_at_ms - 1)
    assert len(ticks) == min(timing.count(low, spec.end_at_ms), 5, limit or 5)
    assert [timing.next_after(tick) for tick in [low, *ticks][: len(ticks)]] == ticks
    assert all(after_ms < tick and spec.start_at_ms <= tick <= spec.end_at_ms for tick in ticks)


@rule("6.8")
def test_preview_stops_at_the_year_9999() -> None:
    spec = SchedulerSpec(cron="0 0 31 12 *", time_zone="Pacific/Kiritimati")
    assert local_times(spec, "9998-12-01T00:00Z") == [
        "9998-12-31T00:00:00+14:00",
        "9999-12-31T00:00:00+14:00",
    ]
