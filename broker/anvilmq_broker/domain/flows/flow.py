"""Trees of jobs: bounds, places, what the end of a child means for its parent (semantics 5); pure decisions.

Nodes are numbered root first, a parent always before its children; subtrees merged later have later numbers. So the
order of numbers leads from the top down, in every flow and at any time.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Final

import msgspec
from msgspec.structs import replace

from anvilmq_broker.domain import commands, ids, rejections
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.jobs import job, lifecycle
from anvilmq_broker.domain.queues import limits, queue_scope
from anvilmq_broker.domain.state import TERMINAL, ChildFailure, State

MAX_TREE_NODES: Final = 1_000
"""Nodes of one GetFlow."""
PAGE_BYTES: Final = 4 << 20
"""Values of one page of GetChildren; one larger value goes alone."""


class Edge(msgspec.Struct, frozen=True):
    """A child's dependency. held: the parent waits for it."""

    key: str
    policy: int
    held: bool = True


class Step(msgspec.Struct, frozen=True):
    """What the end of a child whose edge is held comes to. clears: edges of the parent that are no longer held.

    parent: as it is then. change: what is to be saved of it; None when only its counter has changed.
    """

    clears: Clears
    parent: job.Job
    change: job.Change | None = None


class Clears(msgspec.Struct, frozen=True):
    """this: the child's own edge. all: every held edge of the parent."""

    this: bool = False
    all: bool = False


NOTHING: Final = Clears()
THIS: Final = Clears(this=True)
ALL: Final = Clears(this=True, all=True)


# -------------------------------------------------------------------------------------------------- adding


def levels(nodes: Sequence[commands.NewNode], above: int = 0) -> list[int]:
    """Level of each node; above: that of what the trees hang on."""
    found: list[int] = []
    for node in nodes:
        found.append(above + 1 if node.parent < 0 else found[node.parent] + 1)
    return found


def positions(nodes: Sequence[commands.NewNode], flow: commands.JobRef, above: int = 0) -> list[job.FlowPosition]:
    """Where each node stands. above: as in `levels`."""
    children = [0] * len(nodes)
    for node in nodes:
        if node.parent >= 0:
            children[node.parent] += 1
    return [job.FlowPosition(flow, level, below) for level, below in zip(levels(nodes, above), children, strict=True)]


def check_size(
    nodes: Sequence[commands.NewNode], bounds: limits.Limits, above: int = 0, there: int = 0, deepest: int = 0
) -> Rejection | None:
    """Whether the resulting tree is too large or too deep [5.6]. there, deepest: nodes and levels of the tree as it is."""
    if (count := there + len(nodes)) > bounds.max_flow_nodes:
        return rejections.flow_too_large(count, bounds.max_flow_nodes)
    if (depth := max(deepest, *levels(nodes, above))) > bounds.max_flow_depth:
        return rejections.flow_too_deep(depth, bounds.max_flow_depth)
    return None


def path(nodes: Sequence[commands.NewNode], index: int, tops: str = "root") -> str:
    """Field path of a node, such as "root.children[2]". tops: "root", or "children" for those of a merge."""
    steps: list[str] = []
    while (parent := nodes[index].parent) >= 0:
        steps.append(f".children[{_place_among(nodes, index)}]")
        index = parent
    top = tops if tops == "root" else f"{tops}[{_place_among(nodes, index)}]"
    return top + "".join(reversed(steps))


def with_node_path(refused: Rejection, nodes: Sequence[commands.NewNode], index: int, tops: str = "root") -> Rejection:
    """The refusal of one node's job with its path."""
    if not refused.field:
        return refused
    return replace(refused, field=f"{path(nodes, index, tops)}.job.{refused.field}")


def _place_among(nodes: Sequence[commands.NewNode], index: int) -> int:
    parent = nodes[index].parent
    return sum(node.parent == parent for node in nodes[:index])


# ------------------------------------------------------------------------------------------------- merging


def replay(
    target: job.Job, nodes: Sequence[commands.NewNode], found: Sequence[commands.JobRef | None]
) -> list[commands.JobRef | None] | Rejection | None:
    """Whether a merge was made before: what it made then; None: it was not; or a refusal when it was in part [5.5].

    found: what is there under the key of each node, in its place.
    """
    tops = [index for index, node in enumerate(nodes) if node.parent < 0]
    there = [index for index in tops if found[index] is not None]
    if not there:
        return None
    if len(there) == len(tops):
        return list(found)
    ref = found[there[0]]
    assert ref is not None
    return rejections.flow_child_exists(target, nodes[there[0]].key, ref, f"{path(nodes, there[0], 'children')}.key")


