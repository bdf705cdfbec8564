"""Counts the stored rows for GetStorageInfo."""

from typing import Final

import msgspec

from anvilmq_broker.domain.leadership import LostWrites
from anvilmq_broker.domain.messages.storage import GetStorageInfo, StorageInfo
from anvilmq_broker.store import sql
from anvilmq_broker.store.cache import Cache
from anvilmq_broker.store.db.protocol import Database
from anvilmq_broker.store.rows import old_failure_rows

RECEIPTS_PER_QUERY: Final = 50_000


def count_rows(cache: Cache, db: Database, query: GetStorageInfo, now_ms: int) -> StorageInfo:
    """Count the jobs, the events and one page of the receipts. A stored total would slow down every
    keyed add.
    """
    lost = msgspec.json.decode(sql.get_lost_writes(db) or "{}", type=LostWrites)
    deleted = old_failure_rows.load_deleted(db).as_of(now_ms)
    info = StorageInfo(
        lost_writes_at_ms=lost.at_ms,
        lost_transactions=lost.batches,
        waiting_dead_letters=cache.waiting_letters,
        old_failure_bytes=cache.old_failure_bytes,
        deleted_failure_count=deleted.count,
        first_deleted_failure_at_ms=deleted.first_at_ms,
        deleted_failure_queues=deleted.queues,
    )
    if query.skip_counts:
        return info
    following = sql.skip_receipts(db, *query.first_receipt, RECEIPTS_PER_QUERY)
    oldest_event = sql.oldest_event_number(db)
    next_event = sql.highest_event(db)
    event_count = 0
    if oldest_event is not None and next_event is not None:
        event_count = next_event - oldest_event
    return msgspec.structs.replace(
        info,
        job_count=sum(cache.job_counts().values()),
        receipt_count=RECEIPTS_PER_QUERY
        if following
        else sql.count_receipts_from(db, *query.first_receipt),
        event_count=event_count,
        next_receipt=following[0] if following else None,
    )
