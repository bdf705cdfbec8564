"""Queries about idempotency receipts."""

from anvilmq_broker.domain import filters, rejections
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.messages.common import JobRef
from anvilmq_broker.domain.messages.receipts import (
    GetReceipt,
    ListReceipts,
    ReceiptFound,
    ReceiptPage,
    ReceiptRecord,
)
from anvilmq_broker.store import schema, sql
from anvilmq_broker.store.cache import Cache
from anvilmq_broker.store.db.protocol import Database
from anvilmq_broker.store.queries import records
from anvilmq_broker.store.rows import job_rows

_PAGE = 200


def get_receipt(
    cache: Cache, db: Database, query: GetReceipt, now_ms: int
) -> ReceiptFound | Rejection:
    queue = cache.queues.get(query.queue)
    rows = sql.get_receipt(db, queue.id, query.name, query.key) if queue else []
    receipt = job_rows.to_receipt(rows[0], query.queue) if rows else None
    if receipt is None or not receipt.live(now_ms):
        return rejections.receipt_not_found(query.queue, query.name, query.key)
    return ReceiptFound(_receipt(cache, db, query.queue, rows[0]))


def list_receipts(cache: Cache, db: Database, query: ListReceipts, now_ms: int) -> ReceiptPage:
    queue = cache.queues.get(query.queue)
    if queue is None:
        return ReceiptPage([], None)
    page: list[ReceiptRecord] = []
    after = query.after or (query.name, "")
    scanned = 0
    # Without a job name, the index cannot filter by key prefix, so some fetched rows will be
    # skipped.
    fetch_size = _PAGE if query.key_prefix and not query.name else min(query.limit, _PAGE)
    while scanned < filters.MAX_SCANNED_ROWS:
        rows = _receipt_rows(db, queue.id, query, after, now_ms, fetch_size)
        for row in rows:
            scanned, after = scanned + 1, (row.name, row.key)
            if row.key.startswith(query.key_prefix):
                page.append(_receipt(cache, db, query.queue, row))
                if len(page) == query.limit:
                    return ReceiptPage(page, after)
        if len(rows) < fetch_size:
            return ReceiptPage(page, None)
    return ReceiptPage(page, after)


def _receipt_rows(
    db: Database,
    queue_id: int,
    query: ListReceipts,
    after: tuple[str, str],
    now_ms: int,
    fetch_size: int,
) -> list[sql.ReceiptRow]:
    if not query.name:
        return sql.list_receipts(db, queue_id, *after, now_ms, fetch_size)
    _, after_key = after
    below = query.key_prefix + schema.MAX_TEXT
    return sql.list_receipts_of_name(
        db,
        queue_id=queue_id,
        name=query.name,
        after_key=after_key,
        from_key=query.key_prefix,
        below_key=below,
        now_ms=now_ms,
        page=fetch_size,
    )


def _receipt(cache: Cache, db: Database, queue: str, row: sql.ReceiptRow) -> ReceiptRecord:
    ref = JobRef(row.job_id, row.job_created_ms)
    holder = records.find_job(cache, db, ref)
    return ReceiptRecord(
        queue,
        row.name,
        row.key,
        bool(row.singleton),
        ref,
        int(holder.state) if holder else 0,
        row.digest,
        row.created_ms,
        row.expires_at or 0,
        holder.flow if holder else None,
    )
