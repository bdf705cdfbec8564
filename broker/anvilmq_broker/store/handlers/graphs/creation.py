"""Creates the jobs and definitions of a graph."""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from anvilmq_broker.domain.flows import graph
from anvilmq_broker.domain.jobs.job import HELD, IN_GRAPH, JOBLESS, UNRESOLVED, FlowPosition, Origin
from anvilmq_broker.domain.messages.adding import NewJob
from anvilmq_broker.domain.messages.common import JobRef
from anvilmq_broker.domain.messages.flows import NewNode
from anvilmq_broker.domain.messages.graphs import StepKind
from anvilmq_broker.store.handlers.adding.job_writer import JobWriter
from anvilmq_broker.store.protocol import Effect
from anvilmq_broker.store.rows import graph_rows
from anvilmq_broker.store.transaction import Transaction


def add(
    tx: Transaction, writer: JobWriter, nodes: Sequence[NewNode], effects: list[Effect], origin: Origin | None
) -> int:
    """Buffer a compiled graph and return the number of its root. All steps are held until `progress` examines them."""
    root = JobRef(tx.staged.next_number, tx.now_ms)
    stored, positions = [nodes[0]], [FlowPosition(root, 1, len(nodes), IN_GRAPH | HELD | JOBLESS)]
    for number, node in enumerate(nodes[1:], root.number + 1):
        step = graph.step_of(node)
        is_job = step.kind is StepKind.JOB
        stored.append(graph.to_source(node) if is_job else replace(node, job=NewJob(nodes[0].job.queue, node.key)))
        positions.append(FlowPosition(root, 2, 1, IN_GRAPH | HELD | UNRESOLVED | (0 if is_job else JOBLESS)))
        if not step.depends_on:
            tx.staged.graph_nodes.add(number)
    writer.put_graph(*graph_rows.to_rows(nodes, root.number))
    return writer.add_tree(stored, positions, effects, origin)
