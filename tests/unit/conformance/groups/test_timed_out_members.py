"""A job whose handler outlives its timeout blocks its group, until a request names that job."""

import pytest

from anvilmq_broker.domain.messages.admin import BulkAction
from anvilmq_broker.domain.messages.flows import CancelFlow
from anvilmq_broker.domain.messages.jobs import CancelJob
from anvilmq_broker.domain.state import Concurrency, State
from tests.support.bulk_actions import run_bulk
from tests.support.bundles import complete, lease, ref
from tests.support.durable import call, for_call, suspend
from tests.support.graphs import add_graph, step
from tests.support.rules import rule
from tests.support.trees import add_flow, node
from tests.unit.conformance.grouping import member, members, run_all
from tests.unit.conformance.scheduling import Schedules

pytestmark = [rule("1.4"), pytest.mark.usefixtures("consistent_store")]


def time_out(store, running):
    store.reap(timed_out=[lease(running)], stoppable=[running.token])


def test_job_is_reported_as_blocked_until_its_handler_stops(store):
    first, _ = store.add(*members("a1 a2"))
    running = store.start()
    time_out(store, running)
    store.reopen()
    (blocked,) = store.store.blocked_jobs()
    assert (blocked.job, blocked.reason) == (first, "TimedOut")
    assert "blocks group 'a'" in blocked.message
    assert "anvilmq job cancel" in blocked.message
    store.settle(complete(running))
    assert store.store.blocked_jobs() == []


def test_job_without_a_group_is_not_reported(store):
    store.add_one()
    time_out(store, store.start())
    assert store.store.blocked_jobs() == []


@pytest.mark.parametrize("was_cancelled", [False, True])
def test_cancellation_by_id_frees_the_group_and_warns(store, was_cancelled):
    first, _ = store.add(*members("a1 a2"))
    running = store.start()
    if was_cancelled:
        assert store.cancel(first).warnings == ()
    time_out(store, running)
    assert run_all(store) == ""
    result = store.cancel(first)
    assert (result.state, result.signalled) == (State.CANCELLED, False)
    assert "its handler may still be running" in result.warnings[0]
    assert run_all(store) == "a2"


@pytest.mark.parametrize(
    "cancel",
    [
        lambda store, flow: store.send(CancelFlow(flow.ref)),
        lambda store, flow: store.send(CancelJob(flow.ref, cascade=True)),
        lambda store, flow: store.send(CancelJob(flow["a1"], handler_removed=True)),
        lambda store, _: run_bulk(store, BulkAction.CANCEL, states=[State.ACTIVE], force=True),
    ],
    ids=["flow", "parent", "removed handler", "filter"],
)
def test_other_cancellations_do_not_start_the_next_job(store, cancel):
    flow = add_flow(store, node("parent", node("a1", group_id="a")))
    store.add(member("a2"))
    time_out(store, store.start())
    cancel(store, flow)
    assert flow.job("a1").cancel_requested
    assert run_all(store) == ""


def test_cancelling_the_caller_does_not_start_the_next_job(store):
    caller = store.add_one(queue="callers")
    calling = store.start("callers")
    call(store, calling, node("a1", group_id="a"), cancel_with_caller=True)
    store.settle(suspend(calling, for_call("a1")))
    store.add(member("a2"))
    running = store.start()
    time_out(store, running)
    store.cancel(caller)
    assert store.job(ref(running)).cancel_requested
    assert run_all(store) == ""


def test_deadline_of_a_graph_does_not_start_the_next_job(store):
    graph = add_graph(store, step("a1", job={"group_id": "a"}), timeout_ms=1_000)
    running = store.start()
    store.add(member("a2"))
    time_out(store, running)
    store.clock.advance(1_000)
    store.reap(expired=[graph.ref])
    assert store.job(ref(running)).cancel_requested
    assert run_all(store) == ""


def test_replacing_a_scheduled_run_does_not_start_the_next_job(store):
    schedulers = Schedules(store)
    schedulers.define(job=member("a1"), concurrency_policy=Concurrency.REPLACE)
    schedulers.after(1_000)
    running = store.start()
    store.add(member("a2"))
    time_out(store, running)
    schedulers.after(1_000)
    assert store.job(ref(running)).cancel_requested
    assert run_all(store) == ""
