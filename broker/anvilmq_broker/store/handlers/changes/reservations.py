"""Releases deduplication IDs, passes them to pending jobs, and reserves them again for retried jobs
(rule 2.3).
"""

from collections.abc import Sequence

from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.jobs.job import Job
from anvilmq_broker.domain.messages.deduplication import (
    ReleasedDeduplication,
    ReleaseDeduplication,
    Reservation,
)
from anvilmq_broker.domain.queues import deduplication
from anvilmq_broker.store.handlers.changes import saving
from anvilmq_broker.store.protocol import Applied, Effect, Queued
from anvilmq_broker.store.rows import reservation_rows
from anvilmq_broker.store.rows.reservation_rows import Key
from anvilmq_broker.store.transaction import Transaction


def release(tx: Transaction, command: ReleaseDeduplication) -> Applied:
    """Release a deduplication ID on request, and queue the job that was waiting for it, if any."""
    queue = tx.find_queue(command.queue)
    current = reservation_rows.find(tx.db, (queue.id, command.id), tx.now_ms) if queue else None
    if queue is None or current is None:
        return Applied(ReleasedDeduplication(False), [])
    if command.expected not in (None, current.holder):
        return Applied(ReleasedDeduplication(False, current.holder), [])
    reservation_rows.save(tx.db, {(queue.id, command.id): None})
    return Applied(
        ReleasedDeduplication(True),
        _queue_pending(tx, [current.pending.number] if current.pending else []),
    )


def release_ended(tx: Transaction) -> list[Effect]:
    """Release the deduplication IDs of the jobs that the current command finished or deleted.

    If a pending job was waiting for an ID, it becomes the holder and is queued. Otherwise an ID
    with a TTL can stay reserved until it expires. This must run after the command's handler, which
    could otherwise overwrite the pending job with an outdated copy.
    """
    ended, tx.staged.ended_deduplicated = tx.staged.ended_deduplicated, []
    keyed = [(_key_of(tx, job), job) for job in ended]
    before = reservation_rows.load(tx.db, dict(keyed), tx.now_ms)
    changes: dict[Key, Reservation | None] = {}
    for key, job in keyed:
        current = changes.get(key, before.get(key))
        if current is None:
            continue
        after = deduplication.without(current, job)  # None if the ID is now free.
        if after is not current:
            changes[key] = after
    reservation_rows.save(tx.db, changes)
    promoted_jobs = [
        reservation.holder.number
        for key, reservation in changes.items()
        if reservation and reservation.holder == before[key].pending
    ]
    return _queue_pending(tx, promoted_jobs)


def conflicts(tx: Transaction, jobs: Sequence[Job]) -> dict[int, Rejection]:
    """Reject each retry whose deduplication ID is held by another job, or is needed by an earlier
    job in the list.
    """
    needed = _needed_for_retry(tx, jobs)
    reserved = reservation_rows.load(tx.db, dict(needed), tx.now_ms)
    return {
        wanted.holder.number: deduplication.held(name, current.holder)
        for (queue_id, name), wanted in needed
        if (current := reserved.setdefault((queue_id, name), wanted)) is not wanted
    }


def restore(tx: Transaction, jobs: Sequence[Job]) -> None:
    """Reserve the deduplication IDs of retried jobs. The caller must check `conflicts` first."""
    reservation_rows.save(tx.db, dict(_needed_for_retry(tx, jobs)))


def _needed_for_retry(tx: Transaction, jobs: Sequence[Job]) -> list[tuple[Key, Reservation]]:
    # Throttle and debounce windows limit how often jobs are added, so a retry neither checks nor
    # restarts them.
    return [
        (_key_of(tx, job), deduplication.reserve(job.deduplication, job.ref, tx.now_ms))
        for job in jobs
        if job.deduplication and not job.deduplication.ttl_ms
    ]


def _queue_pending(tx: Transaction, numbers: list[int]) -> list[Effect]:
    effects: list[Effect] = []
    pairs = [
        (job, deduplication.promote_successor(job, tx.now_ms)) for job in tx.load_many(numbers)
    ]
    if pairs:
        saving.save_without_events(tx, pairs)
    for _, job in pairs:
        if not job.group_id:
            tx.mark_queued(tx.get_or_create_queue(job.queue), job.run_at_ms)
            effects.append(Queued(job.queue, job.run_at_ms))
    return effects


def _key_of(tx: Transaction, job: Job) -> Key:
    assert job.deduplication is not None
    return tx.get_or_create_queue(job.queue).id, job.deduplication.id
