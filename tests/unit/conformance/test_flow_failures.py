"""What the failure of a child means for its parents."""

from typing import Any

import pytest

from anvilmq_broker.domain import commands, events
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.state import AttemptOutcome, ChildFailure, FinishReason, InterruptCause, State
from anvilmq_broker.store import protocol
from tests.support.bundles import complete, fail, lease, policy, ref
from tests.support.rules import rule
from tests.support.store_driver import StoreDriver
from tests.support.trees import Planted, merge, node, plant

FAIL = ChildFailure.FAIL_PARENT
CONTINUE = ChildFailure.CONTINUE_PARENT
BLOCK = ChildFailure.BLOCK_PARENT
ONCE = policy(max_attempts=1)


def start(store: StoreDriver) -> dict[str, commands.Delivery]:
    """Everything that can be claimed, by name."""
    return {it.name: it for it in store.claim(99)}


def fail_in(store: StoreDriver, flow: Planted, key: str, cause: str) -> None:
    """End the node, which is the only one to claim, without success."""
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
def test_a_failed_child_is_ignored_by_default_and_seen(store: StoreDriver) -> None:
    flow = plant(store, node("root", node("a", policy=ONCE), node("b")))
    running = start(store)
    store.settle(fail(running["a"]))
    assert flow.states()["root"] == "waiting_children"
    store.settle(complete(running["b"]))
    (root,) = store.claim(9)
    assert root.node is not None
    assert (root.node.child_count, root.node.failed_children) == (2, 1)


@rule("5.3")
@pytest.mark.parametrize("cause", ["attempts", "non-retryable", "stall", "timeout", "cancel", "expiry"])
def test_fail_parent_climbs_the_flagged_ancestors_in_one_transaction_and_no_further(
    store: StoreDriver, cause: str
) -> None:
    options = policy(max_attempts=1, max_stalled=0, attempt_timeout_ms=5)
    leaf = node("leaf", on_failure=FAIL, policy=options, expires_after_ms=10)
    flow = plant(store, node("top", node("root", node("middle", leaf, on_failure=FAIL))))
    fail_in(store, flow, "leaf", cause)
    assert (flow.states()["middle"], flow.states()["root"]) == ("failed", "failed")
    middle, root = flow.job("middle"), flow.job("root")
    assert (middle.finish_reason, middle.caused_by) == (FinishReason.CHILD_FAILED, flow["leaf"])
    assert (root.finish_reason, root.caused_by) == (FinishReason.CHILD_FAILED, flow["middle"])
    assert middle.finish_message.startswith("child 'leaf' (")
    # `root` did not opt in, so for `top` it is a child that has ended.
    assert flow.states()["top"] == "waiting"
    ended = [(it.number, it.reason) for it in store.effects if isinstance(it, protocol.Ended)]
    assert [reason for _, reason in ended].count(FinishReason.CHILD_FAILED) == 2


def test_a_parent_that_fails_with_its_child_tells_the_cause(store: StoreDriver) -> None:
    flow = plant(store, node("root", node("middle", node("leaf", on_failure=FAIL), on_failure=FAIL)))
    store.settle(fail(store.start(), non_retryable=True, error=commands.ErrorInfo("Blot", "on page 3")))
    assert flow.job("root").finish_message.startswith("child 'middle' (")
    assert flow.job("root").finish_message.endswith("failed: Blot: on page 3")


@rule("5.3")
def test_siblings_of_a_child_that_failed_its_parent_go_on(store: StoreDriver) -> None:
    flow = plant(store, node("root", node("a", on_failure=FAIL, policy=ONCE), node("b"), node("c", on_failure=FAIL)))
    running = start(store)
    store.settle(fail(running["a"]))
    assert flow.states() == {"root": "failed", "a": "failed", "b": "active", "c": "active"}
    store.settle(complete(running["b"]), fail(running["c"], non_retryable=True))
    assert flow.states()["root"] == "failed"
    assert flow.job("root").caused_by == flow["a"]


@rule("5.3")
def test_continue_parent_releases_at_once_and_only_once(store: StoreDriver) -> None:
    flow = plant(store, node("root", node("a", on_failure=CONTINUE, policy=ONCE), node("b"), node("c")))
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
    flow = plant(store, node("root", node("a", on_failure=BLOCK, policy=ONCE)))
    for _ in range(2):
        store.settle(fail(start(store)["a"]))
        assert (flow.states()["root"], flow.job("root").pending_children) == ("waiting_children", 1)
        store.send(commands.RetryJob(flow["a"]))
    store.settle(complete(start(store)["a"]))
    assert start(store).keys() == {"root"}


@rule("1.1")
@rule("5.3")
def test_a_parent_that_a_failed_child_blocks_names_that_child_before_those_that_go_on(store: StoreDriver) -> None:
    flow = plant(store, node("root", node("a"), node("b", on_failure=BLOCK, policy=ONCE), node("c", on_failure=BLOCK)))
    running = start(store)
    store.settle(fail(running["b"]))
    told = flow.job("root").wait
    assert told is not None
    assert (told.holder, told.holder_state, told.pending_children) == (flow["b"], State.FAILED, 3)
    store.send(commands.RetryJob(flow["b"]))
    told = flow.job("root").wait
    assert told is not None
    assert (told.holder, told.holder_state, told.pending_children) == (flow["a"], 0, 3)
    store.settle(complete(running["a"]))
    store.cancel(flow["c"])
    assert store.settle_one(complete(running["c"])) is State.CANCELLED
    told = flow.job("root").wait
    assert told is not None
    assert (told.holder, told.holder_state, told.pending_children) == (flow["c"], State.CANCELLED, 2)


