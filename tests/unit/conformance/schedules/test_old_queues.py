"""Runs that block a schedule from a queue which it no longer uses."""

import pytest

from anvilmq_broker.domain.messages.flows import CancelFlow
from anvilmq_broker.domain.messages.graphs import RunLimit
from anvilmq_broker.domain.messages.repairs import Action, Inclusion
from anvilmq_broker.domain.messages.schedulers import FlowTarget, TriggerScheduler
from anvilmq_broker.domain.messages.templates import TemplateSpec, UpsertTemplate
from anvilmq_broker.domain.messages.tick_history import ListTicks, Outcome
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


def correct_queue(schedules, define):
    """Start a run in the old queue, and correct the template before the next tick."""
    hourly = Hourly(schedules)
    define(hourly, "old")
    schedules.after(HOUR, HOUR)
    schedules.after(MINUTE, MINUTE)
    for delivery in schedules.store.claim(1, "first"):
        schedules.store.settle(complete(delivery))
    define(hourly, "new")
    return hourly


def cancel_tick(store, index):
    store.send(CancelFlow(store.query(ListTicks("s")).ticks[index].run))


@pytest.mark.parametrize("define", [nested, nested_first, with_slot])
def test_broker_does_not_cancel_a_run_that_is_not_stranded_or_blocks_no_tick(schedules, define):
    hourly = correct_queue(schedules, define)
    schedules.after(5 * HOUR, HOUR)
    assert hourly.ticks(Outcome.CANCELLED) == []
    assert hourly.ticks(Outcome.COMPLETED) == []


@pytest.mark.parametrize("define", [nested, nested_first, with_slot])
def test_cancelling_and_repairing_from_the_start_recovers_the_tick(schedules, store, define):
    hourly = correct_queue(schedules, define)
    cancel_tick(store, 0)
    [planned] = hourly.repair(include=(Inclusion.CANCELLED,)).ticks
    assert planned.action is Action.NONE
    assert planned.reason == (
        "a retry would wait in queue 'old', which the scheduler no longer uses; "
        "add --include old-queue; --from-start would start a new run"
    )
    hourly.repair(include=(Inclusion.CANCELLED,), from_start=True)
    store.settle(*map(complete, store.claim(1, "first")))
    graphs.run_deferred_work(store)
    store.settle(complete(store.start("new")))
    assert hourly.ticks(Outcome.COMPLETED) == [1]


def test_run_in_the_new_queue_of_a_nested_template_is_not_cancelled(schedules, store):
    hourly = Hourly(schedules)
    nested_first(hourly, "old")
    graphs.store_template(store, "inner", graphs.step("load", job={"queue": "new"}))
    schedules.after(2 * HOUR, HOUR)
    assert hourly.ticks(Outcome.UNFINISHED) == [1]
    assert hourly.ticks(Outcome.SKIPPED) == [2]


@pytest.mark.parametrize("define", [nested, nested_first, with_slot])
def test_run_in_a_current_queue_is_never_cancelled(schedules, define):
    hourly = correct_queue(schedules, define)
    define(hourly, "old")
    schedules.after(2 * HOUR, HOUR)
    assert hourly.ticks(Outcome.CANCELLED) == []


@pytest.mark.parametrize("policy", [Concurrency.ALLOW, Concurrency.FORBID, Concurrency.COALESCE])
def test_backfill_in_an_old_queue_keeps_its_slot_until_it_is_cancelled(schedules, store, policy):
    hourly = Hourly(schedules)
    with_slot(hourly, "old", concurrency_policy=policy)
    backfill = schedules.send(TriggerScheduler("s", tick_at_ms=store.now_ms - HOUR)).run
    with_slot(hourly, "new", concurrency_policy=policy)
    schedules.after(2 * HOUR, HOUR)
    assert store.claim(9, "new") == []
    store.send(CancelFlow(backfill))
    assert len(store.claim(9, "new")) == 1


def test_tick_replaces_a_stranded_run_that_holds_the_slot(schedules, store):
    hourly = Hourly(schedules)
    with_slot(hourly, "old", concurrency_policy=Concurrency.FORBID)
    schedules.after(HOUR, HOUR)
    with_slot(hourly, "new", concurrency_policy=Concurrency.FORBID)
    schedules.after(HOUR, HOUR)
    assert hourly.ticks(Outcome.CANCELLED) == [1]
    assert len(store.claim(9, "new")) == 1


