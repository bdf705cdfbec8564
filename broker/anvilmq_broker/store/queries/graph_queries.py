"""Explains why a graph is holding one of its nodes, and names the items of its loops."""

from collections.abc import Callable, Sequence
from typing import Final

from msgspec.structs import replace

from anvilmq_broker.domain.flows.step_rules import Outcome
from anvilmq_broker.domain.jobs import view
from anvilmq_broker.domain.jobs.job import CLEANING, Job
from anvilmq_broker.domain.messages.common import JobRef
from anvilmq_broker.domain.messages.flows import FlowTree
from anvilmq_broker.domain.messages.graphs import StepKind
from anvilmq_broker.domain.messages.jobs import JobRecord, Wait
from anvilmq_broker.domain.queues import queue_scope
from anvilmq_broker.domain.state import WaitReason
from anvilmq_broker.store import sql
from anvilmq_broker.store.cache import Cache
from anvilmq_broker.store.db.protocol import Database
from anvilmq_broker.store.queries import step_details
from anvilmq_broker.store.rows import graph_rows

_MAX_NAMES: Final = 10
ITEM_BYTES: Final = 200


def explain(db: Database, job: Job) -> Wait | None:
    """Return the reason why a node of a graph is waiting, such as unfinished steps or an approval.

    Return None for a loop that is waiting for its items, because that is an ordinary wait of a
    parent for its children.
    """
    rows = sql.graph_step_info(db, job.number)
    if not rows:
        # The job is not a step, so it is a loop's item that waits for the loop's parallelism limit.
        return Wait(WaitReason.PARALLELISM, since_at_ms=job.created_ms)
    name, encoded_info = rows[0]
    info = graph_rows.decode_info(encoded_info)
    # A loop can also run a template for each item. Such an item has a step row, but no name. A
    # template that a handler called has no name either, so `job.called` rules that out.
    is_template_item = info.kind is StepKind.TEMPLATE and not name and not job.called
    if is_template_item and not job.started_at_ms:
        return Wait(WaitReason.PARALLELISM, since_at_ms=job.created_ms)
    if info.kind is StepKind.SIGNAL and job.started_at_ms:
        return Wait(
            WaitReason.APPROVAL,
            since_at_ms=job.started_at_ms,
            until_at_ms=job.expires_at_ms,
            steps=(name,),
        )
    # A control node is one that no worker runs. Here, that is a loop or a nested graph.
    waits_for_children = info.kind is StepKind.ROOT or (job.is_control_node and job.started_at_ms)
    if waits_for_children:
        return _wait_for_own_steps(db, job)
    return _wait_for_steps(db, job, _prerequisites(db, job, is_cleanup=info.cleanup))


def _wait_for_own_steps(db: Database, graph: Job) -> Wait | None:
    """Describe a graph's wait for its steps, or return None if the node has no steps.

    Clean-up steps count only once the graph has let them start.
    """
    steps = _outcomes(db, sql.step_outcomes, graph.number)
    if not steps:
        return None
    is_cleaning_up = bool(graph.graph_flags & CLEANING)
    if not is_cleaning_up:
        steps = [step for step in steps if not step.cleanup]
    return _wait_for_steps(db, graph, steps)


def _prerequisites(db: Database, job: Job, *, is_cleanup: bool) -> list[Outcome]:
    """Return the states of the steps that must finish before this step can start.

    These are its dependencies, except that a clean-up step first waits for all the ordinary steps.
    """
    dependencies = _outcomes(db, sql.dependency_outcomes, job.number)
    if not is_cleanup:
        return dependencies
    ((_, graph_number),) = sql.graphs_of_steps(db, [job.number])
    steps = _outcomes(db, sql.step_outcomes, graph_number)
    unfinished_ordinary_steps = [step for step in steps if step.unfinished and not step.cleanup]
    return unfinished_ordinary_steps or dependencies


def _wait_for_steps(db: Database, job: Job, steps: list[Outcome]) -> Wait:
    """Describe a node's wait for the unfinished steps among `steps`.

    The node's expiry time is reported as the wait's deadline only for a control node.
    """
    unfinished = [step for step in steps if step.unfinished]
    first_unfinished = None
    if unfinished:
        number = unfinished[0].number
        first_unfinished = JobRef(number, sql.job_created_ms(db, number))
    return Wait(
        WaitReason.STEPS,
        first_unfinished,
        since_at_ms=job.created_ms,
        until_at_ms=job.expires_at_ms if job.is_control_node else 0,
        pending_children=len(unfinished),
        steps=tuple(step.name for step in unfinished[:_MAX_NAMES]),
    )


