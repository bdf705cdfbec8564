"""Regular ticks that wait behind a repair or an outage."""

import re
from datetime import datetime

import pytest

from anvilmq_broker.domain.messages.jobs import CancelJob, RetryJob
from anvilmq_broker.domain.messages.repairs import (
    CancelRepair,
    Inclusion,
    RepairOptions,
    RepairScheduler,
    RepairState,
)
from anvilmq_broker.domain.messages.schedulers import FlowTarget, SuspendScheduler, TriggerScheduler
from anvilmq_broker.domain.messages.tick_history import ListTicks, Outcome
from anvilmq_broker.domain.state import CatchUp, ChildFailure, Concurrency, State
from tests.support import graphs
from tests.support.bundles import complete, fail, new_job, policy, ref
from tests.support.clock import START_MS
from tests.support.rules import rule
from tests.support.trees import node
from tests.unit.conformance import templates
from tests.unit.conformance.schedules.hourly import Hourly, hour_of
from tests.unit.conformance.scheduling import HOUR, MINUTE

pytestmark = rule("6.20")

FORBID = {"concurrency_policy": Concurrency.FORBID}
REPLACE = {"concurrency_policy": Concurrency.REPLACE}
LATEST_WAITS = FORBID | {"latest_waits": True}
ALL = FORBID | {"catch_up": CatchUp.ALL}
exclusive = pytest.mark.parametrize(
    "options", [FORBID, REPLACE, LATEST_WAITS], ids=["forbid", "replace", "latest_waits"]
)


@pytest.fixture
def hourly(schedules):
    return Hourly(schedules)


@pytest.fixture
def behind(hourly):
    """Provide the hourly schedule after it has missed four hours."""
    miss_four_hours(hourly)
    return hourly


@exclusive
def test_runs_of_two_thirds_of_the_interval_lose_no_tick(hourly, options):
    hourly.define(starting_deadline_ms=MINUTE, **options)
    hourly.fail_hours(6)
    hourly.repair()
    hourly.work(15, minutes_per_run=40)
    assert sorted(hourly.completed) == list(range(1, 21))
    assert (hourly.progress.state, hourly.progress.skipped) == (RepairState.COMPLETED, 0)
    assert hourly.delay_ms == 0


@pytest.mark.parametrize(
    "options", [{"concurrency_policy": Concurrency.COALESCE}, {"latest_waits": True}]
)
def test_repair_leaves_a_single_worker_time_for_the_regular_runs(hourly, options):
    hourly.has_one_slot = True
    hourly.define(**options)
    hourly.fail_hours(6)
    hourly.repair()
    hourly.work(15, minutes_per_run=40)
    assert sorted(hourly.completed) == list(range(1, 21))


def test_repair_ends_although_a_single_worker_never_catches_up(hourly):
    hourly.has_one_slot = True
    hourly.define()
    hourly.fail_hours(3)
    hourly.repair()
    hourly.work(24, minutes_per_run=70)
    assert hourly.progress.state is RepairState.COMPLETED


@exclusive
@pytest.mark.parametrize("minutes", [60, 90, 200])
def test_repair_ends_although_the_runs_leave_no_time(hourly, options, minutes):
    hourly.define(**options)
    hourly.fail_hours(3)
    hourly.repair()
    hourly.work(40, minutes_per_run=minutes)
    assert (hourly.progress.state, hourly.progress.completed) == (RepairState.COMPLETED, 3)


@pytest.mark.parametrize(("options", "skipped"), [(FORBID, [3]), (REPLACE, [4])])
def test_slow_schedule_reports_its_skipped_ticks_and_is_on_time_again(hourly, options, skipped):
    hourly.define(**options)
    hourly.fail_hours(1)
    hourly.repair()
    hourly.work(3.5, minutes_per_run=90)
    assert hourly.ticks(Outcome.SKIPPED) == skipped
    hourly.work(2, minutes_per_run=90)
    assert hourly.progress.skipped == 1
    assert hourly.delay_ms == 0