def check_target(target: job.Job, command: commands.MergeFlow) -> Rejection | None:
    """Why nothing can be put under the job by this call."""
    if command.lease is not None:
        return None if target.token == command.lease.token else rejections.lease_lost(command.lease, target)
    if target.terminal:
        return rejections.flow_target_terminal(target)
    return rejections.flow_target_active(target) if target.state is State.ACTIVE else None


# ------------------------------------------------------------------------------------------ ends of children


def on_child_finished(parent: job.Job, child: job.Job, edge: Edge, moment: job.Context) -> Step:
    """What the end of a child, whose edge is held, means for its parent, which has not ended [5.2, 5.3]."""
    failed = child.state is not State.COMPLETED
    if failed and edge.policy == ChildFailure.BLOCK_PARENT:
        return Step(NOTHING, parent)
    # One that is to be cancelled ends so, whatever its children say.
    acts = failed and not parent.cancel_requested
    if acts and edge.policy == ChildFailure.FAIL_PARENT:
        change = lifecycle.fail_by_child(parent, child.ref, _sentence(child, edge.key), moment)
        return Step(ALL, change.job, change)
    if acts and edge.policy == ChildFailure.CONTINUE_PARENT:
        return dropped(parent, parent.pending, moment)
    return dropped(parent, 1, moment)


def dropped(parent: job.Job, children: int, moment: job.Context) -> Step:
    """The parent waits for so many children less; for none: it is runnable."""
    left = parent.pending - children
    clears = THIS if left else ALL
    if left or parent.state is not State.WAITING_CHILDREN:
        return Step(clears, replace(parent, pending=left))
    change = lifecycle.open_gate(parent, moment)
    return Step(clears, change.job, change)


def on_child_removed(parent: job.Job, moment: job.Context) -> Step:
    """A child that the parent waits for was removed, and its edge with it [5.7]."""
    step = dropped(parent, 1, moment)
    return step if step.clears.all else replace(step, clears=NOTHING)


def waits_for(state: State, policy: int) -> bool:
    """Whether a parent that is retried waits for a child in this state [1.5]."""
    failed = state in (State.FAILED, State.CANCELLED)
    return state not in TERMINAL or (failed and policy == ChildFailure.BLOCK_PARENT)


# ------------------------------------------------------------------------------------------------- shown


class Tree:
    """Builds what GetFlow shows: each node before its children, so many nodes at most.

    record: of a node by number. children: their numbers, ascending.
    """

    def __init__(
        self,
        query: commands.GetFlow,
        record: Callable[[int], commands.JobRecord],
        children: Callable[[int], Sequence[int]],
    ) -> None:
        self._query = query
        self._record = record
        self._children = children
        self._left = MAX_TREE_NODES

    def build(self, top: int) -> commands.FlowTree:
        """The node of that number with what is below it."""
        return self._put(top, self._record(top), self._query.depth)

    def _put(self, number: int, shown: commands.JobRecord, depth: int) -> commands.FlowTree:
        self._left -= 1
        below = self._children(number)
        found: list[commands.FlowTree] = []
        for child in below[: self._query.max_children] if depth > 1 else ():
            if not self._left:
                break
            record = self._record(child)
            if queue_scope.allowed(record.queue, self._query.allowed):
                found.append(self._put(child, record, depth - 1))
        return commands.FlowTree(shown, found, len(found) < len(below))


def fill_page(children: Iterable[commands.Child], limit: int) -> commands.ChildPage:
    """As many as one page takes."""
    page: list[commands.Child] = []
    size = 0
    for child in children:
        size += len(child.value)
        if page and (len(page) == limit or size > PAGE_BYTES):
            return commands.ChildPage(page, page[-1].ref.number)
        page.append(child)
    return commands.ChildPage(page)


def _sentence(child: job.Job, key: str) -> str:
    what = "was cancelled" if child.state is State.CANCELLED else "failed"
    why = f": {child.finish_message}" if child.finish_message else ""
    told = f"child {key!r} ({child.queue}, {child.name}, {ids.encode(child.created_ms, child.number)}) {what}{why}"
    return job.truncate_message(told)
