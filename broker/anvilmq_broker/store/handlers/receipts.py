"""Looks up, expires and releases idempotency keys."""

from __future__ import annotations

from anvilmq_broker.domain import commands
from anvilmq_broker.domain.jobs.job import Job
from anvilmq_broker.domain.queues import receipt
from anvilmq_broker.store.cache import Queue
from anvilmq_broker.store.protocol import Applied
from anvilmq_broker.store.rows import job_rows
from anvilmq_broker.store.transaction import Transaction


def release_receipt(tx: Transaction, group: list[commands.ReleaseReceipt]) -> list[Applied]:
    """Release each key if the expected job holds it."""
    return [Applied(_free(tx, command, command.expected), []) for command in group]


def delete_receipt(tx: Transaction, group: list[commands.DeleteReceipt]) -> list[Applied]:
    """Release each key regardless of which job holds it."""
    return [Applied(_free(tx, command, None), []) for command in group]


def _free(
    tx: Transaction, command: commands.ReleaseReceipt | commands.DeleteReceipt, expected: commands.JobRef | None
) -> commands.FreedReceipt:
    queue, held = tx.find_queue(command.queue), find_receipt(tx, command.queue, command.name, command.key)
    if queue is None or held is None:
        return commands.FreedReceipt(False)
    holder = commands.JobRef(held.number, held.job_created_ms)
    if expected not in (None, holder):
        return commands.FreedReceipt(False, holder)
    tx.db.run("free_receipt", queue.id, command.name, command.key, holder.number)
    return commands.FreedReceipt(True, holder)


def find_receipt(tx: Transaction, queue: str, name: str, key: str) -> receipt.Receipt | None:
    """Return the key's receipt, or None if it is missing or has expired."""
    cached = tx.find_queue(queue)
    rows = tx.db.run("get_receipt", cached.id, name, key) if cached else []
    held = job_rows.to_receipt(rows[0], queue, name, key) if rows else None
    return held if held is not None and held.live(tx.now_ms) else None


def end_receipt(tx: Transaction, ended: Job, queue: Queue) -> None:
    """Release a finished job's singleton key, or start the lifetime of its receipt (rule 2.1)."""
    if not ended.key:
        return
    expires = receipt.expires_at_ms(ended, tx.now_ms)
    if expires is None:
        tx.db.run("free_receipt", queue.id, ended.name, ended.key, ended.number)
    else:
        tx.db.run("set_receipt_expiry", queue.id, ended.name, ended.key, ended.number, expires)
