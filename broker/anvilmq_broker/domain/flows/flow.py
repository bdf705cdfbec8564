"""Rules for trees of jobs: size limits, merging, and how a finished child affects its parent (rules
5.1 to 5.7).

A parent always has a lower job number than its children, including children that are merged in
later. Sorting by number therefore visits any flow from the top down.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Final

import msgspec
from msgspec.structs import replace

from anvilmq_broker.domain import ids, rejections
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.jobs import job, lifecycle
from anvilmq_broker.domain.messages.common import JobRef
from anvilmq_broker.domain.messages.flows import (
    Child,
    ChildPage,
    FlowTree,
    GetFlow,
    MergeFlow,
    NewNode,
)
from anvilmq_broker.domain.messages.graphs import StepInfo, StepKind
from anvilmq_broker.domain.messages.jobs import JobRecord
from anvilmq_broker.domain.queues import limits, queue_scope
from anvilmq_broker.domain.state import TERMINAL, ChildFailure, State

MAX_TREE_NODES: Final = 1_000
"""Maximum number of nodes in a GetFlow result."""
PAGE_BYTES: Final = 4 << 20
"""Maximum total size of the results in a GetChildren page. A larger result gets its own page."""


class Edge(msgspec.Struct, frozen=True):
    """The link from a parent to a child. `held` is true while the parent waits for the child."""

    key: str
    policy: ChildFailure
    held: bool = True


class ParentEffect(msgspec.Struct, frozen=True):
    """The effect on a parent when a child that it is waiting for finishes.

    Attributes:
        clears: The edges that the parent stops waiting for.
        parent: The updated parent.
        change: The transition to save, or None if at most the parent's pending count changed.
    """

    clears: Clears
    parent: job.Job
    change: job.Change | None = None


class Clears(msgspec.Struct, frozen=True):
    """Whether a parent stops waiting for `this` child, for `all` of its children, or for none."""

    this: bool = False
    all: bool = False


NOTHING: Final = Clears()
THIS: Final = Clears(this=True)
ALL: Final = Clears(this=True, all=True)


def levels(nodes: Sequence[NewNode], above: int = 0) -> list[int]:
    """Return each node's depth in the flow. `above` is the depth of the job they attach to."""
    depths: list[int] = []
    for node in nodes:
        depths.append(above + 1 if node.parent < 0 else depths[node.parent] + 1)
    return depths


def positions(nodes: Sequence[NewNode], flow: JobRef, above: int = 0) -> list[job.FlowPosition]:
    """Return each node's position. `above` is the level of the job that they are attached to."""
    children = [0] * len(nodes)
    for node in nodes:
        if node.parent >= 0:
            children[node.parent] += 1
    return [
        job.FlowPosition(flow, level, count)
        for level, count in zip(levels(nodes, above), children, strict=True)
    ]


def check_size(
    nodes: Sequence[NewNode],
    bounds: limits.Limits,
    above: int = 0,
    existing: int = 0,
    deepest: int = 0,
) -> Rejection | None:
    """Return a rejection if adding the nodes would make the flow too large or too deep (rule 5.6).

    Args:
        above: Level of the job that the nodes are attached to.
        existing: Number of nodes already in the flow.
        deepest: Current depth of the flow.
    """
    # The root of a graph is not a job that the user listed, so it does not count.
    count = existing + len(nodes) - (nodes[0].step is not None and not existing)
    return check_growth(count, max(deepest, *levels(nodes, above)), bounds)


def check_growth(count: int, depth: int, bounds: limits.Limits) -> Rejection | None:
    """Return a rejection if a flow cannot have this many nodes or levels."""
    if count > bounds.max_flow_nodes:
        return rejections.flow_too_large(count, bounds.max_flow_nodes)
    if depth > bounds.max_flow_depth:
        return rejections.flow_too_deep(depth, bounds.max_flow_depth)
    return None


