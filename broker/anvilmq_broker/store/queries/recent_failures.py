"""Summarizes the jobs that have recently failed in each queue."""

from collections import defaultdict
from typing import Final

from msgspec.structs import replace

from anvilmq_broker.domain.messages.queues import FailureSource, QueueRecord
from anvilmq_broker.domain.state import State
from anvilmq_broker.store import sql
from anvilmq_broker.store.cache import Cache
from anvilmq_broker.store.db.protocol import Database
from anvilmq_broker.store.rows import handled_failures
from anvilmq_common.jobs import RECENT_FAILURE_MS

_JOBS_PER_QUERY: Final = 3_000
_MIN_JOBS_PER_QUEUE: Final = 3
_MAX_JOBS_PER_QUEUE: Final = 200


def add_to(
    cache: Cache, db: Database, records: list[QueueRecord], now_ms: int
) -> list[QueueRecord]:
    """Return the records, with `recent_failures` set for each queue that has failed jobs."""
    queue_ids = {
        record.name: cache.queues[record.name].id
        for record in records
        if record.counts[State.FAILED]
    }
    if not queue_ids:
        return records
    sources = _sources(db, list(queue_ids.values()), now_ms - RECENT_FAILURE_MS)
    return [
        replace(record, recent_failures=tuple(sources[queue_ids[record.name]]))
        if record.name in queue_ids
        else record
        for record in records
    ]


def _sources(
    db: Database, queue_ids: list[int], after_ms: int
) -> defaultdict[int, list[FailureSource]]:
    share = _JOBS_PER_QUERY // len(queue_ids)
    limit = max(_MIN_JOBS_PER_QUEUE, min(share, _MAX_JOBS_PER_QUEUE))
    numbers = [
        int(number)
        for (listed,) in sql.recently_failed_jobs(db, queue_ids, after_ms, limit)
        if listed
        for number in listed.split(",")
    ]
    sources: defaultdict[int, list[FailureSource]] = defaultdict(list)
    if not numbers:
        return sources
    finish_times: defaultdict[tuple[int, str, str, bool], list[int]] = defaultdict(list)
    rows = sql.failure_sources(db, numbers)
    handled = handled_failures.find(db, [row.id for row in rows if row.level > 1])
    for row in rows:
        if row.id in handled:
            continue
        finish_times[
            row.queue_id, row.scheduler or "", row.template or "", bool(row.is_direct)
        ].append(row.finished_at)
    for (queue_id, scheduler, template, is_direct), times in finish_times.items():
        source = FailureSource(scheduler, template, is_direct, min(times), max(times))
        sources[queue_id].append(source)
    return sources