def test_delayed_run_is_replaced_after_one_full_interval_and_costs_no_other_tick(hourly):
    hourly.define(**REPLACE)
    hourly.fail_hours(1)
    hourly.repair()
    hourly.work(4.5, minutes_per_run=210)
    assert hourly.interrupted == [60]
    hourly.work(0.5)
    assert hourly.completed == [1, 3, 4, 5]


@exclusive
def test_full_backlog_skips_its_oldest_ticks(hourly, schedules, options):
    hourly.define(**options)
    hourly.fail_hours(1)
    hourly.repair()
    schedules.after(103 * HOUR, 10 * HOUR)
    assert hourly.ticks(Outcome.SKIPPED) == [2, 3, 4]
    assert hourly.progress.skipped == 3
    hourly.work(0.5)
    assert hourly.completed == [1, 5, 6]


@pytest.mark.parametrize(
    ("catch_up", "completed", "missed"),
    [
        (CatchUp.NONE, [1, 2, 3], [4, 5]),
        (CatchUp.LATEST, [1, 2, 3, 5], [4]),
        (CatchUp.ALL, [1, 2, 3, 4, 5], []),
    ],
)
def test_downtime_affects_only_its_own_ticks(hourly, schedules, catch_up, completed, missed):
    hourly.define(catch_up=catch_up, **FORBID)
    hourly.fail_hours(1)
    hourly.repair()
    schedules.after(2 * HOUR, HOUR)
    schedules.down(2 * HOUR + MINUTE)
    hourly.work(1)
    assert hourly.completed == completed
    assert hourly.ticks(Outcome.MISSED) == missed
    assert schedules.get().missed_count == len(missed)


@exclusive
@pytest.mark.parametrize("is_backfilled", [False, True])
def test_next_tick_cancels_a_repair_run_in_an_old_queue(hourly, schedules, options, is_backfilled):
    hourly.define(**options)
    hourly.fail_hours(1)
    if is_backfilled:
        schedules.send(TriggerScheduler("s", tick_at_ms=START_MS + HOUR))
        hourly.fail_next()
    hourly.repair()
    hourly.define("new", **options)
    hourly.work(3)
    assert hourly.completed == [2, 3]
    assert hourly.ticks(Outcome.CANCELLED) == [1]
    assert hourly.progress.state is RepairState.STOPPED
    assert "a queue that the scheduler no longer uses" in hourly.progress.failure


@pytest.mark.parametrize("options", [FORBID, REPLACE])
def test_clean_up_in_an_old_queue_does_not_stop_the_schedule(hourly, store, options):
    def define(queue):
        load = graphs.step("load", job={"queue": queue})
        tidy = graphs.step("tidy", job={"queue": queue})
        graphs.store_template(store, "nightly", load, finally_steps=[tidy])
        hourly.define(queue, job=None, flow=FlowTarget("nightly"), **options)

    define("old")
    hourly.fail_hours(1)
    hourly.work(0.5)
    assert hourly.repair(include=(Inclusion.COMPENSATED,)).selected == 1
    define("new")
    hourly.work(2)
    assert hourly.ticks(Outcome.COMPLETED) == [2, 3]


@pytest.mark.parametrize("policy", [Concurrency.ALLOW, Concurrency.COALESCE])
def test_repair_reports_a_stranded_run_that_delays_no_tick(hourly, schedules, policy):
    hourly.define(concurrency_policy=policy)
    hourly.fail_hours(1)
    hourly.repair()
    hourly.define("new", concurrency_policy=policy)
    hourly.work(2)
    assert hourly.progress.state is RepairState.RUNNING
    assert "a queue that the scheduler no longer uses" in hourly.progress.message
    hourly.define(concurrency_policy=policy)
    schedules.after(1_000, 1_000)
    assert hourly.progress.message == ""