def path(nodes: Sequence[NewNode], index: int, prefix: str = "root") -> str:
    """Return a node's field path, such as "root.children[2]". A merge has the prefix "children"."""
    node = nodes[index]
    if node.step is not None and node.parent >= 0:
        siblings = [other.step for other in nodes[node.parent + 1 : index] if other.step]
        position = sum(step.cleanup == node.step.cleanup for step in siblings)
        return f"{path(nodes, node.parent, prefix)}.{'finally_steps' if node.step.cleanup else 'steps'}[{position}]"
    steps = [] if node.step is None else [".graph"] if node.step.kind is StepKind.ROOT else []
    while (parent := nodes[index].parent) >= 0:
        steps.append(f".children[{_sibling_index(nodes, index)}]")
        index = parent
    top = prefix if prefix == "root" else f"{prefix}[{_sibling_index(nodes, index)}]"
    return top + "".join(reversed(steps))


def with_node_path(
    rejection: Rejection, nodes: Sequence[NewNode], index: int, prefix: str = "root"
) -> Rejection:
    """Prefix a rejection's field with the path of the node that caused it."""
    if not rejection.field:
        return rejection
    is_graph_root = nodes[index].step is not None and nodes[index].parent < 0
    return replace(
        rejection,
        field=f"{path(nodes, index, prefix)}{'' if is_graph_root else '.job'}.{rejection.field}",
    )


def _sibling_index(nodes: Sequence[NewNode], index: int) -> int:
    parent = nodes[index].parent
    return sum(node.parent == parent for node in nodes[:index])


def replay(
    target: job.Job, nodes: Sequence[NewNode], existing: Sequence[JobRef | None]
) -> list[JobRef | None] | Rejection | None:
    """Detect a repeated request to add children to a job (rule 5.5).

    Args:
        existing: For each node, the job that already has its key, if any.

    Returns:
        The existing jobs if the merge is a repeat, None if it is new, or a rejection if only some
        children exist.
    """
    roots = [index for index, node in enumerate(nodes) if node.parent < 0]
    present = [index for index in roots if existing[index] is not None]
    if len(present) == len(roots):  # This includes a merge without children, which changes nothing.
        return list(existing)
    if not present:
        return None
    ref = existing[present[0]]
    assert ref is not None
    return rejections.flow_child_exists(
        target, nodes[present[0]].key, ref, f"{path(nodes, present[0], 'children')}.key"
    )


def check_target(target: job.Job, command: MergeFlow) -> Rejection | None:
    """Return a rejection if this command cannot add children to the target job."""
    if command.lease is not None:
        return (
            None
            if target.token == command.lease.token
            else rejections.lease_lost(command.lease, target)
        )
    if target.terminal:
        return rejections.flow_target_terminal(target)
    if target.is_held:
        return rejections.job_state(
            target, "steps that have a job and are no longer waiting for other steps"
        )
    if target.successor:
        return rejections.job_state(target, "jobs that are not waiting for a deduplication ID")
    return (
        rejections.flow_target_active(target)
        if target.state is State.ACTIVE and command.job is None
        else None
    )


def on_child_finished(
    parent: job.Job, child: job.Job, edge: Edge, context: job.Context
) -> ParentEffect:
    """Apply a child's outcome to the unfinished parent that waits for it (rules 5.2 and 5.3)."""
    failed = child.state is not State.COMPLETED
    if failed and edge.policy == ChildFailure.BLOCK_PARENT:
        return ParentEffect(NOTHING, parent)
    # A requested cancellation takes precedence over the child's failure policy.
    apply_policy = failed and not parent.cancel_requested
    if apply_policy and edge.policy == ChildFailure.FAIL_PARENT:
        change = lifecycle.fail_by_child(
            parent, child.ref, _failure_message(child, edge.key), context
        )
        return ParentEffect(ALL, change.job, change)
    if apply_policy and edge.policy == ChildFailure.CONTINUE_PARENT:
        return dropped(parent, parent.pending - parent.is_held, context)
    return dropped(parent, 1, context)


