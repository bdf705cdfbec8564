"""Helpers for building flows as nested calls and adding them to a store."""

from __future__ import annotations

from typing import Any

import msgspec

from anvilmq_broker.domain.messages.adding import NewJob
from anvilmq_broker.domain.messages.common import JobRef, LeaseRef
from anvilmq_broker.domain.messages.flows import AddedFlows, AddFlows, FlowKey, MergeFlow, NewNode
from anvilmq_broker.domain.messages.jobs import JobRecord
from anvilmq_broker.domain.state import ChildFailure
from tests.support import bundles
from tests.support.store_driver import StoreDriver


class Tree(msgspec.Struct, frozen=True):
    """A flow node and its descendants."""

    job: NewJob
    key: str
    children: tuple[Tree, ...] = ()
    on_failure: ChildFailure = ChildFailure.IGNORE


def node(
    name: str, /, *children: Tree, on_failure: ChildFailure = ChildFailure.IGNORE, **fields: Any
) -> Tree:
    """Build a node. The first argument is its key and default job name, and `fields` are passed to
    `new_job`.
    """
    return Tree(bundles.new_job(**{"name": name, **fields}), name, children, on_failure)


def flat(*roots: Tree) -> list[NewNode]:
    """Flatten trees into the depth-first list that commands expect."""
    nodes: list[NewNode] = []
    for root in roots:
        _append(root, -1, nodes)
    return nodes


def _append(tree: Tree, parent: int, nodes: list[NewNode]) -> None:
    index = len(nodes)
    nodes.append(NewNode(tree.job, parent, tree.key, tree.on_failure))
    for child in tree.children:
        _append(child, index, nodes)


class StoredFlow:
    """A stored flow whose jobs can be looked up by node key."""

    def __init__(self, store: StoreDriver, nodes: list[NewNode], refs: list[JobRef]) -> None:
        self.store = store
        self.ref = refs[0]
        self.by_key = {node.key: ref for node, ref in zip(nodes, refs, strict=True)}

    def __getitem__(self, key: str) -> JobRef:
        return self.by_key[key]

    def job(self, key: str) -> JobRecord:
        """Fetch the current record of a node."""
        return self.store.job(self[key])

    def states(self) -> dict[str, str]:
        """Return the lowercase state of each node that still exists."""
        return {
            key: self.store.state(ref).name.lower()
            for key, ref in self.by_key.items()
            if self.store.exists(ref)
        }


def add_flow(store: StoreDriver, tree: Tree) -> StoredFlow:
    nodes = flat(tree)
    added = store.send(AddFlows([nodes]))
    assert isinstance(added, AddedFlows), added
    (root,) = added.roots
    return StoredFlow(
        store, nodes, [JobRef(root.number + n, root.created_ms) for n in range(len(nodes))]
    )


def merge(
    store: StoreDriver, *roots: Tree, key: FlowKey | None = None, lease: LeaseRef | None = None
) -> Any:
    """Attach subtrees to an existing job and return the outcome."""
    return store.send(MergeFlow(flat(*roots), key, lease))
