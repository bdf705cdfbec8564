"""Runs that block a schedule from a queue which it no longer uses."""

import math

import pytest

from anvilmq_broker.domain.messages.graphs import RunLimit
from anvilmq_broker.domain.messages.queues import ApplyQueue, QueueSettings
from anvilmq_broker.domain.messages.schedulers import FlowTarget, TriggerScheduler
from anvilmq_broker.domain.messages.templates import TemplateSpec, UpsertTemplate
from anvilmq_broker.domain.messages.tick_history import Outcome
from anvilmq_broker.domain.state import Concurrency
from tests.support import graphs
from tests.support.bundles import complete, fail, release
from tests.support.rules import rule
from tests.unit.conformance.schedules.hourly import Hourly
from tests.unit.conformance.scheduling import HOUR, MINUTE

pytestmark = rule("6.6")


def nested(hourly, queue):
    graphs.store_template(hourly.store, "inner", graphs.step("load", job={"queue": queue}))
    first = graphs.step("first", job={"queue": "first"})
    graphs.store_template(hourly.store, "outer", first, graphs.step("n", "first", template="inner"))
    hourly.define("new", job=None, flow=FlowTarget("outer"), concurrency_policy=Concurrency.FORBID)


def nested_first(hourly, queue):
    """These nested steps are created with their run, unlike those that depend on another step."""
    graphs.store_template(hourly.store, "inner", graphs.step("load", job={"queue": queue}))
    graphs.store_template(hourly.store, "outer", graphs.step("n", template="inner"))
    hourly.define("new", job=None, flow=FlowTarget("outer"), concurrency_policy=Concurrency.FORBID)


def with_slot(hourly, queue, limit=1, **fields):
    load = graphs.step("load", job={"queue": queue})
    spec = TemplateSpec(graphs.template_nodes(load), concurrency=RunLimit("outer", limit))
    hourly.store.send(UpsertTemplate("outer", spec))
    hourly.define("new", job=None, flow=FlowTarget("outer"), **fields)


def correct_queue(schedules, define, unserved_ms):
    """Start a run in the old queue, and correct the template before the next tick."""
    hourly = Hourly(schedules)
    schedules.store.store.unserved_ms = lambda _queue: unserved_ms
    define(hourly, "old")
    schedules.after(HOUR, HOUR)
    schedules.after(MINUTE, MINUTE)
    for delivery in schedules.store.claim(1, "first"):
        schedules.store.settle(complete(delivery))
    define(hourly, "new")
    return hourly


@pytest.mark.parametrize("define", [nested, nested_first, with_slot])
@pytest.mark.parametrize(("unserved_ms", "cancelled"), [(math.inf, [1]), (HOUR - 1, [])])
def test_run_is_cancelled_after_a_whole_interval_without_a_worker(
    schedules, define, unserved_ms, cancelled
):
    hourly = correct_queue(schedules, define, unserved_ms)
    schedules.after(HOUR, HOUR)
    assert hourly.ticks(Outcome.CANCELLED) == cancelled


@pytest.mark.parametrize("define", [nested, nested_first, with_slot])
def test_interval_counts_only_while_the_broker_is_up(schedules, define):
    hourly = correct_queue(schedules, define, math.inf)
    schedules.serving_since_ms = schedules.store.now_ms
    schedules.after(59 * MINUTE, 59 * MINUTE)
    assert hourly.ticks(Outcome.CANCELLED) == []
    schedules.after(HOUR, HOUR)
    assert hourly.ticks(Outcome.CANCELLED) == [1]


def test_run_in_the_new_queue_of_a_nested_template_is_not_cancelled(schedules, store):
    hourly = Hourly(schedules)
    nested_first(hourly, "old")
    graphs.store_template(store, "inner", graphs.step("load", job={"queue": "new"}))
    schedules.after(2 * HOUR, HOUR)
    assert hourly.ticks(Outcome.UNFINISHED) == [1]
    assert hourly.ticks(Outcome.SKIPPED) == [2]


