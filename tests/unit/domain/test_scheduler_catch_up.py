"""Catch-up after downtime, starting deadlines and jitter."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from anvilmq_broker.domain.schedules import schedule, scheduler, timings
from anvilmq_broker.domain.state import CatchUp
from tests.support.rules import rule
from tests.unit.domain import schedule_strategies
from tests.unit.domain.scheduler_builders import NOON, at, fire, new_scheduler

MINUTE_MS = 60_000
HOUR_MS = 3_600_000
DAY_MS = 86_400_000


@rule("6.5")
@pytest.mark.parametrize(
    ("catch_up", "ticks", "missed"),
    [
        (CatchUp.LATEST, ["06T02:00"], 4),
        (CatchUp.NONE, [], 5),
        (CatchUp.ALL, ["02T02:00", "03T02:00", "04T02:00", "05T02:00", "06T02:00"], 0),
    ],
)
def test_downtime_ticks_follow_the_catch_up_policy(
    catch_up: CatchUp, ticks: list[str], missed: int
) -> None:
    restart_ms = at("06T12:00")
    fired, after = fire(new_scheduler(catch_up=catch_up), restart_ms, serving_since_ms=restart_ms)
    assert fired == [at(tick) for tick in ticks]
    assert (after.missed_count, after.run_count, after.next_tick_ms) == (
        missed,
        len(ticks),
        at("07T02:00"),
    )


@rule("6.5")
def test_default_catch_up_policy_is_latest() -> None:
    assert new_scheduler().spec.catch_up == CatchUp.LATEST
    assert new_scheduler().spec.max_catch_up_runs == 100


@rule("6.5")
@pytest.mark.parametrize("maximum", [1, 2, 1_000])
def test_catch_up_all_fires_the_most_recent_ticks_oldest_first(maximum: int) -> None:
    restart_ms = at("11T12:00")
    fired, after = fire(
        new_scheduler(catch_up=CatchUp.ALL, max_catch_up_runs=maximum),
        restart_ms,
        serving_since_ms=restart_ms,
    )
    assert fired == [at(f"{day:02}T02:00") for day in range(2, 12)][-maximum:]
    assert after.missed_count == 10 - len(fired)


@rule("6.5")
@pytest.mark.parametrize("catch_up", list(CatchUp))
def test_years_of_missed_ticks_are_counted_without_enumeration(
    catch_up: CatchUp, monkeypatch: pytest.MonkeyPatch
) -> None:
    calls = 0
    next_after, last_until = schedule.Cron.next_after, schedule.Cron.last_until

    def counted_next(timing: schedule.Cron, after_ms: int) -> int | None:
        nonlocal calls
        calls += 1
        return next_after(timing, after_ms)

    def counted_last(timing: schedule.Cron, until_ms: int, after_ms: int) -> int | None:
        nonlocal calls
        calls += 1
        return last_until(timing, until_ms, after_ms)

    monkeypatch.setattr(schedule.Cron, "next_after", counted_next)
    monkeypatch.setattr(schedule.Cron, "last_until", counted_last)
    definition = new_scheduler("* * * * * *", catch_up=catch_up, time_zone="Europe/Berlin")
    restart_ms = NOON + 5 * 365 * DAY_MS
    fired, after = fire(definition, restart_ms, serving_since_ms=restart_ms + 1)
    expected = {CatchUp.LATEST: 1, CatchUp.NONE: 0, CatchUp.ALL: 100}[catch_up]
    assert fired == [restart_ms - 1_000 * n for n in range(expected)][::-1]
    assert after.missed_count == 5 * 365 * 86_400 - expected
    assert calls < 120


@rule("6.5")
def test_late_ticks_all_fire_if_the_broker_was_running() -> None:
    fired, after = fire(
        new_scheduler("* * * * *", catch_up=CatchUp.NONE),
        NOON + 10 * MINUTE_MS,
        serving_since_ms=NOON,
    )
    assert fired == [NOON + n * MINUTE_MS for n in range(1, 11)]
    assert (after.missed_count, after.next_tick_ms) == (0, NOON + 11 * MINUTE_MS)


@rule("6.5")
def test_catch_up_applies_only_to_ticks_before_startup() -> None:
    since = NOON + 5 * MINUTE_MS
    fired, after = fire(new_scheduler("* * * * *"), NOON + 7 * MINUTE_MS, serving_since_ms=since)
    # The tick at the moment of startup fires normally. Only the latest of the four earlier ones is
    # caught up.
    assert fired == [NOON + n * MINUTE_MS for n in (4, 5, 6, 7)]
    assert after.missed_count == 3


@rule("6.5")
def test_excess_ticks_fire_in_later_iterations(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(scheduler, "MAX_LIVE_RUNS", 3)
    definition, fired = new_scheduler("* * * * *"), list[list[int]]()
    while (definition.next_tick_ms or 0) <= NOON + 7 * MINUTE_MS:
        ticks, definition = fire(definition, NOON + 7 * MINUTE_MS, serving_since_ms=NOON)
        fired.append([(tick - NOON) // MINUTE_MS for tick in ticks])
    assert fired == [[1, 2, 3], [4, 5, 6], [7]]
    assert definition.missed_count == 0


@rule("6.5")
def test_catch_up_is_not_repeated() -> None:
    restart_ms = at("06T12:00")
    _, after = fire(new_scheduler(catch_up=CatchUp.ALL), restart_ms, serving_since_ms=restart_ms)
    assert fire(after, restart_ms, serving_since_ms=restart_ms) == ([], after)


@rule("6.5")
def test_downtime_without_a_tick_changes_nothing() -> None:
    definition = new_scheduler()
    assert fire(definition, at("01T23:00"), serving_since_ms=at("01T23:00")) == ([], definition)


@rule("6.5")
@pytest.mark.parametrize("catch_up", list(CatchUp))
def test_ticks_after_the_end_time_are_not_counted_as_missed(catch_up: CatchUp) -> None:
    restart_ms = at("20T12:00")
    fired, after = fire(
        new_scheduler(catch_up=catch_up, end_at_ms=at("04T02:00")),
        restart_ms,
        serving_since_ms=restart_ms,
    )
    assert len(fired) + after.missed_count == 3
    assert max(fired, default=0) <= at("04T02:00")
    assert after.next_tick_ms is None


@rule("6.5")
def test_ticks_older_than_the_starting_deadline_are_dropped() -> None:
    restart_ms = at("06T12:00")
    definition = new_scheduler(catch_up=CatchUp.ALL, starting_deadline_ms=2 * DAY_MS)
    fired, after = fire(definition, restart_ms, serving_since_ms=restart_ms)
    assert fired == [at("05T02:00"), at("06T02:00")]
    assert after.missed_count == 3


@rule("6.5")
@pytest.mark.parametrize(
    ("late_ms", "fires"), [(0, True), (10 * HOUR_MS, True), (10 * HOUR_MS + 1, False)]
)
def test_starting_deadline_is_exact_and_applies_without_downtime(late_ms: int, fires: bool) -> None:
    definition = new_scheduler(starting_deadline_ms=10 * HOUR_MS)
    fired, after = fire(definition, at("02T02:00") + late_ms, serving_since_ms=0)
    assert (bool(fired), after.missed_count) == (fires, 0 if fires else 1)
    assert after.next_tick_ms == at("03T02:00")


@rule("6.5")
def test_starting_deadline_is_measured_after_jitter() -> None:
    definition = new_scheduler(jitter_ms=12 * HOUR_MS, starting_deadline_ms=1)
    due = scheduler.due_ms(definition)
    assert due is not None
    assert due > at("02T02:00") + 1
    assert fire(definition, due + 1)[0] == [at("02T02:00")]
    assert fire(definition, due + 2)[0] == []


@rule("6.1")
def test_jitter_is_deterministic() -> None:
    definition = new_scheduler(jitter_ms=HOUR_MS)
    due = scheduler.due_ms(definition)
    assert due is not None
    assert at("02T02:00") <= due <= at("02T02:00") + HOUR_MS
    # The exact value is pinned because it must be the same in every process and release.
    assert due == at("02T02:00") + 2_611_429
    assert fire(definition, due - 1) == ([], definition)
    ticks, after = fire(definition, due)
    assert (ticks, after.last_tick_ms) == ([at("02T02:00")], at("02T02:00"))


@rule("6.1")
def test_jitter_varies_by_scheduler_and_tick() -> None:
    delays = {scheduler.jitter_ms(str(uid), NOON, HOUR_MS, DAY_MS) for uid in range(200)}
    assert len(delays) > 190
    assert min(delays) < HOUR_MS // 10
    assert max(delays) > HOUR_MS - HOUR_MS // 10
    assert (
        len({scheduler.jitter_ms("3f9c", NOON + day, HOUR_MS, DAY_MS) for day in range(200)}) > 190
    )


@rule("6.1")
@settings(max_examples=200, deadline=None, derandomize=True)
@given(
    st.binary(max_size=9).map(bytes.hex),
    schedule_strategies.INSTANTS_MS,
    st.integers(0, 10**9),
    st.integers(1, 10**9),
)
def test_jitter_ends_before_the_next_tick(
    uid: str, tick: int, maximum: int, until_next: int
) -> None:
    assert 0 <= scheduler.jitter_ms(uid, tick, maximum, until_next) <= min(maximum, until_next - 1)
    assert 0 <= scheduler.jitter_ms(uid, tick, maximum, None) <= maximum


@rule("6.1")
@settings(max_examples=100, deadline=None, derandomize=True)
@given(schedule_strategies.EXPRESSIONS, schedule_strategies.ZONES, st.integers(1, 30 * DAY_MS))
def test_jitter_preserves_tick_order(text: str, zone: str, jitter: int) -> None:
    definition = new_scheduler(text, time_zone=zone, jitter_ms=jitter)
    due_times: list[int] = []
    for _ in range(5):
        due = scheduler.due_ms(definition)
        assert due is not None
        assert definition.next_tick_ms is not None
        due_times.append(due)
        ticks, definition = fire(definition, due)
        assert len(ticks) == 1
    assert due_times == sorted(set(due_times))


@rule("6.5")
def test_tick_delayed_past_startup_by_jitter_is_not_missed() -> None:
    definition = new_scheduler(jitter_ms=12 * HOUR_MS, catch_up=CatchUp.NONE)
    due = scheduler.due_ms(definition)
    assert due is not None
    since = (at("02T02:00") + due) // 2
    assert fire(definition, since, serving_since_ms=since) == ([], definition)
    ticks, after = fire(definition, due, serving_since_ms=since)
    assert (ticks, after.missed_count) == ([at("02T02:00")], 0)
    ticks, after = fire(definition, due + 1, serving_since_ms=due + 1)
    assert (ticks, after.missed_count) == ([], 1)


@rule("6.5")
@settings(max_examples=150, deadline=None, derandomize=True)
@given(
    schedule_strategies.EXPRESSIONS,
    schedule_strategies.changes(),
    st.sampled_from(CatchUp),
    st.integers(1, 5),
    st.sampled_from([0, MINUTE_MS, 3 * HOUR_MS]),
    st.sampled_from([0, HOUR_MS]),
    st.lists(st.tuples(st.integers(0, 40 * HOUR_MS), st.booleans()), min_size=1, max_size=5),
)
def test_every_tick_fires_once_or_is_missed_across_restarts(
    text: str,
    change: tuple[str, int],
    catch_up: CatchUp,
    maximum: int,
    jitter: int,
    deadline: int,
    steps: list[tuple[int, bool]],
) -> None:
    zone, changed_s = change
    begin = changed_s * 1000 - 24 * HOUR_MS
    definition = new_scheduler(
        text,
        now_ms=begin,
        time_zone=zone,
        catch_up=catch_up,
        max_catch_up_runs=maximum,
        jitter_ms=jitter,
        starting_deadline_ms=deadline,
    )
    now, since, fired = begin, begin, list[int]()
    for elapsed, restarts in steps:
        now += elapsed
        since = now if restarts else since
        while True:
            ticks, after = fire(definition, now, serving_since_ms=since)
            fired += ticks
            if after == definition:
                break
            definition = after
    assert fired == sorted(set(fired))
    passed = timings.parse(definition.spec).count(begin, now)
    # The last tick may still be delayed by jitter.
    waiting = int(definition.next_tick_ms is not None and definition.next_tick_ms <= now)
    assert len(fired) + definition.missed_count + waiting == passed
    assert definition.run_count == len(fired)