def explain_slot(cache: Cache, db: Database, job: Job, allowed: list[str] | None) -> Wait | None:
    """Describe the wait for a concurrency slot that holds a node back, or return None.

    The node itself or a graph around it may be waiting. If several are, the outermost is described.
    """
    may_have_waiters = bool(cache.run_slot_watches)
    around = sql.slots_around(db, job.number) if may_have_waiters else []
    waiting = [graph for graph, _, held in around if not held]
    if not waiting:
        return None
    outermost = min(waiting)  # A parent has a lower job number than its children.
    return _slot_waits(cache, db, waiting, allowed).get(outermost)


def with_slot_waits(
    cache: Cache, db: Database, tree: FlowTree, allowed: list[str] | None
) -> FlowTree:
    """Return the tree with `wait` filled in for each graph that is waiting for a concurrency
    slot.
    """
    # Every graph that waits for a slot is in `run_slot_watches`, so the other nodes need no query.
    watched = [
        node.job.number
        for node in step_details.walk(tree)
        if node.job.number in cache.run_slot_watches
    ]
    waits = _slot_waits(cache, db, watched, allowed)

    def describe(node: FlowTree) -> FlowTree:
        job = replace(node.job, wait=waits.get(node.job.number))
        return replace(node, job=job, children=[describe(child) for child in node.children])

    return describe(tree) if waits else tree


def roots_with_slot_waits(
    cache: Cache, db: Database, roots: list[JobRecord], allowed: list[str] | None
) -> list[JobRecord]:
    """Return the roots of flows, with `wait` filled in for each one that is waiting for a
    concurrency slot.
    """
    # Every run that waits for a slot is in `run_slot_watches`, so the others need no query.
    watched = [root.number for root in roots if root.number in cache.run_slot_watches]
    waits = _slot_waits(cache, db, watched, allowed)
    return [
        replace(root, wait=waits[root.number]) if root.number in waits else root for root in roots
    ]


def _slot_waits(
    cache: Cache, db: Database, graphs: list[int], allowed: list[str] | None
) -> dict[int, Wait]:
    """Describe the wait of each graph that is in line for a concurrency slot, by job number.

    A wait names one of the slot's holders, if the caller's `allowed` queue patterns cover it.
    """
    if not graphs:
        return {}
    waits = {}
    rows = sql.slot_waits(db, graphs, view.MAX_JOBS_AHEAD)
    for row in rows:
        holder = None
        if row.holder_id is not None:
            assert row.holder_created_ms is not None
            assert row.holder_queue_id is not None
            holder_queue = cache.queue_names[row.holder_queue_id]
            if queue_scope.allowed(holder_queue, allowed):
                holder = JobRef(row.holder_id, row.holder_created_ms)
        until_at_ms = row.expires_at or 0  # 0 means no deadline.
        if cache.restore_held_at_ms:
            until_at_ms = 0  # No deadline is reported while the broker is on hold after a restore.
        waits[row.graph_id] = Wait(
            WaitReason.SLOT,
            holder,
            since_at_ms=row.since_ms,
            until_at_ms=until_at_ms,
            jobs_ahead=row.jobs_ahead,
        )
    return waits


def with_items(db: Database, tree: FlowTree) -> FlowTree:
    """Return a tree in which each item of a loop has the start of its value."""
    children = [with_items(db, child) if child.children else child for child in tree.children]
    if children and tree.step and tree.step.kind is StepKind.FOR_EACH:
        values = dict(enumerate(graph_rows.items(db, [tree.job.number])[tree.job.number]))
        keys = (int(child.job.node.key) if child.job.node else -1 for child in children)
        previews = (bytes(values.get(key, b""))[:ITEM_BYTES] for key in keys)
        children = [
            replace(child, item=text.decode(errors="ignore"))
            for child, text in zip(children, previews, strict=True)
        ]
    return replace(tree, children=children)


def _outcomes(
    db: Database, statement: Callable[[Database, list[int]], Sequence[sql.OutcomeRow]], number: int
) -> list[Outcome]:
    return graph_rows.outcomes(statement(db, [number]))[number]
