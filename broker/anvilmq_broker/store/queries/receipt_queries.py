"""Queries about idempotency receipts."""

from __future__ import annotations

from anvilmq_broker.domain import commands, filters, rejections
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.store import schema
from anvilmq_broker.store.cache import Cache
from anvilmq_broker.store.db.protocol import Database, Row
from anvilmq_broker.store.queries import records

_PAGE = 200


def get_receipt(
    cache: Cache, db: Database, query: commands.GetReceipt, now_ms: int
) -> commands.ReceiptFound | Rejection:
    queue = cache.queues.get(query.queue)
    found = db.run("get_receipt", queue.id, query.name, query.key) if queue else []
    if not found or not job_rows.to_receipt(found[0], query.queue, query.name, query.key).live(now_ms):
        return rejections.receipt_not_found(query.queue, query.name, query.key)
    return commands.ReceiptFound(_receipt(cache, db, query.queue, (query.name, query.key, *found[0])))


def list_receipts(cache: Cache, db: Database, query: commands.ListReceipts, now_ms: int) -> commands.ReceiptPage:
    queue = cache.queues.get(query.queue)
    if queue is None:
        return commands.ReceiptPage([], None)
    page: list[commands.ReceiptRecord] = []
    after = query.after or (query.name, "")
    looked = 0
    # Of every name a prefix is looked for row by row; else each row found is one of the page.
    piece = _PAGE if query.key_prefix and not query.name else min(query.limit, _PAGE)
    while looked < filters.MAX_SCANNED_ROWS:
        found = _receipt_rows(db, queue.id, query, after, now_ms, piece)
        for row in found:
            name, key, *_ = row
            looked, after = looked + 1, (name, key)
            if key.startswith(query.key_prefix):
                page.append(_receipt(cache, db, query.queue, row))
                if len(page) == query.limit:
                    return commands.ReceiptPage(page, after)
        if len(found) < piece:
            return commands.ReceiptPage(page, None)
    return commands.ReceiptPage(page, after)


def _receipt_rows(
    db: Database, queue_id: int, query: commands.ListReceipts, after: tuple[str, str], now_ms: int, piece: int
) -> list[Row]:
    if not query.name:
        return db.run("list_receipts", queue_id, *after, now_ms, piece)
    _, after_key = after
    below = query.key_prefix + schema.MAX_TEXT
    return db.run("list_receipts_of_name", queue_id, query.name, after_key, query.key_prefix, below, now_ms, piece)


def _receipt(cache: Cache, db: Database, queue: str, row: Row) -> commands.ReceiptRecord:
    name, key, singleton, number, created, digest, made, expires = row
    ref = commands.JobRef(number, created)
    holder = records.find_job(cache, db, ref)
    return commands.ReceiptRecord(
        queue,
        name,
        key,
        bool(singleton),
        ref,
        int(holder.state) if holder else 0,
        digest,
        made,
        expires or 0,
        holder.flow if holder else None,
    )
