"""Looks up, expires and releases idempotency keys."""

from collections.abc import Sequence

from anvilmq_broker.domain import rejections
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.jobs.job import Job
from anvilmq_broker.domain.messages.common import JobRef
from anvilmq_broker.domain.messages.receipts import DeleteReceipt, FreedReceipt, ReleaseReceipt
from anvilmq_broker.domain.queues import receipt
from anvilmq_broker.store import sql
from anvilmq_broker.store.protocol import BLOCKED, Applied
from anvilmq_broker.store.rows import job_rows
from anvilmq_broker.store.transaction import Transaction


def release_receipt(tx: Transaction, group: list[ReleaseReceipt]) -> list[Applied]:
    """Release each key if the expected job holds it."""
    return [Applied(_free(tx, command, command.expected), []) for command in group]


def delete_receipt(tx: Transaction, group: list[DeleteReceipt]) -> list[Applied]:
    """Release each key regardless of which job holds it."""
    return [Applied(_free(tx, command, None), []) for command in group]


def _free(
    tx: Transaction, command: ReleaseReceipt | DeleteReceipt, expected: JobRef | None
) -> FreedReceipt:
    queue, held = (
        tx.find_queue(command.queue),
        find_receipt(tx, command.queue, command.name, command.key),
    )
    if queue is None or held is None:
        return FreedReceipt(False)
    holder = JobRef(held.number, held.job_created_ms)
    if expected not in (None, holder):
        return FreedReceipt(False, holder)
    sql.free_receipt(tx.db, queue.id, command.name, command.key, holder.number)
    return FreedReceipt(True, holder)


def find_receipt(tx: Transaction, queue: str, name: str, key: str) -> receipt.Receipt | None:
    """Return the key's receipt, or None if it is missing or has expired."""
    cached = tx.find_queue(queue)
    rows = sql.get_receipt(tx.db, cached.id, name, key) if cached else []
    held = job_rows.to_receipt(rows[0], queue) if rows else None
    return held if held is not None and held.live(tx.now_ms) else None


def end_receipts(tx: Transaction, jobs: Sequence[Job]) -> None:
    """Update the receipts (idempotency records) of jobs that have finished (rule 2.1).

    A singleton key is held only while its job is unfinished, so it is released. Any other key gets
    an expiry time.
    """
    if singletons := [(*_key_of(tx, job), job.number) for job in jobs if job.key and job.singleton]:
        sql.free_receipts(tx.db, singletons)
    retained = [(*_key_of(tx, job), job.number) for job in jobs if job.key and not job.singleton]
    if retained:
        sql.set_receipt_expiries(tx.db, retained, tx.now_ms)


def restore_receipts(tx: Transaction, jobs: Sequence[Job]) -> None:
    """Restore the receipts (idempotency records) of finished jobs that are being retried.

    A singleton key was released when its job finished, so it is acquired again. Any other key
    loses its expiry time.
    """
    singletons = [
        sql.ReacquireKeysInput(
            queue_id=tx.get_or_create_queue(job.queue).id,
            name=job.name,
            key=job.key,
            job_id=job.number,
            job_created_ms=job.created_ms,
        )
        for job in jobs
        if job.key and job.singleton
    ]
    if singletons:
        request_digest = b""  # A singleton key matches any request.
        sql.reacquire_keys(tx.db, singletons, tx.now_ms, request_digest)
    retained = [(*_key_of(tx, job), job.number) for job in jobs if job.key and not job.singleton]
    if retained:
        sql.clear_receipt_expiries(tx.db, retained)


def key_conflicts(tx: Transaction, jobs: Sequence[Job]) -> dict[int, Rejection]:
    """Return a rejection for each job whose singleton key is held, or needed by an earlier job."""
    singletons = [(_key_of(tx, job), job) for job in jobs if job.key and job.singleton]
    if not singletons:
        return {}
    holders: dict[tuple[int, str, str], JobRef] = {}
    rows = sql.get_receipts(tx.db, [key for key, _ in singletons])
    for row in rows:
        held = job_rows.to_receipt(row, tx.queue_name(row.queue_id))
        if held.live(tx.now_ms):
            holders[row.queue_id, row.name, row.key] = JobRef(held.number, held.job_created_ms)
    conflicts = {}
    for key, job in singletons:
        holder = holders.setdefault(key, job.ref)
        if holder != job.ref:
            conflicts[job.number] = rejections.key_held(job, holder)
        elif tx.staged.deferred.reserves_key(job.queue, job.name, job.key):
            conflicts[job.number] = BLOCKED
    return conflicts


def _key_of(tx: Transaction, job: Job) -> tuple[int, str, str]:
    return tx.get_or_create_queue(job.queue).id, job.name, job.key