def test_repair_run_that_has_started_in_an_old_queue_may_finish(hourly):
    hourly.define(**FORBID)
    hourly.fail_hours(1)
    hourly.repair()
    hourly.work(0.5, minutes_per_run=90)
    hourly.define("new", **FORBID)
    hourly.work(1, minutes_per_run=90)
    assert hourly.completed == [1]


@pytest.mark.parametrize("options", [FORBID, REPLACE, {}])
def test_cancelling_ends_a_stranded_run_and_allows_a_new_repair(hourly, schedules, store, options):
    hourly.define(**options)
    hourly.fail_hours(1)
    hourly.repair()
    run = hourly.progress.run
    hourly.define("new", **options)
    schedules.send(CancelRepair("s"))
    assert store.state(run) == State.CANCELLED
    hourly.repair(include=(Inclusion.CANCELLED,), from_start=True)
    hourly.work(2)
    assert hourly.completed == [1, 2]


@pytest.mark.parametrize(("options", "completed"), [(FORBID, [1, 2, 3]), (REPLACE, [2, 3])])
def test_policy_applies_to_the_run_of_a_cancelled_repair(hourly, schedules, options, completed):
    hourly.define(**options)
    hourly.fail_hours(1)
    hourly.repair()
    hourly.work(2, minutes_per_run=200)
    schedules.send(CancelRepair("s"))
    hourly.work(1 / 6, minutes_per_run=200)
    hourly.work(0.5)
    assert hourly.completed == completed


@exclusive
@pytest.mark.parametrize("is_flow", [False, True])
def test_cancelling_lets_a_due_tick_go_before_an_unstarted_run(hourly, schedules, options, is_flow):
    if is_flow:
        graphs.store_template(hourly.store, "nightly", graphs.step("load", job={"queue": "old"}))
        options = options | {"job": None, "flow": FlowTarget("nightly")}
    hourly.define(**options)
    hourly.fail_hours(1)
    schedules.after(50 * MINUTE, 50 * MINUTE)
    hourly.repair()
    schedules.after(20 * MINUTE, 10 * MINUTE)
    schedules.send(CancelRepair("s"))
    schedules.fire()
    assert hourly.ticks(Outcome.CANCELLED) == [1]
    assert "had not started" in hourly.progress.failure
    hourly.work(0.5)
    assert hourly.completed == [2]


def test_cancelling_spares_a_flow_between_its_steps(hourly, schedules, store):
    load = graphs.step("load", job={"queue": "old"})
    publish = graphs.step("publish", "load", job={"queue": "old"})
    graphs.store_template(store, "nightly", load, publish)
    hourly.define(job=None, flow=FlowTarget("nightly"), **FORBID)
    hourly.fail_hours(1)
    schedules.after(MINUTE, MINUTE)
    hourly.repair()
    hourly.work(1 / 6)
    schedules.after(HOUR, HOUR)
    schedules.send(CancelRepair("s"))
    schedules.fire()
    assert hourly.progress.message == "its current run, which delays the regular ticks"
    hourly.work(0.5)
    assert hourly.ticks(Outcome.COMPLETED) == [1, 2]


def test_run_of_a_cancelled_repair_keeps_its_full_interval_under_replace(hourly, schedules):
    hourly.define(**REPLACE)
    hourly.fail_hours(1)
    hourly.work(0.5)
    hourly.repair()
    schedules.send(CancelRepair("s"))
    hourly.work(1.5, minutes_per_run=40)
    assert hourly.completed == [1, 2]


def test_new_repair_waits_for_the_run_of_a_cancelled_one(hourly, schedules):
    hourly.define(**FORBID)
    hourly.fail_hours(2)
    hourly.repair()
    schedules.send(CancelRepair("s"))
    assert hourly.repair().selected == 1
    hourly.work(0.5)
    assert hourly.completed == [1, 2]


