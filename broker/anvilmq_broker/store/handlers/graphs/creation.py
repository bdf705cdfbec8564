"""Creates the jobs and definitions of graphs."""

from collections.abc import Sequence

from msgspec.structs import replace

from anvilmq_broker.domain.flows import flow, graph
from anvilmq_broker.domain.jobs.job import (
    CLEANUP,
    CONTROL_NODE,
    HELD,
    IN_GRAPH,
    OWNER,
    UNRESOLVED,
    Job,
    Origin,
)
from anvilmq_broker.domain.messages.adding import NewJob
from anvilmq_broker.domain.messages.common import JobRef
from anvilmq_broker.domain.messages.flows import NewNode
from anvilmq_broker.domain.messages.graphs import StepKind, StepOptions
from anvilmq_broker.store.handlers.adding.job_writer import JobWriter
from anvilmq_broker.store.protocol import Effect
from anvilmq_broker.store.rows import graph_rows
from anvilmq_broker.store.transaction import Transaction


def add(
    tx: Transaction,
    writer: JobWriter,
    nodes: Sequence[NewNode],
    effects: list[Effect],
    origin: Origin | None,
    under: Job | None = None,
    *,
    as_steps: bool = False,
    as_calls: bool = False,
) -> int:
    """Buffer compiled nodes and return the number of the first. Those of graphs are held until
    `progress` examines them.

    Args:
        under: The parent of the top-level nodes, unless the first node is the root of a new flow.
        as_steps: Whether the top-level nodes are the steps of `under`.
        as_calls: Whether the handler of `under` calls the top-level nodes.
    """
    first, stored = tx.staged.next_number, list(nodes)
    root = JobRef(first, tx.now_ms) if under is None else under.flow or under.ref
    positions = flow.positions(nodes, root, 0 if under is None else under.level or 1)
    for index, node in enumerate(nodes):
        if as_calls and node.parent < 0:
            positions[index] = replace(positions[index], called=True)
        if (step := node.step) is None:
            continue
        flags = _flags(step, is_nested=under is not None)
        positions[index] = replace(
            positions[index], children=positions[index].children + 1, graph_flags=flags
        )
        if step.kind is StepKind.JOB:
            stored[index] = graph.to_source(node)
        elif step.kind is not StepKind.ROOT:
            queue = nodes[node.parent].job.queue if node.parent >= 0 else node.job.queue
            name = node.job.name if step.kind is StepKind.TEMPLATE else node.key
            stored[index] = replace(
                node, job=NewJob(under.queue if under and as_steps else queue, name)
            )
        if flags & UNRESOLVED and not step.depends_on and not step.in_loop and not step.cleanup:
            tx.staged.graph_nodes.add(first + index)
    writer.put_graph(
        *graph_rows.to_rows(nodes, first, root.number, under.number if under and as_steps else 0)
    )
    return writer.add_tree(stored, positions, effects, origin, under.ref if under else None)


def _flags(step: StepOptions, *, is_nested: bool) -> int:
    """Return the initial `graph_flags` of a node. `is_nested` means it joins an existing job."""
    flags = IN_GRAPH | HELD  # HELD makes the node wait until its graph lets it proceed.
    if step.kind is not StepKind.JOB:
        flags |= CONTROL_NODE  # The broker completes the node, and no worker runs it.
    if step.cleanup:
        flags |= CLEANUP
    if step.kind is StepKind.ROOT:
        needs_starting = is_nested or step.timeout_ms or step.cleanup_steps or step.concurrency
        if not needs_starting:
            return flags  # Such a root has nothing to set up, so its steps can start at once.
    flags |= UNRESOLVED  # The broker has yet to fill in the node's inputs and start it.
    if step.kind in (StepKind.ROOT, StepKind.TEMPLATE):
        flags |= OWNER  # The node's children wait until it has started.
    return flags
