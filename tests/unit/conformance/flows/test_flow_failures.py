"""How a failed child affects its ancestors."""

from typing import Any

import pytest

from anvilmq_broker.domain import events
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.messages.attempts import Delivery, ErrorInfo
from anvilmq_broker.domain.messages.flows import CancelFlow, CancelledFlow, RetryFlow
from anvilmq_broker.domain.messages.jobs import CancelJob, DeletedJobs, DeleteJob, RetryJob
from anvilmq_broker.domain.state import (
    AttemptOutcome,
    ChildFailure,
    FinishReason,
    InterruptCause,
    State,
)
from anvilmq_broker.store import protocol
from tests.support.bundles import complete, fail, lease, policy, ref
from tests.support.rules import rule
from tests.support.store_driver import StoreDriver
from tests.support.trees import StoredFlow, add_flow, merge, node

FAIL = ChildFailure.FAIL_PARENT
CONTINUE = ChildFailure.CONTINUE_PARENT
BLOCK = ChildFailure.BLOCK_PARENT
ONCE = policy(max_attempts=1)


def start(store: StoreDriver) -> dict[str, Delivery]:
    """Claim every ready job and return the deliveries by name."""
    return {delivery.name: delivery for delivery in store.claim(99)}


def fail_node(store: StoreDriver, flow: StoredFlow, key: str, cause: str) -> None:
    """Make a node fail or be cancelled for the given cause."""
    if cause == "cancel":
        store.cancel(flow[key])
        return
    if cause == "expiry":
        store.clock.advance(10)
        store.reap(expired=[flow[key]])
        return
    running = start(store)[key]
    if cause == "stall":
        store.stall(running)
    elif cause == "timeout":
        store.reap(timed_out=[lease(running)])
    else:
        store.settle(fail(running, non_retryable=cause == "non-retryable"))


@rule("5.3")
def test_failed_child_is_counted_but_ignored_by_default(store: StoreDriver) -> None:
    flow = add_flow(store, node("root", node("a", policy=ONCE), node("b")))
    running = start(store)
    store.settle(fail(running["a"]))
    assert flow.states()["root"] == "waiting_children"
    store.settle(complete(running["b"]))
    (root,) = store.claim(9)
    assert root.node is not None
    assert (root.node.child_count, root.node.failed_children) == (2, 1)


@rule("5.3")
@pytest.mark.parametrize(
    "cause", ["attempts", "non-retryable", "stall", "timeout", "cancel", "expiry"]
)
def test_fail_parent_propagates_atomically_through_opted_in_ancestors(
    store: StoreDriver, cause: str
) -> None:
    options = policy(max_attempts=1, max_stalled=0, attempt_timeout_ms=5)
    leaf = node("leaf", on_failure=FAIL, policy=options, expires_after_ms=10)
    flow = add_flow(store, node("top", node("root", node("middle", leaf, on_failure=FAIL))))
    fail_node(store, flow, "leaf", cause)
    assert (flow.states()["middle"], flow.states()["root"]) == ("failed", "failed")
    middle, root = flow.job("middle"), flow.job("root")
    assert (middle.finish_reason, middle.caused_by) == (FinishReason.CHILD_FAILED, flow["leaf"])
    assert (root.finish_reason, root.caused_by) == (FinishReason.CHILD_FAILED, flow["middle"])
    assert middle.finish_message.startswith("child 'leaf' (")
    # `root` does not use FAIL_PARENT, so the failure does not propagate to `top`.
    assert flow.states()["top"] == "waiting"
    ended = [
        (effect.number, effect.reason)
        for effect in store.effects
        if isinstance(effect, protocol.Ended)
    ]
    assert [reason for _, reason in ended].count(FinishReason.CHILD_FAILED) == 2


def test_failed_parent_reports_the_child_error(store: StoreDriver) -> None:
    flow = add_flow(
        store, node("root", node("middle", node("leaf", on_failure=FAIL), on_failure=FAIL))
    )
    store.settle(fail(store.start(), non_retryable=True, error=ErrorInfo("Blot", "on page 3")))
    assert flow.job("root").finish_message.startswith("child 'middle' (")
    assert flow.job("root").finish_message.endswith("failed: Blot: on page 3")