def miss_four_hours(hourly, **options):
    hourly.define(**ALL, **options)
    hourly.schedules.down(4 * HOUR + 10 * MINUTE)


def test_tick_behind_an_outage_waits_for_the_run_that_it_interrupted(hourly, schedules):
    hourly.define(**ALL)
    schedules.after(HOUR, HOUR)
    schedules.down(3 * HOUR + 50 * MINUTE)
    hourly.work(4, minutes_per_run=20)
    assert hourly.completed == list(range(1, 9))


def test_tick_keeps_waiting_after_the_tick_of_the_outage_has_been_missed(hourly, schedules):
    hourly.define(starting_deadline_ms=80 * MINUTE, **ALL)
    schedules.after(HOUR, HOUR)
    schedules.down(HOUR + 10 * MINUTE)
    schedules.after(90 * MINUTE, 10 * MINUTE)
    assert hourly.ticks(Outcome.MISSED) == [2]
    hourly.work(1 / 3)
    assert hourly.completed == [1, 3]


def test_ticks_of_an_outage_run_in_turn_and_later_ones_follow(behind, schedules):
    behind.work(1, minutes_per_run=40)
    schedules.down(0)
    behind.work(8, minutes_per_run=40)
    assert behind.completed == list(range(1, 13))
    assert behind.delay_ms == 0


def test_slow_runs_skip_no_tick_of_an_outage_and_then_catch_up(behind):
    behind.work(30, minutes_per_run=90)
    assert behind.completed[:6] == [1, 2, 3, 4, 6, 8]
    assert behind.delay_ms == 0


def test_catching_up_continues_after_a_failure(behind):
    behind.fail_next()
    behind.work(1)
    assert behind.completed == [2, 3, 4, 5]


@pytest.mark.parametrize(
    ("options", "completed", "missed"),
    [
        ({"limit": 2}, [1, 2], []),
        ({"end_at_ms": START_MS + 3 * HOUR}, [1, 2, 3], []),
        ({"max_catch_up_runs": 2}, [3, 4, 5], [1, 2]),
        ({"starting_deadline_ms": 150 * MINUTE}, [2, 3, 4, 5], [1]),
    ],
)
def test_catching_up_obeys_the_limits(hourly, options, completed, missed):
    miss_four_hours(hourly, **options)
    hourly.work(1)
    assert hourly.completed == completed
    assert hourly.ticks(Outcome.MISSED) == missed
    assert hourly.ticks(Outcome.UNFINISHED) == []


def test_tick_of_an_outage_misses_its_deadline_while_it_waits(hourly, schedules):
    miss_four_hours(hourly, starting_deadline_ms=4 * HOUR)
    schedules.after(2 * HOUR, HOUR)
    hourly.work(0.5)
    assert hourly.completed == [1, 3, 4]
    assert hourly.ticks(Outcome.MISSED) == [2]


def test_suspension_skips_the_waiting_ticks(behind, schedules):
    schedules.send(SuspendScheduler("s", True))
    behind.work(0.5)
    schedules.send(SuspendScheduler("s", False))
    behind.work(0.5)
    assert behind.completed == [1, 5]
    assert behind.ticks(Outcome.SKIPPED) == [2, 3, 4]


@pytest.mark.parametrize(
    ("edit", "completed", "skipped"),
    [
        ({"description": "edited"}, [1, 2, 3, 4], []),
        ({"start_at_ms": START_MS + 3 * HOUR}, [1, 3, 4], [2]),
        ({"end_at_ms": START_MS + 3 * HOUR}, [1, 2, 3], []),
        ({"every_ms": 2 * HOUR}, [1, 2, 4], [3]),
        ({"every_ms": 3 * HOUR}, [1, 4], [2, 3]),
    ],
)
def test_edit_keeps_the_waiting_ticks_that_it_allows(behind, edit, completed, skipped):
    behind.define(**ALL, **edit)
    behind.work(4 / 6)
    assert behind.completed == completed
    assert behind.ticks(Outcome.SKIPPED) == skipped