def dropped(parent: job.Job, children: int, context: job.Context) -> ParentEffect:
    """Reduce a parent's number of pending children, and make it runnable if none remain."""
    remaining = parent.pending - children
    clears = THIS if remaining > parent.is_held else ALL
    if remaining or parent.state is not State.WAITING_CHILDREN:
        return ParentEffect(clears, replace(parent, pending=remaining))
    change = lifecycle.open_gate(parent, context)
    return ParentEffect(clears, change.job, change)


def on_required_child_removed(
    parent: job.Job, child: job.Job, edge: Edge, context: job.Context
) -> ParentEffect:
    """Fail a parent whose unfinished FAIL_PARENT child is being deleted (rule 5.7)."""
    if parent.cancel_requested:
        return on_child_removed(parent, context)
    message = f"{_describe_child(child, edge.key)} was removed before it finished"
    change = lifecycle.fail_by_child(parent, child.ref, job.truncate_message(message), context)
    return ParentEffect(ALL, change.job, change)


def on_child_removed(parent: job.Job, context: job.Context) -> ParentEffect:
    """Update a parent after a pending child and its edge have been deleted (rule 5.7)."""
    step = dropped(parent, 1, context)
    return step if step.clears.all else replace(step, clears=NOTHING)


def waits_for(state: State, policy: int) -> bool:
    """Return whether a retried parent must wait for a child in this state (rule 1.5)."""
    failed = state in (State.FAILED, State.CANCELLED)
    return state not in TERMINAL or (failed and policy == ChildFailure.BLOCK_PARENT)


def build_tree(
    query: GetFlow,
    top: int,
    children: Mapping[int, Sequence[tuple[int, str]]],
    load: Callable[[list[int]], list[JobRecord]],
    steps: Mapping[int, StepInfo],
) -> FlowTree:
    """Return the subtree under job number `top`, selecting at most MAX_TREE_NODES nodes depth
    first.

    Args:
        children: The number and queue of each job's children, in ascending order.
        load: Loads jobs by number. It is called once.
        steps: The roots and steps of the flow's graphs, by number.
    """
    selected: list[int] = []
    # A graph's root does not count toward the limit.
    max_nodes = MAX_TREE_NODES + 1 if top in steps else MAX_TREE_NODES

    def select(number: int, levels_left: int) -> None:
        """Add a job to `selected`, followed by the descendants that the query may return."""
        selected.append(number)
        if levels_left <= 1:
            return
        for child, queue in children.get(number, ())[: query.max_children]:
            if len(selected) < max_nodes and queue_scope.allowed(queue, query.allowed):
                select(child, levels_left - 1)

    select(top, query.depth)
    trees: dict[int, FlowTree] = {}
    # Build from the bottom up, so that each job's subtrees already exist.
    for record in reversed(load(selected)):
        all_children = children.get(record.number, ())
        subtrees = [trees[child] for child, _ in all_children if child in trees]
        omits_children = len(subtrees) < len(all_children)
        trees[record.number] = FlowTree(record, subtrees, omits_children, steps.get(record.number))
    return trees[top]


def fill_page(children: Iterable[Child], limit: int) -> ChildPage:
    """Collect children until the page reaches `limit` or PAGE_BYTES."""
    page: list[Child] = []
    size = 0
    for child in children:
        size += len(child.value)
        if page and (len(page) == limit or size > PAGE_BYTES):
            return ChildPage(page, page[-1].ref.number)
        page.append(child)
    return ChildPage(page)


def _failure_message(child: job.Job, key: str) -> str:
    outcome = "was cancelled" if child.state is State.CANCELLED else "failed"
    detail = f": {child.finish_message}" if child.finish_message else ""
    return job.truncate_message(f"{_describe_child(child, key)} {outcome}{detail}")


def _describe_child(child: job.Job, key: str) -> str:
    job_id = ids.encode(child.created_ms, child.number)
    return f"child {key!r} ({child.queue}, {child.name}, {job_id})"