@rule("5.3")
@rule("5.7")
def test_block_parent_waits_until_the_child_is_removed(store: StoreDriver) -> None:
    flow = plant(store, node("root", node("a", on_failure=BLOCK, policy=ONCE)))
    store.settle(fail(start(store)["a"]))
    assert store.send(commands.DeleteJob(flow["a"])) == commands.DeletedJobs(1)
    assert start(store).keys() == {"root"}


@rule("5.3")
def test_an_active_parent_that_fails_by_a_child_is_fenced(store: StoreDriver) -> None:
    parent = store.add_one(name="parent")
    running = store.start()
    added = merge(store, node("a", on_failure=FAIL, policy=ONCE), lease=lease(running))
    child = store.start()
    store.settle(fail(child))
    cause = InterruptCause.CHILD_FAILED
    told = [it for it in store.effects if isinstance(it, protocol.Interrupted)]
    assert [(it.number, it.token, it.cause) for it in told] == [(parent.number, running.token, cause)]
    settled = store.settle(complete(running))
    assert [it.reason for it in settled.refused] == ["LEASE_LOST"]
    found = store.job(parent)
    assert (found.state, found.finish_reason, found.caused_by) == (
        State.FAILED,
        FinishReason.CHILD_FAILED,
        added.nodes[0],
    )
    assert [it.outcome for it in found.attempts] == [AttemptOutcome.CANCELLED]


@rule("5.3")
def test_a_parent_that_is_to_be_cancelled_ends_so_whatever_its_children_say(store: StoreDriver) -> None:
    parent = store.add_one(name="parent")
    running = store.start()
    merge(store, node("a", on_failure=FAIL, policy=ONCE), lease=lease(running))
    store.cancel(parent)
    store.settle(fail(store.start()))
    assert store.state(parent) is State.ACTIVE
    assert store.settle_one(complete(running)) is State.CANCELLED


@rule("5.3")
def test_the_end_of_a_child_before_that_of_its_parent_in_one_frame_fences_it(store: StoreDriver) -> None:
    flow = plant(store, node("root", node("a", on_failure=CONTINUE, policy=ONCE), node("b", on_failure=FAIL)))
    running = start(store)
    store.settle(fail(running["a"]))
    root = start(store)["root"]
    # The parent has given `b` up: its failure is nothing to it any more.
    settled = store.settle(fail(running["b"], non_retryable=True), complete(root))
    assert settled.refused == []
    assert flow.states() == {"root": "completed", "a": "failed", "b": "failed"}


@rule("1.9")
@rule("5.3")
def test_cancelling_a_flow_cancels_every_open_node_and_no_policy_acts(store: StoreDriver) -> None:
    tree = node(
        "root",
        node("a", node("deep", on_failure=FAIL), on_failure=FAIL),
        node("done", priority=1),
        node("runs", priority=0, on_failure=CONTINUE),
    )
    flow = plant(store, tree)
    running = {it.name: it for it in store.claim(3)}
    store.settle(complete(running["done"]))
    store.reap(undelivered=[lease(running["deep"])])
    assert store.send(commands.CancelFlow(flow.ref, "enough")) == commands.CancelledFlow(3, 1)
    assert flow.states() == {
        "root": "cancelled",
        "a": "cancelled",
        "deep": "cancelled",
        "done": "completed",
        "runs": "active",
    }
    assert {flow.job(key).finish_reason for key in ("root", "a", "deep")} == {FinishReason.CANCEL_REQUESTED}
    assert {flow.job(key).finish_message for key in ("root", "a", "deep")} == {"enough"}
    assert store.settle_one(complete(running["runs"])) is State.CANCELLED
    assert store.claim(9) == []
    assert store.send(commands.CancelFlow(flow.ref)) == commands.CancelledFlow(0, 0)
    missing = store.send(commands.CancelFlow(flow["a"]))
    assert isinstance(missing, Rejection)
    assert missing.reason == "FLOW_NOT_FOUND"


@rule("1.9")
def test_cancelling_a_job_takes_what_is_below_it_only_when_asked(store: StoreDriver) -> None:
    flow = plant(store, node("root", node("a", node("deep")), node("b")))
    other = plant(store, node("root", node("a", node("deep")), node("b")))
    store.cancel(flow["a"])
    assert flow.states() == {"root": "waiting_children", "a": "cancelled", "deep": "waiting", "b": "waiting"}
    store.send(commands.CancelJob(other["a"], "", cascade=True))
    assert other.states() == {"root": "waiting_children", "a": "cancelled", "deep": "cancelled", "b": "waiting"}


@rule("5.3")
def test_transitions_of_a_flow_are_in_the_log(store: StoreDriver) -> None:
    flow = plant(store, node("root", node("a", on_failure=FAIL)))
    store.cancel(flow["a"])
    store.send(commands.RetryFlow(flow.ref))
    store.settle(complete(start(store)["a"]))
    store.send(commands.DeleteJob(flow.ref))
    kinds: dict[int, list[Any]] = {}
    for row in store.rows()["events"]:
        kinds.setdefault(int(str(row[2])), []).append(events.Kind(int(str(row[5]))).name)
    assert kinds[flow.ref.number] == ["ADDED", "FAILED", "RETRIED", "CHILDREN_DONE", "REMOVED"]
    assert kinds[flow["a"].number] == ["ADDED", "CANCELLED", "RETRIED", "STARTED", "COMPLETED", "REMOVED"]
    assert ref(store.job(store.add_one())).number > flow["a"].number