def test_edit_keeps_a_shared_tick_without_firing_the_other_past_ones(hourly, schedules):
    hourly.define(**LATEST_WAITS)
    hourly.work(2.5, minutes_per_run=100)
    hourly.define(cron="0,10,20 * * * *", every_ms=0, **LATEST_WAITS)
    hourly.work(2 / 6)
    assert schedules.ticks() == [START_MS + HOUR, START_MS + 2 * HOUR]


def test_delayed_run_in_an_old_queue_is_replaced_after_its_interval(behind):
    behind.define("new", **ALL)
    behind.work(1.5)
    assert behind.completed == [2, 3, 4]


def test_waiting_tick_that_a_backfill_completes_does_not_run_again(behind, schedules, store):
    schedules.send(TriggerScheduler("s", tick_at_ms=START_MS + 3 * HOUR))
    for delivery in store.claim(10, "old"):
        store.settle(complete(delivery))
    behind.work(4 / 6)
    assert behind.completed == [2, 4]


def test_waiting_tick_does_not_start_beside_its_unfinished_backfill(behind, schedules, store):
    schedules.send(TriggerScheduler("s", tick_at_ms=START_MS + 2 * HOUR))
    [regular, backfill] = store.claim(10, "old")
    store.settle(complete(regular))
    schedules.after(MINUTE, MINUTE)
    store.settle(complete(backfill))
    behind.work(4 / 6)
    assert behind.completed == [3, 4]


def test_restore_forgets_the_waiting_ticks_because_they_may_have_run(behind, store):
    opening = store.reopen()
    store.store.finish_restore(opening, store.now_ms)
    behind.work(1)
    assert behind.completed == [1, 5]
    assert behind.ticks(Outcome.UNKNOWN) == [2, 3, 4]


def test_history_lists_and_counts_each_waiting_tick(behind, store):
    page = store.query(ListTicks("s", day_count=1))
    assert [hour_of(tick.at_ms) for tick in page.ticks] == [4, 3, 2, 1]
    assert "earlier run" in page.ticks[0].message
    assert page.days[0].unfinished == 4


@pytest.mark.parametrize("outcome", [Outcome.SKIPPED, Outcome.MISSED, Outcome.UNKNOWN])
def test_dropped_backlog_records_no_time_that_was_never_due(hourly, schedules, store, outcome):
    hourly.define(every_ms=2 * HOUR, **ALL)
    schedules.down(6 * HOUR + 10 * MINUTE)
    hourly.define(starting_deadline_ms=MINUTE, **ALL)
    if outcome is Outcome.SKIPPED:
        schedules.send(SuspendScheduler("s", True))
    elif outcome is Outcome.MISSED:
        schedules.fire()
    else:
        opening = store.reopen()
        store.store.finish_restore(opening, store.now_ms)
    assert hourly.ticks(outcome) == [4, 6]


