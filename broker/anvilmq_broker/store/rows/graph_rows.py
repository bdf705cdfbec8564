"""Stores the steps of graphs, and loads their definitions and outcomes."""

from collections import defaultdict
from collections.abc import Iterable, Sequence
from typing import Final

import msgspec
from msgspec.structs import replace

from anvilmq_broker.domain.flows import graph, references
from anvilmq_broker.domain.flows.step_rules import Outcome
from anvilmq_broker.domain.messages.approvals import Decision
from anvilmq_broker.domain.messages.flows import NewNode
from anvilmq_broker.domain.messages.graphs import StepInfo, StepKind
from anvilmq_broker.store import sql
from anvilmq_broker.store.db.protocol import Database

BYTES_PER_UNIT: Final = 8 << 10
ROWS_PER_UNIT: Final = 20
"""Work on graphs is measured in units. Saving one job, handling BYTES_PER_UNIT or reading
ROWS_PER_UNIT is one unit.
"""

_encode: Final = msgspec.msgpack.Encoder().encode
_decode_definition: Final = msgspec.msgpack.Decoder(NewNode).decode
decode_decision: Final = msgspec.msgpack.Decoder(Decision).decode
_decode_items: Final = msgspec.json.Decoder(list[msgspec.Raw]).decode
decode_info: Final = msgspec.msgpack.Decoder(StepInfo).decode


def to_rows(
    nodes: Sequence[NewNode], first: int, flow: int, owner: int
) -> tuple[list[sql.InsertGraphStepsInput], list[tuple[int, int]]]:
    """Return the `graph_steps` and `graph_dependencies` rows of compiled nodes that are numbered
    from `first`.

    `owner` is the node whose steps the top-level nodes are, or 0 if they are not steps.
    """
    numbers = {(node.parent, node.key): number for number, node in enumerate(nodes, first)}
    steps: list[sql.InsertGraphStepsInput] = []
    dependencies: list[tuple[int, int]] = []
    for number, node in enumerate(nodes, first):
        if (step := node.step) is None:
            continue
        # A payload without references is stored with the job, and is never needed again.
        is_final = step.kind is StepKind.JOB and not references.in_payload(node.job)
        info, definition = encode(
            replace(node, job=replace(node.job, data=b"")) if is_final else node
        )
        weight = 1 + len(definition) // BYTES_PER_UNIT + len(step.depends_on) // ROWS_PER_UNIT
        graph_id = first + node.parent if node.parent >= 0 else owner

        steps.append(
            sql.InsertGraphStepsInput(
                job_id=number,
                flow_id=flow,
                graph_id=graph_id or number,
                name=node.key if graph_id else "",
                optional=int(step.optional),
                cleanup=int(step.cleanup),
                weight=weight,
                info=info,
                definition=definition,
            )
        )
        dependencies += [(number, numbers[node.parent, name]) for name in step.depends_on]
    return steps, dependencies


def encode(node: NewNode) -> tuple[bytes, bytes]:
    """Return the stored summary and definition of a compiled node."""
    return _encode(graph.info(node)), _encode(node)


def definitions(db: Database, numbers: Sequence[int]) -> dict[int, NewNode]:
    """Return the compiled nodes of these steps."""
    return {number: _decode_definition(blob) for number, blob in sql.graph_definitions(db, numbers)}


def make_failure_fatal(db: Database, number: int) -> None:
    """Make a node's failure fail every graph around it.

    This rewrites the stored definitions of the node and of the steps that contain it, so that none
    is optional or tolerates failed items.
    """
    enclosing = [step_number for _, step_number, *_ in sql.failure_paths(db, [number])]
    for step_number, definition in definitions(db, [number, *enclosing]).items():
        required = replace(graph.step_of(definition), optional=False, max_failures=None)
        sql.require_graph_step(db, step_number, *encode(replace(definition, step=required)))


def infos(db: Database, root: int) -> dict[int, tuple[str, StepInfo]]:
    """Return the name and summary of each node of a graph in listing order, even removed steps."""
    return {
        number: (name, decode_info(blob))
        for number, name, blob, _ in sorted(sql.graph_infos(db, root))
    }


def items(db: Database, loops: Sequence[int]) -> dict[int, list[msgspec.Raw]]:
    """Return the items of these loops. A loop has none until it starts, or if an earlier release
    started it.
    """
    payloads = sql.get_payloads(db, loops)
    return {number: _decode_items(data) if data[:1] == b"[" else [] for number, data in payloads}


def outcomes(rows: Iterable[sql.OutcomeRow]) -> dict[int, list[Outcome]]:
    """Group the rows of an `*_outcomes` statement by their node, in listing order."""
    grouped: defaultdict[int, list[Outcome]] = defaultdict(list)
    by_number = sorted(rows, key=lambda row: row.job_id)
    for row in by_number:
        was_rejected = row.decision is not None and not decode_decision(row.decision).approved
        grouped[row.owner_id].append(
            Outcome(
                row.job_id,
                row.name,
                bool(row.optional),
                row.state,
                row.finish_reason,
                row.result_bytes,
                bool(row.cleanup),
                was_rejected,
            )
        )
    return grouped
