"""Finds the run that has waited longest for a concurrency slot in each queue."""

from typing import Final

from msgspec.structs import replace

from anvilmq_broker.domain.messages.common import JobRef
from anvilmq_broker.domain.messages.queues import QueueRecord, SlotWait
from anvilmq_broker.store import sql
from anvilmq_broker.store.cache import Cache
from anvilmq_broker.store.db.protocol import Database

_MAX_CHECKED_RUNS: Final = 2_000


def add_to(cache: Cache, db: Database, records: list[QueueRecord]) -> list[QueueRecord]:
    """Return the records, with `slot_wait` set for each queue that has a run in line."""
    if not cache.run_slot_watches:  # If this is empty, no run is waiting for a concurrency slot.
        return records
    longest: dict[str, SlotWait] = {}
    rows = sql.oldest_slot_waiters(db, _MAX_CHECKED_RUNS)
    for since_ms, number, created_ms, queue_id in sorted(rows):
        queue = cache.queue_names[queue_id]
        if queue not in longest:
            longest[queue] = SlotWait(JobRef(number, created_ms), since_ms)
    return [
        replace(record, slot_wait=longest[record.name]) if record.name in longest else record
        for record in records
    ]