@rule("5.3")
def test_siblings_keep_running_after_the_parent_fails(store: StoreDriver) -> None:
    flow = add_flow(
        store,
        node(
            "root", node("a", on_failure=FAIL, policy=ONCE), node("b"), node("c", on_failure=FAIL)
        ),
    )
    running = start(store)
    store.settle(fail(running["a"]))
    assert flow.states() == {"root": "failed", "a": "failed", "b": "active", "c": "active"}
    store.settle(complete(running["b"]), fail(running["c"], non_retryable=True))
    assert flow.states()["root"] == "failed"
    assert flow.job("root").caused_by == flow["a"]


@rule("5.3")
def test_continue_parent_releases_immediately_and_only_once(store: StoreDriver) -> None:
    flow = add_flow(
        store, node("root", node("a", on_failure=CONTINUE, policy=ONCE), node("b"), node("c"))
    )
    running = start(store)
    store.settle(fail(running["a"]))
    root = start(store)["root"]
    store.settle(complete(running["b"]))
    assert flow.states() == {"root": "active", "a": "failed", "b": "completed", "c": "active"}
    assert store.settle_one(complete(root)) is State.COMPLETED
    store.settle(complete(running["c"]))
    assert flow.states()["root"] == "completed"
    assert store.claim(9) == []


@rule("5.3")
def test_block_parent_waits_until_the_child_is_retried_to_success(store: StoreDriver) -> None:
    flow = add_flow(store, node("root", node("a", on_failure=BLOCK, policy=ONCE)))
    for _ in range(2):
        store.settle(fail(start(store)["a"]))
        assert (flow.states()["root"], flow.job("root").pending_children) == ("waiting_children", 1)
        store.send(RetryJob(flow["a"]))
    store.settle(complete(start(store)["a"]))
    assert start(store).keys() == {"root"}


@rule("1.1")
@rule("5.3")
def test_wait_reason_prefers_the_blocking_child(store: StoreDriver) -> None:
    flow = add_flow(
        store,
        node(
            "root", node("a"), node("b", on_failure=BLOCK, policy=ONCE), node("c", on_failure=BLOCK)
        ),
    )
    running = start(store)
    store.settle(fail(running["b"]))
    wait = flow.job("root").wait
    assert wait is not None
    assert (wait.holder, wait.holder_state, wait.pending_children) == (flow["b"], State.FAILED, 3)
    store.send(RetryJob(flow["b"]))
    wait = flow.job("root").wait
    assert wait is not None
    assert (wait.holder, wait.holder_state, wait.pending_children) == (flow["a"], 0, 3)
    store.settle(complete(running["a"]))
    store.cancel(flow["c"])
    assert store.settle_one(complete(running["c"])) is State.CANCELLED
    wait = flow.job("root").wait
    assert wait is not None
    assert (wait.holder, wait.holder_state, wait.pending_children) == (
        flow["c"],
        State.CANCELLED,
        2,
    )


@rule("5.3")
@rule("5.7")
def test_block_parent_waits_until_the_child_is_removed(store: StoreDriver) -> None:
    flow = add_flow(store, node("root", node("a", on_failure=BLOCK, policy=ONCE)))
    store.settle(fail(start(store)["a"]))
    assert store.send(DeleteJob(flow["a"])) == DeletedJobs(1)
    assert start(store).keys() == {"root"}


@rule("5.3")
def test_child_failure_revokes_the_lease_of_an_active_parent(store: StoreDriver) -> None:
    parent = store.add_one(name="parent")
    running = store.start()
    added = merge(store, node("a", on_failure=FAIL, policy=ONCE), lease=lease(running))
    child = store.start()
    store.settle(fail(child))
    cause = InterruptCause.CHILD_FAILED
    interrupts = [item for item in store.effects if isinstance(item, protocol.Interrupted)]
    assert [(item.number, item.token, item.cause) for item in interrupts] == [
        (parent.number, running.token, cause)
    ]
    settled = store.settle(complete(running))
    assert [item.reason for item in settled.rejected] == ["LEASE_LOST"]
    job = store.job(parent)
    assert (job.state, job.finish_reason, job.caused_by) == (
        State.FAILED,
        FinishReason.CHILD_FAILED,
        added.nodes[0],
    )
    assert [item.outcome for item in job.attempts] == [AttemptOutcome.CANCELLED]


