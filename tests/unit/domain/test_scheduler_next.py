"""How start and end times, limits, edits, suspension and clock changes affect the next tick."""

import pytest
from msgspec.structs import replace

from anvilmq_broker.domain.messages.adding import NewJob
from anvilmq_broker.domain.schedules import schedule, scheduler, tick_records, timings
from anvilmq_broker.domain.schedules.timeline import Timeline
from tests.support.rules import rule
from tests.unit.domain.scheduler_builders import (
    NOON,
    RUN,
    at,
    fire,
    new_scheduler,
    spec,
    with_run_count,
)


@rule("6.1")
def test_new_scheduler_starts_at_the_first_tick_after_creation() -> None:
    assert new_scheduler().next_tick_ms == at("02T02:00")
    assert new_scheduler(now_ms=at("02T02:00")).next_tick_ms == at("03T02:00")
    assert new_scheduler(now_ms=at("02T02:00") - 1).next_tick_ms == at("02T02:00")
    assert new_scheduler(every_ms=1_000, now_ms=5_500).next_tick_ms == 6_000


@rule("6.1")
def test_start_and_end_times_are_inclusive() -> None:
    assert new_scheduler(start_at_ms=at("05T02:00")).next_tick_ms == at("05T02:00")
    assert new_scheduler(start_at_ms=at("05T02:00") + 1).next_tick_ms == at("06T02:00")
    assert new_scheduler(end_at_ms=at("02T02:00")).next_tick_ms == at("02T02:00")
    assert new_scheduler(end_at_ms=at("02T02:00") - 1).next_tick_ms is None


@rule("6.1")
def test_scheduler_stops_at_its_end_time() -> None:
    ticks, after = fire(new_scheduler(end_at_ms=at("02T02:00")), at("02T02:00"))
    assert (ticks, after.next_tick_ms) == ([at("02T02:00")], None)
    # The end time also applies when the ticks are processed late.
    ticks, after = fire(new_scheduler(end_at_ms=at("03T12:00")), at("20T02:00"))
    assert (ticks, after.next_tick_ms) == ([at("02T02:00"), at("03T02:00")], None)


@rule("6.1")
def test_scheduler_stops_at_its_run_limit() -> None:
    definition = new_scheduler(limit=2)
    ticks, definition = fire(definition, at("02T02:00"))
    assert (ticks, definition.next_tick_ms, definition.run_count) == (
        [at("02T02:00")],
        at("03T02:00"),
        1,
    )
    ticks, definition = fire(definition, at("03T02:00"))
    assert (ticks, definition.next_tick_ms, definition.run_count) == ([at("03T02:00")], None, 2)
    assert scheduler.plan(definition, at("09T02:00"), 0).ticks == []


@rule("6.1")
def test_overdue_ticks_do_not_exceed_the_run_limit() -> None:
    ticks, definition = fire(with_run_count(new_scheduler(limit=5), 3), at("20T12:00"))
    assert ticks == [at("02T02:00"), at("03T02:00")]
    assert (definition.next_tick_ms, definition.run_count) == (None, 5)


@rule("6.1")
def test_skipped_tick_does_not_count_toward_the_limit() -> None:
    plan = scheduler.plan(with_run_count(new_scheduler(limit=5), 3), at("04T12:00"), 0)
    assert plan.ticks == [at("02T02:00"), at("03T02:00")]
    after = scheduler.skipped(scheduler.fired(plan.after, plan.ticks[0], RUN))
    # One run remains, so the tick that the limit excluded fires in the next iteration.
    assert (after.run_count, after.skipped_count, after.next_tick_ms) == (4, 1, at("04T02:00"))
    assert fire(after, at("04T12:00"))[0] == [at("04T02:00")]


