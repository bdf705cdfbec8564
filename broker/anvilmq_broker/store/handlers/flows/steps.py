"""Executes the steps that earlier commands left pending."""

from __future__ import annotations

from anvilmq_broker.domain.messages.common import Done
from anvilmq_broker.domain.messages.long_calls import RunStep
from anvilmq_broker.store.handlers.flows import flows
from anvilmq_broker.store.handlers.graphs import progress
from anvilmq_broker.store.handlers.groups import gate
from anvilmq_broker.store.pending_steps import AdvanceGraphs, InsertFlows
from anvilmq_broker.store.protocol import Applied
from anvilmq_broker.store.transaction import Transaction


def run_next(tx: Transaction, _command: RunStep) -> Applied:
    """Execute the oldest step, if there is one."""
    if tx.staged.steps.by_id:
        step_id, step = next(iter(tx.staged.steps.by_id.items()))
        tx.staged.steps, payload = tx.staged.steps.take(tx.db, step_id)
        if isinstance(step, InsertFlows):
            return flows.insert_accepted(tx, step, payload)
        if isinstance(step, AdvanceGraphs):
            return progress.resume(tx, step)
        gate.recompute_page(tx, step)
    return Applied(Done(), [])
