"""What a token that reaches some queues of a flow is shown of it, and may do to it."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from anvilmq_broker.domain import commands, rejections
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.state import State
from tests.support.bundles import complete, fail
from tests.support.rules import rule
from tests.support.store_driver import StoreDriver
from tests.support.trees import node, plant

TREE = node("root", node("ours", node("below", queue="a-2"), queue="a-1"), node("theirs", node("hidden"), queue="b"))
"""The root and the node that is hidden below another are of the queue mail."""


def keys(tree: commands.FlowTree) -> list[str]:
    """The keys that are shown, a parent before its children; that of a root is empty."""
    shown = tree.job.node
    assert shown is not None
    return [shown.key, *(key for child in tree.children for key in keys(child))]


@rule("5.1")
def test_nodes_of_other_queues_are_left_out_with_what_is_below_them(store: StoreDriver) -> None:
    flow = plant(store, TREE).ref
    found = store.query(commands.GetFlow(flow, allowed=["mail", "a-*"]))
    assert isinstance(found, commands.FlowFound)
    assert keys(found.root) == ["", "ours", "below"]
    assert found.root.truncated
    assert not found.root.children[0].truncated
    everything = store.query(commands.GetFlow(flow))
    assert isinstance(everything, commands.FlowFound)
    assert keys(everything.root) == ["", "ours", "below", "theirs", "hidden"]
    assert found.counts == everything.counts


@rule("5.1")
@pytest.mark.parametrize(
    "command",
    [
        lambda flow, allowed: commands.CancelFlow(flow, allowed=allowed),
        lambda flow, allowed: commands.RetryFlow(flow, allowed=allowed),
        lambda flow, allowed: commands.CancelJob(flow, cascade=True, allowed=allowed),
        lambda flow, allowed: commands.DeleteJob(flow, allowed=allowed),
    ],
    ids=["cancel flow", "retry flow", "cancel job", "delete job"],
)
def test_what_concerns_a_node_of_another_queue_is_done_to_no_node(
    store: StoreDriver, command: Callable[[commands.JobRef, list[str]], commands.Command]
) -> None:
    flow = plant(store, TREE).ref
    store.settle(fail(store.start(queue="a-2"), non_retryable=True))
    before = store.rows()
    assert store.send(command(flow, ["mail", "a-*"])) == rejections.queue_not_authorized("b")
    assert store.rows() == before
    assert not isinstance(store.send(command(flow, ["mail", "a-*", "b"])), Rejection)
    assert store.rows() != before


@rule("1.9")
def test_a_job_is_cancelled_alone_whatever_is_below_it(store: StoreDriver) -> None:
    flow = plant(store, TREE)
    store.send(commands.CancelJob(flow.ref, allowed=["mail"]))
    assert store.state(flow.ref) is State.CANCELLED
    assert store.state(flow["theirs"]) is State.WAITING_CHILDREN


@rule("5.4")
def test_the_values_of_children_are_their_parents_to_read_whatever_their_queue(store: StoreDriver) -> None:
    flow = plant(store, node("root", node("theirs", queue="b"))).ref
    store.settle(complete(store.start(queue="b"), b"1"))
    page = store.query(commands.GetChildren(flow))
    assert isinstance(page, commands.ChildPage)
    assert [(child.key, child.value) for child in page.children] == [("theirs", b"1")]
