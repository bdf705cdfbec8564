"""Durable handlers that run as steps of a graph."""

import pytest

from anvilmq_broker.domain.messages.checkpoints import Kind, SendSignal, Status
from anvilmq_broker.domain.messages.flows import RetryFlow
from anvilmq_broker.domain.messages.jobs import RetryJob
from anvilmq_broker.domain.state import ChildFailure
from tests.support.bundles import complete, fail
from tests.support.durable import call, for_call, for_signal, record, save, sleep, suspend
from tests.support.graphs import add_graph, step
from tests.support.rules import rule
from tests.support.trees import node

pytestmark = pytest.mark.usefixtures("consistent_store")


def call_a_child(store, graph, name):
    running = graph.start(name)
    (child,) = call(store, running, node("child", queue="other")).nodes
    store.settle_one(suspend(running, for_call("child")))
    return child


@rule("9.6")
def test_a_suspended_item_counts_toward_parallelism(store, clock):
    graph = add_graph(store, step("each", data="$(item)", for_each=[1, 2], parallelism=1))
    store.settle_one(suspend(graph.start("each"), sleep("nap", 1_000)))
    assert store.claim() == []
    clock.advance(1_000)
    assert [graph.complete("each", result) for result in "ab"] == [1, 2]
    assert graph.result() == {"each": ["a", "b"]}


def test_a_step_keeps_a_signal_that_arrives_before_it_is_released(store):
    graph = add_graph(store, step("a"), step("b", "a"))
    store.send(SendSignal(graph["b"], "go", b"1"))
    assert graph.states()["b"] == "waiting_children"
    graph.complete("a")
    store.settle_one(suspend(graph.start("b"), for_signal("go")))
    graph.complete("b")
    assert graph.states()[""] == "completed"


@pytest.mark.parametrize("options", [{}, {"for_each": [1]}])
def test_a_failed_call_that_the_handler_catches_does_not_fail_the_flow(store, options):
    graph = add_graph(store, step("a", **options), step("b", "a"))
    call_a_child(store, graph, "a")
    store.settle_one(fail(store.start("other"), non_retryable=True))
    graph.complete("a")
    graph.complete("b")
    assert graph.states()[""] == "completed"


@rule("9.9")
def test_a_cancelled_flow_resumes_a_caller_and_its_child_when_retried(store):
    graph = add_graph(store, step("a"), step("b", "a"))
    child = call_a_child(store, graph, "a")
    store.cancel(graph.ref)
    assert store.state(child).name == "CANCELLED"
    store.send(RetryFlow(graph.ref))
    store.settle_one(complete(store.start("other")))
    graph.complete("a")
    graph.complete("b")
    assert graph.states()[""] == "completed"


@rule("9.9")
@pytest.mark.parametrize(
    ("retried", "restart", "is_kept"), [("b", False, True), ("b", True, False), ("a", False, False)]
)
def test_checkpoints_survive_a_retry_unless_the_step_restarts(store, retried, restart, is_kept):
    graph = add_graph(store, step("a"), step("b", "a"))
    graph.complete("a")
    child = call_a_child(store, graph, "b")
    store.settle_one(complete(store.start("other")))
    running = graph.start("b")
    save(store, running, "saved")
    store.settle_one(fail(running))
    store.send(RetryJob(graph[retried], restart=restart, force=True))
    if retried == "a":
        graph.complete("a")
    assert (bool(graph.start("b").checkpoints), store.exists(child)) == (is_kept, is_kept)


@rule("10.6")
def test_retry_of_a_caller_repeats_only_the_failed_jobs_of_its_called_tree(store):
    graph = add_graph(store, step("work"))
    running = graph.start("work")
    declined = node("declined", queue="other", on_failure=ChildFailure.FAIL_PARENT)
    call(store, running, node("sum", node("paid", queue="other"), declined, queue="other"))
    store.settle(complete(graph.start("paid", "other")))
    store.settle(fail(graph.start("declined", "other"), non_retryable=True))
    record(store, running, Kind.CALL, "sum", Status.FAILED)
    store.settle(fail(running, non_retryable=True, discarded_failures=("sum",)))
    store.send(RetryJob(graph["work"]))
    for name in ("declined", "sum"):
        store.settle(complete(graph.start(name, "other")))
    assert store.claim(9, "other") == []


@rule("10.5")
def test_job_may_call_into_the_group_of_a_caller_that_has_finished(store):
    store.add_one(group_id="g")
    caller = store.start()
    call(store, caller, node("child", queue="other"))
    store.settle(complete(caller))
    call(store, store.start("other"), node("grandchild", group_id="g"))
    assert store.start().name == "grandchild"


@rule("10.8")
def test_first_outcome_of_a_call_decides_whether_a_retry_repeats_it(added, store):
    running = store.start()
    call(store, running, node("child", queue="other"))
    store.settle(fail(store.start("other"), non_retryable=True))
    record(store, running, Kind.CALL, "child", Status.FAILED, turn=1)
    record(store, running, Kind.CALL, "child", Status.DONE, turn=2)
    store.settle(fail(running, non_retryable=True, discarded_failures=("child",)))
    store.send(RetryJob(added))
    assert store.start("other").name == "child"