@exclusive
def test_edit_during_a_delayed_run_neither_drops_nor_repeats_a_tick(schedules, store, options):
    schedules.define(every_ms=HOUR, job=new_job(policy=policy(max_attempts=1)), **options)
    schedules.after(HOUR, HOUR)
    store.settle(fail(store.start()))
    schedules.send(RepairScheduler("s", RepairOptions(0)))
    schedules.after(MINUTE, MINUTE)
    repaired = store.start()
    schedules.after(HOUR, MINUTE)
    store.settle(complete(repaired))
    schedules.after(MINUTE, MINUTE)
    delayed = store.start()
    schedules.define(every_ms=HOUR, description="edited", **options)
    store.settle(complete(delayed))
    schedules.after(HOUR, MINUTE)
    started = [repaired, delayed, *store.claim(9)]
    assert [(job.tick_at_ms - repaired.tick_at_ms) // HOUR for job in started] == [0, 1, 2]


def test_ticks_of_an_outage_wait_for_a_run_from_before_it(schedules, store):
    schedules.define(every_ms=HOUR, **ALL)
    schedules.after(HOUR, HOUR)
    running = store.start()
    schedules.down(2 * HOUR + MINUTE)
    schedules.after(MINUTE, MINUTE)
    assert store.claim(9) == []
    hours = []
    for _ in range(2):
        store.settle(complete(running))
        schedules.after(MINUTE, MINUTE)
        running = store.start()
        hours.append((running.tick_at_ms - schedules.ticks()[0]) // HOUR)
    assert hours == [1, 2]


def repair_again(hourly, **options):
    hourly.schedules.send(CancelRepair("s"))
    return hourly.repair(**options)


@exclusive
def test_run_of_a_cancelled_repair_costs_no_tick_after_another_repair_starts(hourly, options):
    hourly.define(**options)
    hourly.fail_hours(2)
    hourly.work(4 / 6)
    hourly.repair()
    hourly.work(1 / 6, minutes_per_run=30)
    assert repair_again(hourly, keep_going=True).selected == 1
    hourly.work(3, minutes_per_run=30)
    assert hourly.completed == [1, 2, 3, 4, 5]
    assert hourly.interrupted == []
    assert (hourly.progress.total, hourly.progress.completed) == (1, 1)


def test_failure_of_an_earlier_repairs_run_affects_no_tick_of_the_next_repair(hourly, schedules):
    hourly.define(**FORBID)
    hourly.fail_hours(2)
    schedules.send(RepairScheduler("s", RepairOptions(START_MS + 2 * HOUR)))
    schedules.fire()
    [delivery] = hourly.store.claim(10, "old")
    assert repair_again(hourly).selected == 1
    hourly.store.settle(fail(delivery))
    hourly.work(0.5)
    assert hourly.completed == [1]
    assert hourly.progress.state is RepairState.COMPLETED


@pytest.mark.parametrize("policy", [Concurrency.ALLOW, Concurrency.COALESCE])
def test_hung_run_of_a_cancelled_repair_delays_no_repair_under_other_policies(hourly, policy):
    hourly.define(concurrency_policy=policy)
    hourly.fail_hours(2)
    hourly.repair()
    assert len(hourly.store.claim(10, "old")) == 1
    repair_again(hourly)
    [delivery] = hourly.store.claim(10, "old")
    assert hour_of(delivery.tick_at_ms) == 2


def retry_after(hourly, minutes):
    """Fail the first run, and retry it some minutes later."""
    hourly.fail_hours(1)
    hourly.schedules.after(minutes * MINUTE, 10 * MINUTE)
    hourly.store.send(RetryJob(hourly.schedules.get().last_run))


@pytest.mark.parametrize(
    ("minutes", "completed", "skipped"), [(30, [1, 2, 3], []), (70, [1, 3], [2])]
)
def test_tick_waits_one_interval_for_a_retry_under_forbid(hourly, minutes, completed, skipped):
    hourly.define(**FORBID)
    retry_after(hourly, 50)
    hourly.work(7 / 6, minutes_per_run=minutes)
    hourly.work(0.5)
    assert hourly.completed == completed
    assert hourly.ticks(Outcome.SKIPPED) == skipped


def test_tick_waits_for_a_retry_only_until_its_deadline(hourly):
    hourly.define(starting_deadline_ms=5 * MINUTE, **FORBID)
    retry_after(hourly, 50)
    hourly.work(1, minutes_per_run=30)
    assert hourly.completed == [1]
    assert hourly.ticks(Outcome.MISSED) == [2]


def test_deadline_applies_again_to_the_retry_of_a_run_that_a_repair_delayed(hourly, schedules):
    hourly.define(starting_deadline_ms=5 * MINUTE, **FORBID)
    hourly.fail_hours(1)
    schedules.after(50 * MINUTE, 50 * MINUTE)
    hourly.repair()
    hourly.work(0.5, minutes_per_run=30)
    hourly.fail_next()
    schedules.after(30 * MINUTE, 10 * MINUTE)
    hourly.store.send(RetryJob(schedules.get().last_run))
    hourly.work(1, minutes_per_run=30)
    assert hourly.completed == [1, 2]
    assert hourly.ticks(Outcome.MISSED) == [3]


def test_tick_does_not_wait_for_a_retry_that_is_stuck_in_an_old_queue(hourly, schedules, store):
    hourly.define(**FORBID)
    schedules.after(HOUR, HOUR)
    run = schedules.get().last_run
    store.send(CancelJob(run))
    hourly.define("new", starting_deadline_ms=5 * MINUTE, **FORBID)
    schedules.after(50 * MINUTE, 50 * MINUTE)
    store.send(RetryJob(run))
    hourly.work(0.5)
    assert hourly.completed == [2]


def test_tick_waits_for_the_retry_of_a_trigger(hourly, schedules, store):
    hourly.define(**FORBID)
    schedules.after(50 * MINUTE, 50 * MINUTE)
    run = schedules.trigger()
    hourly.fail_next()
    store.send(RetryJob(run))
    hourly.work(1, minutes_per_run=30)
    assert hourly.completed == [0, 1]


@pytest.mark.parametrize("is_trigger", [False, True])
def test_tick_waits_for_the_retry_of_a_child_whose_tree_has_ended(schedules, store, is_trigger):
    child = node("child", policy=policy(max_attempts=1), on_failure=ChildFailure.IGNORE)
    templates.upsert(store, templates.spec(node("root", child), parameters=()))
    schedules.define(job=None, flow=FlowTarget("nightly"), every_ms=HOUR, **FORBID)
    if is_trigger:
        schedules.trigger()
    else:
        schedules.after(HOUR, HOUR)
    failed = store.start()
    store.settle(fail(failed))
    store.settle(complete(store.start()))
    schedules.after(50 * MINUTE, 50 * MINUTE)
    store.send(RetryJob(ref(failed)))
    retried = store.start()
    schedules.after(20 * MINUTE, 10 * MINUTE)
    store.settle(complete(retried))
    schedules.after(MINUTE, MINUTE)
    assert schedules.get().skipped_count == 0
    assert store.start().tick_at_ms == store.now_ms - 11 * MINUTE


def test_next_tick_still_replaces_a_retry(hourly):
    hourly.define(**REPLACE)
    retry_after(hourly, 50)
    hourly.work(1, minutes_per_run=30)
    assert hourly.interrupted == [10]


def test_trigger_with_nothing_waiting_still_costs_the_tick_that_it_overlaps(hourly, schedules):
    hourly.define(**FORBID)
    schedules.after(50 * MINUTE, 50 * MINUTE)
    schedules.trigger()
    hourly.work(1, minutes_per_run=30)
    assert hourly.ticks(Outcome.SKIPPED) == [1]


@pytest.mark.parametrize("minute", [5, 30])
def test_new_minute_leaves_the_waiting_ticks_to_a_repair(behind, schedules, minute):
    job = schedules.get().spec.job
    edited = schedules.upsert(job=job, every_ms=HOUR, offset_ms=minute * MINUTE, **ALL)
    assert "skips 3 waiting ticks" in edited.warnings[0]
    behind.work(7 / 6)
    assert behind.ticks(Outcome.SKIPPED) == [2, 3, 4]
    behind.repair(include=(Inclusion.SKIPPED,))
    behind.work(1)
    assert behind.progress.completed == 3
    assert behind.ticks(Outcome.SKIPPED) == []


def test_suspension_says_how_many_ticks_it_skips(behind, schedules):
    [warning] = schedules.send(SuspendScheduler("s", True)).warnings
    assert warning.startswith("Suspending s skips 3 waiting ticks.")
    assert schedules.get().health.undone.needs_attention
    assert schedules.send(SuspendScheduler("s", False)).warnings == ()


def test_dry_run_of_an_edit_names_the_ticks_that_it_would_skip(behind, schedules):
    warning, _ = schedules.upsert(every_ms=3 * HOUR, dry_run=True, **ALL).warnings
    assert "skips 2 waiting ticks" in warning
    assert behind.ticks(Outcome.SKIPPED) == []


def test_scheduler_reports_its_oldest_waiting_tick_as_the_next(behind, schedules):
    assert schedules.get().next_tick_at_ms == START_MS + 2 * HOUR


@pytest.mark.parametrize(
    ("catch_up", "completed", "missed"),
    [(CatchUp.NONE, [1], [2, 3]), (CatchUp.LATEST, [1, 3], [2])],
)
def test_catch_up_policy_applies_to_a_tick_that_waited_as_the_latest(
    hourly, schedules, catch_up, completed, missed
):
    hourly.define(catch_up=catch_up, **LATEST_WAITS)
    hourly.work(2.5, minutes_per_run=200)
    schedules.down(40 * MINUTE)
    hourly.work(0.5)
    assert hourly.completed == completed
    assert hourly.ticks(Outcome.MISSED) == missed


def test_repair_leaves_out_a_tick_whose_cancelled_handler_returned_meanwhile(
    hourly, schedules, store
):
    hourly.define()
    hourly.fail_hours(2)
    hourly.repair(include=(Inclusion.CANCELLED,))
    repaired = store.start("old")
    store.send(RetryJob(schedules.get().last_run))
    retried = store.start("old")
    store.send(CancelJob(ref(retried)))
    store.clock.advance(MINUTE)
    store.settle(complete(retried), complete(repaired))
    schedules.after(MINUTE, MINUTE)
    assert store.claim(9, "old") == []
    assert (hourly.progress.completed, hourly.progress.passed) == (1, 1)


def test_tick_that_waited_for_its_backfill_does_not_replace_a_newer_run(hourly, schedules, store):
    hourly.define(**REPLACE)
    hourly.fail_hours(1)
    hourly.repair()
    repaired = store.start("old")
    schedules.after(HOUR, HOUR)
    schedules.send(TriggerScheduler("s", tick_at_ms=START_MS + 2 * HOUR))
    backfill = store.start("old")
    store.settle(complete(repaired))
    schedules.after(HOUR, 10 * MINUTE)
    newer = store.start("old")
    store.settle(fail(backfill))
    schedules.after(MINUTE, MINUTE)
    assert not store.job(ref(newer)).cancel_requested
    assert hourly.ticks(Outcome.FAILED) == [2]


def test_advice_of_a_suspension_selects_only_the_ticks_that_were_waiting(behind, schedules):
    [warning] = schedules.send(SuspendScheduler("s", True)).warnings
    times = re.search(r"--from (\S+) --to (\S+) ", warning).groups()
    from_ms, to_ms = (round(datetime.fromisoformat(time).timestamp() * 1_000) for time in times)
    schedules.after(3 * HOUR, HOUR)
    schedules.send(SuspendScheduler("s", False))
    options = RepairOptions(from_ms, to_ms, include=(Inclusion.SKIPPED,))
    assert schedules.send(RepairScheduler("s", options)).selected == 3


def test_second_outage_drops_no_waiting_tick(hourly, schedules, store):
    hourly.define(**ALL)
    schedules.down(HOUR + 50 * MINUTE)
    delivery = store.start("old")
    schedules.after(15 * MINUTE, 5 * MINUTE)
    schedules.down(HOUR)
    store.settle(complete(delivery))
    hourly.work(5 / 6)
    assert hourly.ticks(Outcome.SKIPPED) == []
    assert hourly.completed == [2, 3]
