"""Deletes a queue's schedulers along with the queue, so that their next ticks do not bring it back (rule 1.11)."""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from anvilmq_broker.domain import rejections
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.messages.admin import BulkBatch, BulkCursor, BulkResult
from anvilmq_broker.store import schema
from anvilmq_broker.store.handlers.managing import bulk_actions
from anvilmq_broker.store.handlers.schedulers import definitions
from anvilmq_broker.store.protocol import Applied
from anvilmq_broker.store.rows import scheduler_rows
from anvilmq_broker.store.transaction import Transaction

MAX_SCHEDULERS: Final = 250
"""Maximum number of schedulers to delete in one transaction."""


def run_batch(tx: Transaction, command: BulkBatch) -> Applied:
    """Run one batch of any bulk action. If requested, delete schedulers once the queue has passed its checks."""
    if not command.remove_schedulers or command.dry_run:
        return bulk_actions.run_batch(tx, command)
    owned = tx.db.run("owned_scheduler_of_queue", command.filter.queue)
    for stored in map(scheduler_rows.to_stored, owned):
        assert stored.definition.owner is not None
        return Applied(
            rejections.owned_by_crd(stored.definition.name, stored.definition.owner, "delete"), []
        )
    rows = tx.db.run("schedulers_of_queue", command.filter.queue, MAX_SCHEDULERS + 1)
    outcome, effects = bulk_actions.run_batch(tx, command)
    if isinstance(outcome, Rejection) and outcome.reason == "QUEUE_NOT_FOUND" and rows:
        outcome = BulkResult()
    if not isinstance(outcome, BulkResult):
        return Applied(outcome, effects)
    if outcome.next is not None and not outcome.next.verified:
        return Applied(outcome, effects)
    effects += [
        definitions.remove(tx, scheduler_rows.to_stored(row)) for row in rows[:MAX_SCHEDULERS]
    ]
    if len(rows) > MAX_SCHEDULERS and outcome.next is None:
        outcome = replace(
            outcome, next=BulkCursor(0, schema.MAX_JOB_NUMBER, tx.now_ms, verified=True)
        )
    return Applied(outcome, effects)
