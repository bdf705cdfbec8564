"""Stores the decisions of approvals."""

from collections.abc import Sequence

import msgspec

from anvilmq_broker.domain.messages.approvals import Decision
from anvilmq_broker.domain.messages.graphs import StepKind
from anvilmq_broker.store import sql
from anvilmq_broker.store.db.protocol import Database
from anvilmq_broker.store.rows import graph_rows


def is_approval(info: bytes) -> bool:
    """Return whether a step with this stored summary waits for a signal."""
    return graph_rows.decode_info(info).kind is StepKind.SIGNAL


def decisions(db: Database, numbers: Sequence[int]) -> dict[int, Decision]:
    """Return the decision of each of these steps that has one."""
    rows = sql.get_decisions(db, numbers) if numbers else []
    return {number: graph_rows.decode_decision(blob) for number, blob in rows}


def put_decision(db: Database, number: int, decision: Decision) -> None:
    """Record a decision, unless the step is not an approval."""
    if any(is_approval(info) for _, info in sql.graph_step_info(db, number)):
        sql.set_decision(db, number, msgspec.msgpack.encode(decision))