@rule("6.4")
def test_schedule_that_does_not_advance_stops_with_a_problem(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    class Stuck(schedule.Every, frozen=True):
        def next_after(self, after_ms: int) -> int | None:
            return after_ms

    definition = new_scheduler(every_ms=1_000)
    monkeypatch.setattr(timings, "cached", lambda _: Stuck(1_000))
    plan = scheduler.plan(definition, definition.next_tick_ms or 0, 0)
    assert (plan.ticks, plan.after.next_tick_ms, plan.after.problem_reason) == (
        [],
        None,
        "SCHEDULE_INVALID",
    )
    assert "is not after" in plan.after.problem_message


@rule("6.5")
@pytest.mark.parametrize(
    "changed",
    [
        {"cron": "0 3 * * *"},
        {"cron": "0 2 * * *", "time_zone": "Asia/Tokyo"},
        {"every_ms": 10_800_000},
        {"every_ms": 3_600_000, "offset_ms": 60_000},
    ],
    ids=str,
)
def test_editing_the_timing_restarts_from_now(changed: dict[str, object]) -> None:
    # The 02:00 tick has passed without firing, and the edit discards it.
    now = at("02T09:00:30")
    after = scheduler.edited(new_scheduler(), spec(**changed), False, now)
    assert after.anchor_ms == now
    assert after.next_tick_ms == timings.parse(after.spec).next_after(now)


@rule("6.5")
def test_editing_the_offset_restarts_from_now() -> None:
    definition = new_scheduler(every_ms=3_600_000)
    assert (
        scheduler.edited(
            definition, spec(every_ms=3_600_000, offset_ms=1), False, NOON
        ).next_tick_ms
        == NOON + 1
    )


@rule("6.5")
@pytest.mark.parametrize(
    "changed",
    [
        {"description": "other"},
        {"catch_up": 2},
        {"concurrency_policy": 2},
        {"starting_deadline_ms": 1},
        {"jitter_ms": 60_000},
        {"limit": 9},
        {"end_at_ms": at("30T00:00")},
        {"start_at_ms": at("01T00:00")},
        {"job": NewJob("mail", "send")},
    ],
    ids=str,
)
def test_other_edits_keep_the_pending_tick(changed: dict[str, object]) -> None:
    definition = new_scheduler()
    after = scheduler.edited(definition, spec(**changed), False, at("02T02:00:30"))
    assert after.next_tick_ms == at("02T02:00")
    assert after.anchor_ms == definition.anchor_ms
    assert after.updated_ms == at("02T02:00:30")


@rule("6.5")
def test_editing_start_or_end_updates_the_next_tick() -> None:
    definition = new_scheduler()
    assert scheduler.edited(
        definition, spec(start_at_ms=at("10T00:00")), False, NOON
    ).next_tick_ms == at("10T02:00")
    assert (
        scheduler.edited(definition, spec(end_at_ms=at("01T23:00")), False, NOON).next_tick_ms
        is None
    )
    # Moving the start time into the past does not fire past ticks.
    late = new_scheduler(start_at_ms=at("20T00:00"))
    assert scheduler.edited(
        late, spec(start_at_ms=at("02T00:00")), False, at("05T12:00")
    ).next_tick_ms == at("06T02:00")


@rule("6.5")
def test_raising_the_limit_or_end_restarts_a_finished_scheduler() -> None:
    exhausted = fire(new_scheduler(limit=1), at("02T02:00"))[1]
    assert exhausted.next_tick_ms is None
    assert scheduler.edited(exhausted, spec(limit=2), False, at("09T12:00")).next_tick_ms == at(
        "10T02:00"
    )
    ended = new_scheduler(end_at_ms=at("02T00:00"))
    assert ended.next_tick_ms is None
    assert scheduler.edited(ended, spec(), False, at("09T12:00")).next_tick_ms == at("10T02:00")


@rule("6.5")
def test_edit_keeps_the_counters_and_last_run() -> None:
    definition = fire(new_scheduler(), at("02T02:00"))[1]
    after = scheduler.edited(definition, spec("0 4 * * *"), False, at("02T03:00"))
    assert (after.uid, after.run_count, after.last_tick_ms, after.last_run) == (
        definition.uid,
        1,
        at("02T02:00"),
        RUN,
    )


@rule("6.7")
def test_hash_depends_only_on_content() -> None:
    content = spec(job=NewJob("mail", "send", b"{}", headers={"a": "1", "b": "2"}))
    same = spec(job=NewJob("mail", "send", b"{}", headers={"b": "2", "a": "1"}), suspended=True)
    assert scheduler.content_hash(content, False) == scheduler.content_hash(same, False)
    others = [
        scheduler.content_hash(content, True),
        *(
            scheduler.content_hash(replace(content, **changed), False)
            for changed in (
                {"cron": "0 3 * * *"},
                {"time_zone": "Asia/Tokyo"},
                {"limit": 1},
                {"jitter_ms": 1},
                {"catch_up": 2},
                {"description": "x"},
                {"job": None},
            )
        ),
    ]
    assert len({scheduler.content_hash(content, False), *others}) == 1 + len(others)


@rule("6.5")
def test_ticks_during_suspension_are_not_caught_up() -> None:
    definition = scheduler.edited(new_scheduler(), spec(), True, at("01T13:00"))
    assert (definition.suspended, definition.next_tick_ms) == (True, None)
    assert scheduler.plan(definition, at("09T12:00"), 0) == scheduler.Plan([], definition)
    resumed = scheduler.edited(definition, spec(), False, at("09T12:00"))
    assert (resumed.anchor_ms, resumed.next_tick_ms) == (at("09T12:00"), at("10T02:00"))
    assert fire(resumed, at("09T12:00"))[0] == []
    ticks, after = fire(resumed, at("10T02:00"))
    assert (ticks, after.missed_count) == ([at("10T02:00")], 0)


@rule("6.5")
def test_suspension_discards_the_pending_tick() -> None:
    definition = new_scheduler(jitter_ms=3_600_000)
    suspended = scheduler.edited(definition, definition.spec, True, at("02T02:00:01"))
    assert scheduler.edited(
        suspended, definition.spec, False, at("02T02:00:02")
    ).next_tick_ms == at("03T02:00")


@rule("6.5")
def test_edit_does_not_resume_a_suspended_scheduler() -> None:
    definition = new_scheduler(suspended=True)
    assert definition.next_tick_ms is None
    after = scheduler.edited(definition, spec("0 3 * * *"), True, at("03T00:00"))
    assert after.next_tick_ms is None
    assert scheduler.edited(after, after.spec, False, at("05T12:00")).next_tick_ms == at("06T03:00")


@rule("6.4")
def test_backward_clock_step_reschedules_and_keeps_history() -> None:
    # A tick fired while the clock was a year ahead.
    definition = fire(new_scheduler(now_ms=at("2028-06-01T12:00")), at("2028-06-02T02:00"))[1]
    assert definition.next_tick_ms == at("2028-06-03T02:00")
    restarted = scheduler.anchored(definition, NOON)
    assert restarted.next_tick_ms == at("02T02:00")
    assert (restarted.last_tick_ms, restarted.run_count, restarted.missed_count) == (
        at("2028-06-02T02:00"),
        1,
        0,
    )
    ticks, _ = fire(restarted, at("02T02:00"))
    assert ticks == [at("02T02:00")]


@rule("6.4")
def test_a_tick_never_fires_early() -> None:
    definition = new_scheduler()
    assert fire(definition, at("02T02:00") - 1) == ([], definition)
    assert fire(definition, 0) == ([], definition)


@rule("6.4")
def test_removed_time_zone_stops_the_scheduler_with_a_problem() -> None:
    unknown_zone = replace(new_scheduler(), spec=spec(time_zone="Atlantis/Capital"))
    assert scheduler.due_ms(unknown_zone) == unknown_zone.next_tick_ms
    plan = scheduler.plan(unknown_zone, at("02T02:00"), 0)
    assert (plan.ticks, plan.after.next_tick_ms, plan.after.problem_reason) == (
        [],
        None,
        "TIME_ZONE_UNKNOWN",
    )
    assert "Atlantis/Capital" in plan.after.problem_message
    # The scheduler recovers once its zone is valid again.
    restarted = scheduler.anchored(replace(plan.after, spec=spec()), at("05T12:00"))
    assert (restarted.next_tick_ms, restarted.problem_reason, restarted.problem_message) == (
        at("06T02:00"),
        "",
        "",
    )
    assert scheduler.anchored(plan.after, at("05T12:00")).problem_reason == "TIME_ZONE_UNKNOWN"


@rule("6.4")
def test_tick_invalidated_by_a_zone_update_is_recalculated() -> None:
    definition = replace(new_scheduler(), next_tick_ms=at("02T01:30"))
    assert fire(definition, at("02T01:29")) == ([], definition)
    ticks, after = fire(definition, at("02T01:45"))
    assert (ticks, after.next_tick_ms, after.missed_count) == ([], at("02T02:00"), 0)
    assert fire(definition, at("02T02:00"))[0] == [at("02T02:00")]


@rule("6.5")
def test_rejected_tick_reports_a_problem_until_the_next_run() -> None:
    definition = scheduler.skipped(new_scheduler(), "QUEUE_FULL", "the queue mail is full")
    assert (definition.skipped_count, definition.problem_reason, definition.problem_message) == (
        1,
        "QUEUE_FULL",
        "the queue mail is full",
    )
    forbidden = scheduler.skipped(definition)
    assert (forbidden.skipped_count, forbidden.problem_reason) == (2, "QUEUE_FULL")
    assert scheduler.anchored(forbidden, NOON).problem_reason == "QUEUE_FULL"
    ran = scheduler.fired(forbidden, at("02T02:00"), RUN)
    assert (ran.run_count, ran.problem_reason, ran.problem_message) == (1, "", "")
    assert (ran.last_tick_ms, ran.last_run) == (at("02T02:00"), RUN)


@rule("6.5")
def test_edit_clears_the_problem() -> None:
    definition = scheduler.skipped(new_scheduler(), "QUEUE_FULL", "the queue mail is full")
    after = scheduler.edited(definition, spec(description="other"), False, NOON)
    assert (after.problem_reason, after.problem_message, after.skipped_count) == ("", "", 1)


@rule("6.1")
def test_due_tick_does_not_fire_once_the_run_limit_is_used_up() -> None:
    ticks, definition = fire(with_run_count(new_scheduler(limit=5), 5), at("04T12:00"))
    assert ticks == []
    assert (definition.next_tick_ms, definition.missed_count) == (None, 0)


def edited_timeline() -> Timeline:
    """Return the timeline of a daily schedule that moved from 22:00 to 02:00 on 3 June."""
    earlier = timings.encode(spec("0 22 * * *"))
    return Timeline(new_scheduler("0 2 * * *"), [(at("03T12:00"), earlier)])


@rule("6.19")
def test_only_a_scheduled_time_has_other_times() -> None:
    timeline = edited_timeline()
    assert timeline.other_times(at("02T22:00")) == {at("02T02:00")}
    assert timeline.other_times(at("02T21:00")) == set()


@rule("6.19")
@pytest.mark.parametrize(("date", "zone"), [("03T00:00", "Etc/GMT-2"), ("04T00:00", None)])
def test_tick_keeps_its_recorded_date_only_if_a_time_zone_has_it(
    date: str, zone: str | None
) -> None:
    record = tick_records.TickRecord(1, at("02T22:00"), day=at(date) // tick_records.DAY_MS)
    assert edited_timeline().earlier_zone(record) == zone