@pytest.mark.parametrize("define", [nested, nested_first, with_slot])
def test_run_in_a_current_queue_is_never_cancelled(schedules, define):
    hourly = correct_queue(schedules, define, math.inf)
    define(hourly, "old")
    schedules.after(2 * HOUR, HOUR)
    assert hourly.ticks(Outcome.CANCELLED) == []


@pytest.mark.parametrize(("unserved_ms", "started"), [(math.inf, 1), (0, 0)])
def test_abandoned_backfill_gives_up_its_slot(schedules, store, unserved_ms, started):
    hourly = Hourly(schedules)
    store.store.unserved_ms = lambda _queue: unserved_ms
    with_slot(hourly, "old")
    schedules.send(TriggerScheduler("s", tick_at_ms=store.now_ms - HOUR))
    with_slot(hourly, "new")
    schedules.after(HOUR, HOUR)
    assert len(store.claim(9, "new")) == started


def test_one_tick_clears_the_runs_that_wait_behind_an_abandoned_one(schedules, store):
    hourly = Hourly(schedules)
    store.store.unserved_ms = lambda _queue: math.inf
    with_slot(hourly, "old")
    schedules.after(5 * HOUR, HOUR)
    with_slot(hourly, "new")
    schedules.after(HOUR, HOUR)
    assert hourly.ticks(Outcome.CANCELLED) == [1, 2, 3, 4, 5]
    assert len(store.claim(9, "new")) == 1


def test_backfill_does_not_inherit_the_slot_of_a_replaced_run(schedules, store):
    hourly = Hourly(schedules)
    store.store.unserved_ms = lambda _queue: math.inf
    with_slot(hourly, "old", concurrency_policy=Concurrency.FORBID)
    schedules.after(HOUR, HOUR)
    schedules.send(TriggerScheduler("s", tick_at_ms=store.now_ms - HOUR))
    with_slot(hourly, "new", concurrency_policy=Concurrency.FORBID)
    schedules.after(HOUR, HOUR)
    assert len(store.claim(9, "new")) == 1


@pytest.mark.parametrize("policy", [Concurrency.FORBID, Concurrency.COALESCE])
def test_slot_is_freed_for_a_run_that_is_already_in_line(schedules, store, policy):
    hourly = Hourly(schedules)
    store.store.unserved_ms = lambda _queue: 0
    with_slot(hourly, "old", concurrency_policy=policy)
    schedules.send(TriggerScheduler("s", tick_at_ms=store.now_ms - HOUR))
    with_slot(hourly, "new", concurrency_policy=policy)
    schedules.after(2 * HOUR, HOUR)
    assert store.claim(9, "new") == []
    store.store.unserved_ms = lambda _queue: math.inf
    schedules.after(HOUR, HOUR)
    assert len(store.claim(9, "new")) == 1


def test_next_holder_in_another_old_queue_gets_time_for_a_worker(schedules, store):
    hourly = Hourly(schedules)
    store.store.unserved_ms = lambda _queue: math.inf
    with_slot(hourly, "old")
    schedules.after(HOUR, HOUR)
    with_slot(hourly, "on-demand")
    schedules.trigger()
    with_slot(hourly, "new")
    schedules.after(HOUR, HOUR)
    assert len(store.claim(9, "on-demand")) == 1


def test_run_that_leaves_a_slot_free_is_not_cancelled(schedules):
    hourly = correct_queue(schedules, lambda hourly, queue: with_slot(hourly, queue, 2), math.inf)
    schedules.after(HOUR, HOUR)
    assert hourly.ticks(Outcome.CANCELLED) == []


