"""Deletes a queue's schedulers along with the queue, so that their next ticks do not bring it back
(rule 1.11).
"""

from typing import Final

from msgspec.structs import replace

from anvilmq_broker.domain import rejections
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.messages.admin import BulkBatch, BulkCursor, BulkResult
from anvilmq_broker.store import schema, sql
from anvilmq_broker.store.handlers.bulk import bulk_actions
from anvilmq_broker.store.handlers.schedulers import definitions
from anvilmq_broker.store.protocol import Applied
from anvilmq_broker.store.rows import scheduler_rows
from anvilmq_broker.store.transaction import Transaction

MAX_SCHEDULERS: Final = 250
"""Maximum number of schedulers to delete in one transaction."""


def run_batch(tx: Transaction, command: BulkBatch) -> Applied:
    """Run a batch of a bulk action. With `remove_schedulers`, also delete the queue's schedulers.

    A command with `remove_schedulers` is rejected if a Kubernetes resource owns any of them.
    """
    if not command.remove_schedulers or command.dry_run:
        return bulk_actions.run_batch(tx, command)
    owned_rows = sql.owned_scheduler_of_queue(tx.db, command.filter.queue)
    if owned_rows:
        owned = scheduler_rows.to_stored(owned_rows[0]).definition
        assert owned.owner is not None
        return Applied(rejections.owned_by_crd(owned.name, owned.owner, "delete"), [])
    return _run_batch_and_delete_schedulers(tx, command)


def _run_batch_and_delete_schedulers(tx: Transaction, command: BulkBatch) -> Applied:
    """Run one batch of a queue's deletion, and delete up to MAX_SCHEDULERS of its schedulers.

    The outcome's `next` is the cursor for another batch, or None if the deletion is finished.
    """
    rows = sql.schedulers_of_queue(tx.db, command.filter.queue, MAX_SCHEDULERS + 1)
    outcome, effects = bulk_actions.run_batch(tx, command)
    is_queue_missing = isinstance(outcome, Rejection) and outcome.reason == "QUEUE_NOT_FOUND"
    if is_queue_missing and rows:
        outcome = BulkResult()  # There are no jobs to delete, but there are still schedulers.
    if not isinstance(outcome, BulkResult):
        return Applied(outcome, effects)
    if outcome.next is not None and not outcome.next.verified:
        # The action is still checking that every job can be deleted, so it may yet be rejected.
        return Applied(outcome, effects)
    effects += [
        definitions.remove(tx, scheduler_rows.to_stored(row)) for row in rows[:MAX_SCHEDULERS]
    ]
    has_more_schedulers = len(rows) > MAX_SCHEDULERS
    if has_more_schedulers and outcome.next is None:
        # The jobs are all deleted, but schedulers remain. Return a cursor, so that the caller sends
        # another batch.
        cursor = BulkCursor(
            after=0, last=schema.MAX_JOB_NUMBER, started_ms=tx.now_ms, verified=True
        )
        outcome = replace(outcome, next=cursor)
    return Applied(outcome, effects)
