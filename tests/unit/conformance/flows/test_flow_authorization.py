"""Access to a flow by a token that is authorized for only some of its queues."""

from collections.abc import Callable

import pytest

from anvilmq_broker.domain import rejections
from anvilmq_broker.domain.commands import Command
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.messages.common import JobRef
from anvilmq_broker.domain.messages.flows import (
    CancelFlow,
    ChildPage,
    FlowFound,
    FlowTree,
    GetChildren,
    GetFlow,
    RetryFlow,
)
from anvilmq_broker.domain.messages.jobs import CancelJob, DeleteJob
from anvilmq_broker.domain.state import State
from tests.support.bundles import complete, fail
from tests.support.rules import rule
from tests.support.store_driver import StoreDriver
from tests.support.trees import add_flow, node

TREE = node(
    "root",
    node("ours", node("below", queue="a-2"), queue="a-1"),
    node("theirs", node("hidden"), queue="b"),
)
"""The nodes "root" and "hidden" are in the default queue, mail."""


def keys(tree: FlowTree) -> list[str]:
    """Return the node keys in depth-first order. The root's key is empty."""
    position = tree.job.node
    assert position is not None
    return [position.key, *(key for child in tree.children for key in keys(child))]


@rule("5.1")
def test_unauthorized_subtrees_are_omitted(store: StoreDriver) -> None:
    flow = add_flow(store, TREE).ref
    result = store.query(GetFlow(flow, allowed=["mail", "a-*"]))
    assert isinstance(result, FlowFound)
    assert keys(result.root) == ["", "ours", "below"]
    assert result.root.truncated
    assert not result.root.children[0].truncated
    everything = store.query(GetFlow(flow))
    assert isinstance(everything, FlowFound)
    assert keys(everything.root) == ["", "ours", "below", "theirs", "hidden"]
    assert result.counts == everything.counts


@rule("5.1")
@pytest.mark.parametrize(
    "command",
    [
        lambda flow, allowed: CancelFlow(flow, allowed=allowed),
        lambda flow, allowed: RetryFlow(flow, allowed=allowed),
        lambda flow, allowed: CancelJob(flow, cascade=True, allowed=allowed),
        lambda flow, allowed: DeleteJob(flow, allowed=allowed),
    ],
    ids=["cancel flow", "retry flow", "cancel job", "delete job"],
)
def test_one_unauthorized_node_rejects_the_whole_command(
    store: StoreDriver, command: Callable[[JobRef, list[str]], Command]
) -> None:
    flow = add_flow(store, TREE).ref
    store.settle(fail(store.start(queue="a-2"), non_retryable=True))
    before = store.rows()
    assert store.send(command(flow, ["mail", "a-*"])) == rejections.queue_not_authorized("b")
    assert store.rows() == before
    assert not isinstance(store.send(command(flow, ["mail", "a-*", "b"])), Rejection)
    assert store.rows() != before


@rule("1.9")
def test_cancel_without_cascade_ignores_the_queues_of_descendants(store: StoreDriver) -> None:
    flow = add_flow(store, TREE)
    store.send(CancelJob(flow.ref, allowed=["mail"]))
    assert store.state(flow.ref) is State.CANCELLED
    assert store.state(flow["theirs"]) is State.WAITING_CHILDREN


@rule("5.4")
def test_child_results_are_readable_across_queues(store: StoreDriver) -> None:
    flow = add_flow(store, node("root", node("theirs", queue="b"))).ref
    store.settle(complete(store.start(queue="b"), b"1"))
    page = store.query(GetChildren(flow))
    assert isinstance(page, ChildPage)
    assert [(child.key, child.value) for child in page.children] == [("theirs", b"1")]