@rule("5.3")
def test_cancellation_takes_precedence_over_child_failure(store: StoreDriver) -> None:
    parent = store.add_one(name="parent")
    running = store.start()
    merge(store, node("a", on_failure=FAIL, policy=ONCE), lease=lease(running))
    store.cancel(parent)
    store.settle(fail(store.start()))
    assert store.state(parent) is State.ACTIVE
    assert store.settle_one(complete(running)) is State.CANCELLED


@rule("5.3")
def test_child_failure_is_ignored_after_continue_parent(store: StoreDriver) -> None:
    flow = add_flow(
        store, node("root", node("a", on_failure=CONTINUE, policy=ONCE), node("b", on_failure=FAIL))
    )
    running = start(store)
    store.settle(fail(running["a"]))
    root = start(store)["root"]
    # The parent no longer waits for `b`, so its failure has no effect.
    settled = store.settle(fail(running["b"], non_retryable=True), complete(root))
    assert settled.rejected == []
    assert flow.states() == {"root": "completed", "a": "failed", "b": "failed"}


@rule("1.9")
@rule("5.3")
def test_cancelling_a_flow_bypasses_failure_policies(store: StoreDriver) -> None:
    tree = node(
        "root",
        node("a", node("deep", on_failure=FAIL), on_failure=FAIL),
        node("done", priority=1),
        node("runs", priority=0, on_failure=CONTINUE),
    )
    flow = add_flow(store, tree)
    running = {delivery.name: delivery for delivery in store.claim(3)}
    store.settle(complete(running["done"]))
    store.reap(undelivered=[lease(running["deep"])])
    assert store.send(CancelFlow(flow.ref, "enough")) == CancelledFlow(3, 1)
    assert flow.states() == {
        "root": "cancelled",
        "a": "cancelled",
        "deep": "cancelled",
        "done": "completed",
        "runs": "active",
    }
    assert {flow.job(key).finish_reason for key in ("root", "a", "deep")} == {
        FinishReason.CANCEL_REQUESTED
    }
    assert {flow.job(key).finish_message for key in ("root", "a", "deep")} == {"enough"}
    assert store.settle_one(complete(running["runs"])) is State.CANCELLED
    assert store.claim(9) == []
    assert store.send(CancelFlow(flow.ref)) == CancelledFlow(0, 0)
    missing = store.send(CancelFlow(flow["a"]))
    assert isinstance(missing, Rejection)
    assert missing.reason == "FLOW_NOT_FOUND"


@rule("1.9")
def test_descendants_are_cancelled_only_with_cascade(store: StoreDriver) -> None:
    flow = add_flow(store, node("root", node("a", node("deep")), node("b")))
    other = add_flow(store, node("root", node("a", node("deep")), node("b")))
    store.cancel(flow["a"])
    assert flow.states() == {
        "root": "waiting_children",
        "a": "cancelled",
        "deep": "waiting",
        "b": "waiting",
    }
    store.send(CancelJob(other["a"], "", cascade=True))
    assert other.states() == {
        "root": "waiting_children",
        "a": "cancelled",
        "deep": "cancelled",
        "b": "waiting",
    }


@rule("5.3")
def test_flow_transitions_are_logged(store: StoreDriver) -> None:
    flow = add_flow(store, node("root", node("a", on_failure=FAIL)))
    store.cancel(flow["a"])
    store.send(RetryFlow(flow.ref))
    store.settle(complete(start(store)["a"]))
    store.send(DeleteJob(flow.ref))
    kinds: dict[int, list[Any]] = {}
    for row in store.rows()["events"]:
        kinds.setdefault(int(str(row[2])), []).append(events.Kind(int(str(row[5]))).name)
    assert kinds[flow.ref.number] == ["ADDED", "FAILED", "RETRIED", "CHILDREN_DONE", "REMOVED"]
    assert kinds[flow["a"].number] == [
        "ADDED",
        "CANCELLED",
        "RETRIED",
        "STARTED",
        "COMPLETED",
        "REMOVED",
    ]
    assert ref(store.job(store.add_one())).number > flow["a"].number
