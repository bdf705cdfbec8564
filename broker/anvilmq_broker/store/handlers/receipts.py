"""Looks up, expires and releases idempotency keys."""

from __future__ import annotations

from anvilmq_broker.domain import commands
from anvilmq_broker.domain.jobs import job
from anvilmq_broker.domain.queues import receipt
from anvilmq_broker.store.cache import Queue
from anvilmq_broker.store.protocol import Applied
from anvilmq_broker.store.rows import job_rows
from anvilmq_broker.store.transaction import Transaction


def release_receipt(tx: Transaction, group: list[commands.ReleaseReceipt]) -> list[Applied]:
    """Free keys whose holder is the expected job."""
    return [Applied(_free(tx, command, command.expected), []) for command in group]


def delete_receipt(tx: Transaction, group: list[commands.DeleteReceipt]) -> list[Applied]:
    """Free keys whoever has them."""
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
    """The live receipt of a key, as it stands in this transaction."""
    of = tx.find_queue(queue)
    found = tx.db.run("get_receipt", of.id, name, key) if of else []
    held = job_rows.to_receipt(found[0], queue, name, key) if found else None
    return held if held is not None and held.live(tx.now_ms) else None


def end_receipt(tx: Transaction, ended: job.Job, queue: Queue) -> None:
    """In the transaction that ends a job: its singleton key is free, its RETAIN receipt's lifetime starts [2.1]."""
    if not ended.key:
        return
    expires = receipt.expires_at_ms(ended, tx.now_ms)
    if expires is None:
        tx.db.run("free_receipt", queue.id, ended.name, ended.key, ended.number)
    else:
        tx.db.run("date_receipt", queue.id, ended.name, ended.key, ended.number, expires)
