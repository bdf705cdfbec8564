"""The record of each tick, its retention, and what follows from it."""

from datetime import UTC, datetime

import pytest
from msgspec.structs import replace

from anvilmq_broker.domain.messages.admin import BulkAction, BulkBatch
from anvilmq_broker.domain.messages.attempts import ErrorInfo
from anvilmq_broker.domain.messages.common import JobRef
from anvilmq_broker.domain.messages.jobs import DeleteJob, JobFilter, RetryJob
from anvilmq_broker.domain.messages.maintenance import Prune
from anvilmq_broker.domain.messages.queues import QueueSettings, UpdateQueue
from anvilmq_broker.domain.messages.schedulers import (
    DeleteScheduler,
    FlowTarget,
    SuspendScheduler,
    TriggerScheduler,
)
from anvilmq_broker.domain.messages.tick_history import ListTicks, TickSource
from anvilmq_broker.domain.queues import retention
from anvilmq_broker.domain.schedules import scheduler
from anvilmq_broker.domain.state import CatchUp, Concurrency, State
from tests.support.bundles import complete, fail, new_job, policy
from tests.support.clock import START_MS
from tests.support.rules import rule
from tests.unit.conformance import templates
from tests.unit.conformance.scheduling import DAY, HOUR, SECOND, spec

ONE_TRY = new_job(policy=policy(max_attempts=1))