@pytest.mark.parametrize("policy", [Concurrency.FORBID, Concurrency.REPLACE])
@pytest.mark.parametrize(("cleanup_queue", "count"), [("locks", 1), ("old", 0)])
def test_clean_up_runs_unless_it_is_in_the_old_queue(
    schedules, store, policy, cleanup_queue, count
):
    def define(hourly, queue):
        load = graphs.step("load", job={"queue": queue})
        unlock = graphs.step("unlock", job={"queue": cleanup_queue.replace("old", queue)})
        graphs.store_template(store, "outer", load, finally_steps=[unlock])
        hourly.define("new", job=None, flow=FlowTarget("outer"), concurrency_policy=policy)

    correct_queue(schedules, define, math.inf)
    schedules.after(HOUR, HOUR)
    cleanups = store.claim(9, cleanup_queue)
    assert len(cleanups) == count
    for delivery in cleanups:
        store.settle(complete(delivery))
    schedules.after(MINUTE, MINUTE)
    assert len(store.claim(9, "new")) == 1


def test_job_that_has_only_just_become_due_may_still_get_a_worker(schedules, store):
    hourly = Hourly(schedules)
    store.store.unserved_ms = lambda _queue: math.inf
    nested(hourly, "old")
    schedules.after(HOUR + 59 * MINUTE, MINUTE)
    store.settle(complete(store.start("first")))
    nested(hourly, "new")
    schedules.after(MINUTE, MINUTE)
    assert hourly.ticks(Outcome.CANCELLED) == []


@pytest.mark.parametrize("define", [nested, nested_first, with_slot])
def test_run_in_a_paused_queue_is_not_cancelled(schedules, store, define):
    hourly = correct_queue(schedules, define, math.inf)
    store.send(ApplyQueue("old", QueueSettings(), paused=True))
    schedules.after(HOUR, HOUR)
    assert hourly.ticks(Outcome.CANCELLED) == []


def repair_in_old_queue(schedules, policy):
    """Fail a run, move its template to another queue, and retry the run in a repair."""
    hourly = Hourly(schedules)
    schedules.store.store.unserved_ms = lambda _queue: 0
    with_slot(hourly, "old", concurrency_policy=policy)
    schedules.after(HOUR, HOUR)
    schedules.store.settle(fail(schedules.store.start("old")))
    with_slot(hourly, "new", concurrency_policy=policy)
    hourly.repair()
    return hourly


@pytest.mark.parametrize("policy", [Concurrency.FORBID, Concurrency.REPLACE, Concurrency.ALLOW])
def test_repair_whose_last_worker_returned_its_job_does_not_stop_the_schedule(
    schedules, store, policy
):
    hourly = repair_in_old_queue(schedules, policy)
    store.settle(release(store.start("old")))
    store.store.unserved_ms = lambda _queue: math.inf
    hourly.work(2.5)
    assert hourly.ticks(Outcome.CANCELLED) == [1]
    assert hourly.completed == [2, 3]


def test_repair_in_an_old_queue_with_a_busy_worker_is_not_cancelled(schedules, store):
    hourly = repair_in_old_queue(schedules, Concurrency.FORBID)
    schedules.after(70 * MINUTE, 10 * MINUTE)
    store.settle(complete(store.start("old")))
    hourly.work(0.5)
    assert hourly.ticks(Outcome.COMPLETED) == [1, 2]


def test_repair_whose_old_queue_lacks_the_handler_costs_no_tick(schedules, store):
    hourly = repair_in_old_queue(schedules, Concurrency.FORBID)
    schedules.after(HOUR, HOUR)
    while deliveries := store.claim(1, "old"):
        store.settle(release(deliveries[0], no_handler=True))
    hourly.work(1.5)
    assert hourly.ticks(Outcome.FAILED) == [1]
    assert hourly.completed == [2, 3]


def test_backfill_of_a_completed_tick_keeps_its_slot(schedules, store):
    # The tick would still count as completed, so no repair could recover this work.
    hourly = Hourly(schedules)
    store.store.unserved_ms = lambda _queue: math.inf
    with_slot(hourly, "old")
    schedules.after(HOUR, HOUR)
    store.settle(complete(store.start("old")))
    schedules.send(TriggerScheduler("s", tick_at_ms=store.now_ms))
    with_slot(hourly, "new")
    schedules.after(2 * HOUR, HOUR)
    assert len(store.claim(1, "old")) == 1
