"""Deletes a queue and everything in it, one batch at a time.

A read-only pass first checks that every job can be deleted, so that a rejected request changes
nothing. A second pass pauses the queue and deletes its jobs. Its receipts, deduplication IDs,
groups and settings go last. If a concurrent change causes a rejection during the second pass, the
queue is resumed.
"""

from typing import Final

from msgspec.structs import replace

from anvilmq_broker.domain import rejections
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.messages.admin import BulkBatch, BulkCursor, BulkResult
from anvilmq_broker.domain.queues import controls
from anvilmq_broker.domain.state import State
from anvilmq_broker.store import schema, sql
from anvilmq_broker.store.cache import Queue
from anvilmq_broker.store.handlers.bulk import bulk_selection
from anvilmq_broker.store.handlers.bulk.bulk_selection import MAX_JOBS, MAX_SCANNED
from anvilmq_broker.store.handlers.deleting import removals
from anvilmq_broker.store.handlers.groups import gate
from anvilmq_broker.store.handlers.queues import settings
from anvilmq_broker.store.handlers.trees.subtrees import Subtrees
from anvilmq_broker.store.protocol import Applied, administered
from anvilmq_broker.store.transaction import Transaction

MAX_KEYS: Final = 2_000
"""Maximum number of receipts, of deduplication IDs and of groups to delete in one transaction."""
_PAUSE_REASON: Final = "the queue is being obliterated"


def run_batch(tx: Transaction, command: BulkBatch) -> Applied:
    """Run the next step of an OBLITERATE action."""
    queue = tx.get_or_create_queue(command.filter.queue)
    applied = _run_step(tx, queue, command)
    if isinstance(applied.outcome, Rejection) and tx.controls(queue).pause_reason == _PAUSE_REASON:
        applied.effects.extend(
            settings.save(
                tx, queue, replace(tx.controls(queue), paused_at_ms=None, pause_reason="")
            )
        )
    return applied


def _run_step(tx: Transaction, queue: Queue, command: BulkBatch) -> Applied:
    """Verify or delete the queue's next batch of jobs, depending on which pass the cursor is in."""
    if (owner := tx.controls(queue).owner) is not None:
        return Applied(rejections.owned_by_crd(queue.name, owner, "delete", "queue"), [])
    if not command.force:
        # One active job is enough to reject the request.
        active = sql.oldest_jobs_in_state(tx.db, queue.id, int(State.ACTIVE), 0, 1)
        if active:
            (job,) = tx.load_many([row.id for row in active])
            return Applied(rejections.job_active(job), [])
    if command.cursor is None or not command.cursor.verified:
        return Applied(_verify(tx, command), [])
    return _delete_batch(tx, queue, command)


def _delete_batch(tx: Transaction, queue: Queue, command: BulkBatch) -> Applied:
    """Pause the queue and delete its next batch of jobs. After the last, delete the queue too."""
    selection = bulk_selection.select(tx, command, min(command.limit, MAX_JOBS))
    trees, cursor = selection.load_for_deletion(tx)
    if (rejection := _check(trees, command)) is not None:
        return Applied(rejection, [])
    current = tx.controls(queue)
    paused = current if current.paused_at_ms else controls.pause(current, _PAUSE_REASON, tx.now_ms)
    # The queue counts as obliterated only after the last batch.
    effects = settings.save(tx, queue, replace(paused, obliterated=False))
    if command.keep_for_parent:
        kept = removals.keep_for_parents(tx, trees.tops)
        jobs = trees.without(kept)
    else:
        jobs = trees.jobs
    effects += removals.delete_on_request(tx, jobs) + administered(command.action, jobs)
    if cursor is None and tx.staged.letters:
        cursor = command.cursor  # The deleted jobs' dead letters may be for this queue.
    if cursor is None:  # No jobs are left to delete.
        may_have_more_rows = _delete_keys(tx, queue) or gate.delete_empty(tx, queue, MAX_KEYS)
        if may_have_more_rows:
            cursor = command.cursor  # Repeat this batch, to delete more keys or groups.
    if cursor is None:
        effects += settings.forget(tx, queue)
    return Applied(BulkResult(len(jobs), next=cursor), effects)


def _verify(tx: Transaction, command: BulkBatch) -> BulkResult | Rejection:
    """Check that the next batch of flow jobs can be deleted, with descendants in other queues."""
    selection = bulk_selection.select(tx, command, MAX_SCANNED)
    nodes = [job for job in selection.matches if job.flow is not None]
    trees, cursor = selection._replace(matches=nodes).load_subtrees(tx)
    # The second pass also covers jobs that are added while it runs.
    second_pass = BulkCursor(0, schema.MAX_JOB_NUMBER, tx.now_ms, verified=True)
    return _check(trees, command) or BulkResult(next=cursor or second_pass)


def _check(trees: Subtrees, command: BulkBatch) -> Rejection | None:
    return removals.check(trees.jobs, command.filter.allowed, force=command.force)


def _delete_keys(tx: Transaction, queue: Queue) -> bool:
    """Delete some of the queue's receipts and deduplication IDs, and return if more may remain."""
    statements = (sql.delete_receipts_of_queue, sql.delete_dedup_of_queue)
    return any(len(delete(tx.db, queue.id, MAX_KEYS)) == MAX_KEYS for delete in statements)
