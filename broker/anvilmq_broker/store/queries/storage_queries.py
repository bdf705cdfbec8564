"""Counts the stored rows for GetStorageInfo."""

from __future__ import annotations

from anvilmq_broker.domain.messages.storage import StorageInfo
from anvilmq_broker.store.cache import Cache
from anvilmq_broker.store.db.protocol import Database


def count_rows(cache: Cache, db: Database) -> StorageInfo:
    """Count jobs, receipts and events. Only the receipts need a scan."""
    ((receipts, oldest_event),) = db.run("storage_counts")
    events = 0 if oldest_event is None else db.scalar("highest_event") - oldest_event
    return StorageInfo(job_count=sum(cache.job_counts().values()), receipt_count=receipts, event_count=events)
