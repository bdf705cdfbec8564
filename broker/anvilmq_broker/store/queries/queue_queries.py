"""Queries about queues."""

import heapq
from collections import Counter
from collections.abc import Callable
from typing import Final

from msgspec.structs import replace

from anvilmq_broker.domain import rejections
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.messages.jobs import Wait
from anvilmq_broker.domain.messages.queues import (
    GetQueue,
    ListQueues,
    QueueControls,
    QueuePage,
    QueueRecord,
)
from anvilmq_broker.domain.queues import queue_scope, throttling
from anvilmq_broker.domain.state import State
from anvilmq_broker.store import ready_queue, sql
from anvilmq_broker.store.cache import Cache
from anvilmq_broker.store.db.protocol import Database
from anvilmq_broker.store.queries import group_queries, job_scans, recent_failures, slot_lines
from anvilmq_broker.store.schema import count_key

MAX_CHECKED_DELAYS: Final = 5_000
"""Maximum number of delayed jobs that one query reads, so that its cost does not grow with the
backlog.
"""
_STATES: Final = tuple(map(int, State))
_MAX_CHECKED_RETRIES: Final = 5_000
_MAX_COUNTED_PRIORITIZED: Final = 100_000


def is_visible(queue_id: int, controls: QueueControls, jobs_in: Callable[[int], int]) -> bool:
    """Return False for a queue that was deleted with ObliterateQueue and has no new jobs."""
    return not controls.obliterated or any(jobs_in(count_key(queue_id, state)) for state in State)


def get_queue(cache: Cache, db: Database, query: GetQueue, now_ms: int) -> QueuePage | Rejection:
    queue = cache.queues.get(query.queue)
    if queue is None or not is_visible(queue.id, queue.controls, cache.jobs_in):
        return rejections.queue_not_found(query.queue)
    records = _records(cache, db, [query.queue], now_ms)
    _adjust_counts(cache, db, records, now_ms, count_due=query.count_due_as_waiting)
    if query.count_prioritized:
        rows = sql.count_prioritized_jobs(db, queue.id, now_ms, _MAX_COUNTED_PRIORITIZED)
        (prioritized,) = rows[0]
        records = [replace(records[0], prioritized=prioritized)]
    return QueuePage(_with_retrying(cache, db, records) if query.count_due_as_waiting else records)


def list_queues(cache: Cache, db: Database, query: ListQueues, now_ms: int) -> QueuePage:
    matching = (
        name
        for name, queue in cache.queues.items()
        if name > query.after
        and name.startswith(query.name_prefix)
        and queue_scope.allowed(name, query.allowed)
        and is_visible(queue.id, queue.controls, cache.jobs_in)
    )
    names = heapq.nsmallest(query.limit + 1, matching)
    page = names[: query.limit]
    cursor = page[-1] if len(names) > len(page) else ""
    if query.names_only:
        return QueuePage([], cursor, page)
    records = _records(cache, db, page, now_ms)
    _adjust_counts(cache, db, records, now_ms, count_due=query.count_due_as_waiting)
    if query.count_due_as_waiting:
        records = _with_retrying(cache, db, records)
    if query.include_failures:
        records = recent_failures.add_to(cache, db, records, now_ms)
        records = slot_lines.add_to(cache, db, records)
    return QueuePage(records, cursor)


def explain_wait(cache: Cache, name: str, wait: Wait, now_ms: int) -> Wait:
    """Take the queue's pause and limits into account in a job's wait reason."""
    queue = cache.queues[name]
    return throttling.explain(
        wait, queue.controls, cache.jobs_in(count_key(queue.id, State.ACTIVE)), now_ms
    )


def _records(cache: Cache, db: Database, names: list[str], now_ms: int) -> list[QueueRecord]:
    queues = {name: cache.queues[name] for name in names}
    waiting_since = ready_queue.waiting_since_ms(db, queues, now_ms)
    grouped = {name for name, _ in group_queries.counts(cache)}
    group_waits = group_queries.longest_waits(
        cache, db, sorted(grouped.intersection(names)), now_ms
    )
    return [
        QueueRecord(
            name,
            queue.controls,
            {state: cache.jobs_in(count_key(queue.id, state)) for state in _STATES},
            now_ms - waiting_since.get(name, now_ms),
            throttling.rate_limited_until(queue.controls, now_ms),
            *(group_queries.totals(cache, queue.id) if name in grouped else (0, 0, 0)),
            group_wait=group_waits.get(name),
        )
        for name, queue in queues.items()
    ]


def _adjust_counts(
    cache: Cache, db: Database, records: list[QueueRecord], now_ms: int, *, count_due: bool
) -> None:
    """Count jobs in an ordering delay as delayed, and optionally due jobs as waiting. This changes
    the records.
    """
    ordered = [record for record in records if record.controls.settings.ordering_delay_ms]
    for statement, checked, stored, reported in (
        (sql.count_due_delayed_jobs, records if count_due else [], State.DELAYED, State.WAITING),
        (sql.count_jobs_in_ordering_delay, ordered, State.WAITING, State.DELAYED),
    ):
        if counts := {
            cache.queues[record.name].id: record.counts
            for record in checked
            if record.counts[stored]
        }:
            limit = _limit_per_queue([by_state[stored] for by_state in counts.values()])
            for queue_id, jobs in statement(db, list(counts), limit, now_ms):
                counts[queue_id][stored] -= jobs
                counts[queue_id][reported] += jobs


def _with_retrying(cache: Cache, db: Database, records: list[QueueRecord]) -> list[QueueRecord]:
    """Count the retrying jobs. Every queue gets some checks, so that no outage can go unnoticed."""
    ids = [cache.queues[record.name].id for record in records]
    scopes = [
        (queue_id, int(state))
        for queue_id in ids
        for state in job_scans.QUEUED
        if cache.jobs_in(count_key(queue_id, state))
    ]
    if not scopes:
        return records
    limit = max(_MAX_CHECKED_RETRIES // len(scopes), 5)
    retrying: Counter[int] = Counter()
    capped = set()
    for queue_id, packed in sql.count_retrying_jobs(db, scopes, limit):
        checked, failing = divmod(packed, 65_536)
        retrying[queue_id] += failing
        if checked == limit:
            capped.add(queue_id)
    return [
        replace(record, retrying=retrying[queue_id], retrying_is_capped=queue_id in capped)
        for queue_id, record in zip(ids, records, strict=True)
    ]


def _limit_per_queue(sizes: list[int]) -> int:
    """Divide MAX_CHECKED_DELAYS evenly. Larger queues get the share that smaller ones do not
    need.
    """
    remaining = MAX_CHECKED_DELAYS
    for index, size in enumerate(sorted(sizes)):
        if size > (share := remaining // (len(sizes) - index)):
            return share
        remaining -= size
    return max(sizes)