def test_run_that_leaves_a_slot_free_is_not_cancelled(schedules):
    hourly = correct_queue(schedules, lambda hourly, queue: with_slot(hourly, queue, 2))
    schedules.after(HOUR, HOUR)
    assert hourly.ticks(Outcome.CANCELLED) == []


@pytest.mark.parametrize("policy", [Concurrency.FORBID, Concurrency.REPLACE])
@pytest.mark.parametrize(("cleanup_queue", "count"), [("locks", 1), ("old", 0)])
def test_tick_waits_for_clean_up_unless_it_is_in_the_old_queue(
    schedules, store, policy, cleanup_queue, count
):
    def define(hourly, queue):
        load = graphs.step("load", job={"queue": queue})
        unlock = graphs.step("unlock", job={"queue": cleanup_queue.replace("old", queue)})
        graphs.store_template(store, "outer", load, finally_steps=[unlock])
        hourly.define("new", job=None, flow=FlowTarget("outer"), concurrency_policy=policy)

    correct_queue(schedules, define)
    schedules.after(HOUR, HOUR)
    cleanups = store.claim(9, "locks")
    assert len(cleanups) == count
    store.settle(*map(complete, cleanups))
    schedules.after(MINUTE, MINUTE)
    assert len(store.claim(9, "new")) == 1


def repair_in_old_queue(schedules, policy):
    """Fail a run, move its template to another queue, and retry the run in a repair."""
    hourly = Hourly(schedules)
    with_slot(hourly, "old", concurrency_policy=policy)
    schedules.after(HOUR, HOUR)
    schedules.store.settle(fail(schedules.store.start("old")))
    with_slot(hourly, "new", concurrency_policy=policy)
    hourly.repair(include=(Inclusion.OLD_QUEUE,))
    return hourly


@pytest.mark.parametrize("policy", [Concurrency.FORBID, Concurrency.REPLACE])
def test_repair_that_no_old_worker_starts_does_not_stop_the_schedule(schedules, policy):
    hourly = repair_in_old_queue(schedules, policy)
    hourly.work(2.5)
    assert hourly.ticks(Outcome.CANCELLED) == [1]
    assert hourly.completed == [2, 3]


def test_repair_whose_last_worker_returned_its_job_waits_to_be_cancelled(schedules, store):
    hourly = repair_in_old_queue(schedules, Concurrency.FORBID)
    store.settle(release(store.start("old")))
    hourly.work(1.5)
    assert hourly.completed == []
    cancel_tick(store, -1)
    hourly.work(1)
    assert hourly.completed == [2, 3]


def test_old_worker_has_until_the_next_tick_to_start_a_repair(schedules, store):
    hourly = repair_in_old_queue(schedules, Concurrency.FORBID)
    schedules.after(50 * MINUTE, 10 * MINUTE)
    delivery = store.start("old")
    schedules.after(20 * MINUTE, 10 * MINUTE)
    store.settle(complete(delivery))
    hourly.work(0.5)
    assert hourly.ticks(Outcome.COMPLETED) == [1, 2]


def test_repair_whose_old_queue_lacks_the_handler_costs_no_tick(schedules, store):
    hourly = repair_in_old_queue(schedules, Concurrency.FORBID)
    store.settle(release(store.start("old"), no_handler=True))
    schedules.after(HOUR, HOUR)
    while deliveries := store.claim(1, "old"):
        store.settle(release(deliveries[0], no_handler=True))
    hourly.work(1.5)
    assert hourly.ticks(Outcome.FAILED) == [1]
    assert hourly.completed == [2, 3]


def test_backfill_of_a_completed_tick_keeps_its_slot(schedules, store):
    # The tick would still count as completed, so no repair could recover this work.
    hourly = Hourly(schedules)
    with_slot(hourly, "old")
    schedules.after(HOUR, HOUR)
    store.settle(complete(store.start("old")))
    schedules.send(TriggerScheduler("s", tick_at_ms=store.now_ms))
    with_slot(hourly, "new")
    schedules.after(2 * HOUR, HOUR)
    assert len(store.claim(1, "old")) == 1