def history(store, name="s", **fields):
    """Return each record's first second, number of ticks and outcome, oldest first."""
    ticks = store.query(ListTicks(name, limit=1_000, **fields)).ticks
    return [
        ((tick.at_ms - START_MS) // SECOND, tick.count, tick.outcome.name.lower())
        for tick in reversed(ticks)
    ]


def refs(schedules):
    return [JobRef(run.number, run.created_ms) for run in schedules.runs()]


def backfill(schedules, second):
    return schedules.send(TriggerScheduler("s", tick_at_ms=START_MS + second * SECOND)).run


def fail_ticks(schedules, count):
    for _ in range(count):
        schedules.after(SECOND)
        schedules.store.settle(fail(schedules.store.start()))
    return refs(schedules)


def prune(store):
    while store.send(Prune(100)).more:
        pass


@rule("6.15")
def test_record_follows_its_run_and_outlives_it(schedules, store):
    schedules.define(job=ONE_TRY)
    schedules.after(SECOND)
    assert history(store) == [(1, 1, "unfinished")]
    store.settle(fail(store.start()))
    assert history(store) == [(1, 1, "failed")]
    [run] = refs(schedules)
    store.send(RetryJob(run))
    assert history(store) == [(1, 1, "unfinished")]
    store.settle(complete(store.start()))
    store.send(DeleteJob(run))
    store.reopen()
    assert history(store) == [(1, 1, "completed")]
    [tick] = store.query(ListTicks("s")).ticks
    assert (tick.run, tick.source) == (run, TickSource.RETRY)


@rule("6.15")
def test_retry_keeps_its_source_and_start_if_a_later_run_ends_first(schedules, store):
    schedules.define(job=ONE_TRY)
    [run] = fail_ticks(schedules, 1)
    store.clock.advance(500)
    store.send(RetryJob(run))
    retried = store.start()
    backfill(schedules, 1)
    store.settle(fail(store.start()))
    store.settle(complete(retried))
    [tick] = store.query(ListTicks("s")).ticks
    assert (tick.source, tick.started_at_ms) == (TickSource.RETRY, START_MS + 1_500)


@rule("6.15")
def test_error_in_a_former_queue_is_hidden_from_other_callers(schedules, store):
    schedules.define(job=ONE_TRY)
    schedules.after(SECOND)
    store.settle(fail(store.start(), ErrorInfo("", "x" * 300)))
    schedules.define(job=new_job("other"))
    assert store.query(ListTicks("s")).ticks[0].message == "x" * 200
    assert store.query(ListTicks("s", allowed=["other"])).ticks[0].message == ""


@rule("6.15")
def test_manual_trigger_at_the_time_of_a_tick_is_not_its_run(schedules, store):
    schedules.define(job=ONE_TRY)
    fail_ticks(schedules, 1)
    schedules.trigger()
    store.settle(complete(store.start()))
    assert history(store) == [(1, 1, "failed")]


@rule("6.15")
def test_removal_cancels_a_tick_but_never_replaces_a_completion(schedules, store):
    schedules.define()
    schedules.after(2 * SECOND)
    store.settle(complete(store.start()))
    store.send(DeleteJob(refs(schedules)[1]))
    store.cancel(backfill(schedules, 1))
    assert history(store) == [(1, 1, "completed"), (2, 1, "cancelled")]


@rule("6.15")
def test_backfill_splits_a_missed_range_after_an_edit(schedules, store):
    schedules.define(catch_up=CatchUp.NONE)
    schedules.down(10 * SECOND + 500)
    assert history(store) == [(1, 10, "missed")]
    schedules.define(cron="@yearly")
    backfill(schedules, 4)
    store.settle(complete(store.start()))
    assert history(store) == [(1, 3, "missed"), (4, 1, "completed"), (5, 6, "missed")]
    assert history(store, from_ms=START_MS + 7 * SECOND, to_ms=START_MS + 9 * SECOND) == [
        (7, 2, "missed")
    ]
    [day] = store.query(ListTicks("s", day_count=400)).days
    assert (day.unfinished, day.completed, day.missed) == (0, 1, 9)


@rule("6.15")
@pytest.mark.parametrize(("settle", "runs"), [(complete, 1), (fail, 2)])
def test_delayed_tick_fires_only_if_its_backfill_fails(schedules, store, settle, runs):
    schedules.define(job=ONE_TRY)
    store.clock.advance(SECOND)
    assert history(store) == [(1, 1, "unfinished")]
    backfill(schedules, 1)
    schedules.fire()
    store.settle(settle(store.start()))
    schedules.after(500, 500)
    assert schedules.ticks() == [START_MS + SECOND] * runs


@rule("6.15")
def test_suspension_is_skipped_around_its_backfills(schedules, store):
    schedules.define()
    schedules.send(SuspendScheduler("s", True))
    schedules.after(5 * SECOND)
    backfill(schedules, 3)
    schedules.send(SuspendScheduler("s", False))
    assert history(store) == [(1, 2, "skipped"), (3, 1, "unfinished"), (4, 2, "skipped")]


@rule("6.15")
def test_runs_that_one_catch_up_replaces_are_cancelled(schedules, store):
    schedules.define(concurrency_policy=Concurrency.REPLACE, catch_up=CatchUp.ALL)
    schedules.down(3 * SECOND)
    assert history(store) == [(1, 1, "cancelled"), (2, 1, "cancelled"), (3, 1, "unfinished")]


@rule("6.15")
def test_days_are_counted_in_the_time_zone_of_the_schedule(schedules, store):
    spring = round(datetime(2040, 3, 23, 22, 30, tzinfo=UTC).timestamp() * SECOND)
    store.clock.advance(spring - store.now_ms)
    schedules.define(cron="0 * * * *", time_zone="Europe/Berlin", catch_up=CatchUp.NONE)
    schedules.down(71 * HOUR)
    assert [day.missed for day in store.query(ListTicks("s", day_count=400)).days] == [24, 23, 24]


@rule("6.15")
def test_old_records_are_kept_by_count_and_removed_with_their_scheduler(
    schedules, store, monkeypatch
):
    monkeypatch.setattr(retention, "OLD_TICKS_KEPT", 2)
    schedules.define(job=ONE_TRY, limit=4)
    fail_ticks(schedules, 4)
    store.clock.advance(30 * DAY)
    prune(store)
    assert history(store) == [(3, 1, "failed"), (4, 1, "failed")]
    assert [day.failed for day in store.query(ListTicks("s", day_count=400)).days] == [4]
    assert store.store.prune_at_ms() > store.now_ms + 300 * DAY
    store.clock.advance(380 * DAY)
    prune(store)
    assert store.rows()["tick_days"] == []
    schedules.send(DeleteScheduler("s"))
    prune(store)
    assert store.rows()["ticks"] == []


@rule("6.15")
def test_longest_history_shrinks_first(schedules, store):
    store.store.limits = replace(store.store.limits, max_tick_history=7)
    schedules.define("long", limit=9)
    schedules.define("short", limit=2)
    schedules.after(9 * SECOND)
    store.settle(*map(complete, store.claim(11)))
    store.clock.advance(30 * DAY)
    prune(store)
    assert [second for second, *_ in history(store, "long")] == [7, 8, 9]
    assert [second for second, *_ in history(store, "short")] == [1, 2]


def run_flows(schedules, store, count):
    templates.upsert(store, templates.spec())
    schedules.define(job=None, flow=FlowTarget("nightly", '{"day":"x"}'), every_ms=30 * DAY)
    for _ in range(count):
        schedules.after(30 * DAY, 30 * DAY)
        while deliveries := store.claim(10):
            store.settle(*map(complete, deliveries))
        store.clock.advance(HOUR)
        prune(store)
    whole = len([job for job in schedules.runs() if job.tick_at_ms == schedules.ticks()[-1]])
    store.clock.advance(20 * DAY)
    prune(store)
    return whole


@rule("6.14")
def test_last_three_flows_are_kept_whole_until_the_scheduler_is_deleted(schedules, store):
    whole = run_flows(schedules, store, 5)
    assert len(schedules.runs()) == 3 * whole
    assert {job.state for job in schedules.runs()} == {State.COMPLETED}
    schedules.send(DeleteScheduler("s"))
    prune(store)
    assert schedules.runs() == []


@rule("6.14")
def test_explicit_retention_removes_kept_flows(schedules, store):
    store.send(
        UpdateQueue(
            ONE_TRY.queue, QueueSettings(defaults=policy(retain_completed_ms=DAY)), ["defaults"]
        )
    )
    run_flows(schedules, store, 1)
    assert schedules.runs() == []


@rule("6.14")
def test_flows_beyond_the_total_are_not_kept(schedules, store, monkeypatch):
    monkeypatch.setattr(retention, "MAX_JOBS_OF_KEPT_RUNS", 1)
    run_flows(schedules, store, 1)
    assert schedules.runs() == []


@rule("6.10")
@pytest.mark.parametrize(
    ("index", "result", "failures"), [(0, State.FAILED, 3), (2, State.COMPLETED, 0)]
)
def test_only_a_retry_of_the_newest_tick_changes_the_result(
    schedules, store, index, result, failures
):
    schedules.define(job=ONE_TRY)
    runs = fail_ticks(schedules, 3)
    store.send(RetryJob(runs[index]))
    store.settle(complete(store.start()))
    health = schedules.get().health
    assert (health.last_result, health.consecutive_failures) == (result, failures)


@rule("6.10")
def test_scheduler_that_has_ended_stops_failing_after_a_week(schedules, store):
    schedules.define(job=ONE_TRY, limit=1)
    fail_ticks(schedules, 1)
    store.clock.advance(6 * DAY)
    assert schedules.get().health.consecutive_failures == 1
    store.clock.advance(2 * DAY)
    health = schedules.get().health
    assert (health.consecutive_failures, health.overdue) == (0, False)
    [result] = store.store.scheduler_results(1, store.now_ms)
    assert result.failures == 0
    assert result.overdue_ms == 0


@rule("6.10")
def test_scheduler_that_missed_its_only_tick_stops_being_overdue_after_a_week(schedules, store):
    schedules.define(end_at_ms=START_MS + SECOND, catch_up=CatchUp.NONE)
    schedules.down(6 * DAY)
    assert schedules.get().health.overdue
    store.clock.advance(2 * DAY)
    assert not schedules.get().health.overdue


@rule("6.16")
def test_redrive_by_filter_skips_a_backfilled_tick(schedules, store):
    store.send(
        UpdateQueue(ONE_TRY.queue, QueueSettings(dead_letter_queue="dead"), ["dead_letter_queue"])
    )
    schedules.define(job=ONE_TRY)
    first, second = fail_ticks(schedules, 2)
    backfill(schedules, 1)
    store.settle(complete(store.start()))
    result = store.send(BulkBatch(BulkAction.REDRIVE, JobFilter(queue="dead")))
    assert (result.skipped, list(result.skip_reasons)) == (1, ["TICK_COMPLETED"])
    assert (store.state(first), store.state(second)) == (State.FAILED, State.WAITING)


@rule("6.16")
def test_filter_retries_a_run_that_failed_last_although_the_clock_was_set_back(schedules, store):
    schedules.define(job=ONE_TRY)
    schedules.after(SECOND)
    store.settle(complete(store.start()))
    run = backfill(schedules, 1)
    store.clock.set_wall(store.now_ms - HOUR)
    store.settle(fail(store.start()))
    store.send(BulkBatch(BulkAction.RETRY, JobFilter(states=[State.FAILED])))
    assert store.state(run) == State.WAITING


@rule("6.16")
def test_filter_skips_a_backfilled_tick_and_an_id_warns(schedules, store):
    schedules.define(job=ONE_TRY)
    first, second = fail_ticks(schedules, 2)
    backfill(schedules, 1)
    store.settle(complete(store.start()))
    result = store.send(BulkBatch(BulkAction.RETRY, JobFilter(states=[State.FAILED])))
    assert (result.skipped, list(result.skip_reasons)) == (1, ["TICK_COMPLETED"])
    assert (store.state(first), store.state(second)) == (State.FAILED, State.WAITING)
    [warning] = store.send(RetryJob(first)).warnings
    assert "already completed this tick" in warning


@rule("6.16")
def test_retry_warns_about_forbid_only_if_it_overlaps(schedules, store):
    schedules.define(job=ONE_TRY, concurrency_policy=Concurrency.FORBID)
    first, second = fail_ticks(schedules, 2)
    assert store.send(RetryJob(first)).warnings == ()
    [warning] = store.send(RetryJob(second)).warnings
    assert "Forbid" in warning


@rule("6.16")
def test_retry_warns_about_replace(schedules, store):
    schedules.define(job=ONE_TRY, concurrency_policy=Concurrency.REPLACE)
    [run] = fail_ticks(schedules, 1)
    [warning] = store.send(RetryJob(run)).warnings
    assert "Replace" in warning


@rule("6.4")
@pytest.mark.parametrize("stored_shift_ms", [HOUR, -HOUR])
def test_tick_fires_once_after_zone_data_has_moved_it(stored_shift_ms):
    tick_ms = round(datetime(2040, 12, 1, 2, tzinfo=UTC).timestamp() * SECOND)
    monthly = spec(cron="0 3 1 * *", time_zone="Europe/Berlin")
    current = scheduler.Scheduler(
        "u", "s", monthly, "", 0, 0, 0, next_tick_ms=tick_ms + stored_shift_ms
    )
    fired = []
    for hour in range(-2, 3):
        plan = scheduler.plan(current, tick_ms + hour * HOUR, 0)
        fired += [(hour, tick) for tick in plan.ticks]
        current = plan.after
    assert fired == [(0, tick_ms)]


@rule("6.15")
def test_skipped_tick_keeps_the_outcome_of_its_backfill(schedules, store):
    schedules.define(concurrency_policy=Concurrency.FORBID)
    schedules.after(SECOND)
    store.start()
    store.clock.advance(SECOND)
    backfill(schedules, 2)
    store.settle(complete(store.start()))
    schedules.fire()
    assert history(store) == [(1, 1, "unfinished"), (2, 1, "completed")]


@rule("6.5")
def test_failed_backfill_of_a_due_tick_costs_no_tick_of_the_catch_up(schedules, store):
    schedules.define(job=ONE_TRY, catch_up=CatchUp.ALL)
    store.clock.advance(2 * SECOND)
    backfill(schedules, 1)
    store.settle(fail(store.start()))
    schedules.down(0)
    assert [job.tick_at_ms - START_MS for job in store.claim(9)] == [SECOND, 2 * SECOND]


@rule("6.2")
def test_tick_that_fired_while_the_clock_was_ahead_does_not_fire_again(
    schedules, store, monkeypatch
):
    monkeypatch.setattr(retention, "OLD_TICKS_KEPT", 0)
    schedules.define(every_ms=20 * DAY)
    wait_ms = schedules.get().next_tick_at_ms - store.now_ms
    schedules.after(wait_ms, wait_ms)
    running = store.start()
    store.clock.set_wall(store.now_ms - 10 * DAY)
    store.settle(complete(running))
    schedules.down(9 * DAY)
    prune(store)
    schedules.after(2 * DAY, DAY)
    assert store.claim(9) == []
    assert len(history(store)) == 1
