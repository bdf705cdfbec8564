"""Deletes history before its retention ends, to make room for new jobs or a backup (rule 1.12).

New jobs take precedence over all history that has only the default retention. Each pass takes from
the first of these that it finds:

1. Completed jobs. A queue that sets only a time keeps its newest `retention.SMALL_COUNT`.
2. Events, with the results that they keep of deleted jobs.
3. The completed jobs that graphs keep.
4. Old failures.

A backup takes precedence only over the completed jobs beyond `retention.SMALL_COUNT` in each queue,
and never over the jobs that graphs keep.
"""

import heapq
import math
from collections.abc import Mapping
from typing import Final

from anvilmq_broker.domain.messages.maintenance import Pruned
from anvilmq_broker.store import expendable_events, retention_timers, sql
from anvilmq_broker.store.handlers.changes import pins
from anvilmq_broker.store.handlers.maintenance import (
    expired_jobs,
    expired_rows,
    kept_jobs,
    old_failures,
)
from anvilmq_broker.store.schema import queue_of
from anvilmq_broker.store.transaction import Transaction

MAX_FREED_JOBS: Final = 1_000
MAX_FREED_BYTES: Final = 16 << 20
"""Limits the deletions that one pass makes to free space. It exceeds what a batch normally adds."""
_MIN_FREED_BYTES: Final = 2 << 20
"""A pass reads a whole page of jobs however few it deletes, so small passes waste their reads."""
_MAX_QUEUES_PER_PASS: Final = 50
_ROW_BYTES: Final = 512


def free_space(tx: Transaction) -> Pruned:
    """Make one pass's worth of room for new jobs, or else for a backup."""
    if wanted := min(tx.db.bytes_to_free(refresh=True), MAX_FREED_BYTES):
        outcome = _make_room_for_jobs(tx, wanted)
    elif wanted := min(tx.db.take_backup_shortfall(), MAX_FREED_BYTES):
        rows = _oldest_jobs(tx, retention_timers.surplus(tx.cache, tx), wanted)
        outcome = delete_jobs(tx, kept_jobs.without_kept(tx, rows))
    else:
        return Pruned()
    # Measure again, so that the adds in this batch can use the space.
    return outcome + Pruned(more=tx.db.bytes_to_free(refresh=True) > 0)


def delete_jobs(tx: Transaction, rows: list[sql.PruningRow]) -> Pruned:
    """Delete completed jobs early."""
    deleted = expired_jobs.delete_or_pin(tx, rows)
    return Pruned(more=deleted.leaves_work, early=deleted.job_count)


def delete_old_failures(tx: Transaction, wanted: int) -> Pruned:
    """Delete the oldest failures, until they free `wanted` bytes."""
    deleted = old_failures.delete_oldest(tx, wanted)
    return Pruned(more=deleted.leaves_work, old_failures=deleted.job_count)


def _make_room_for_jobs(tx: Transaction, wanted: int) -> Pruned:
    if rows := _oldest_jobs(tx, retention_timers.expendable(tx.cache, tx), wanted):
        return delete_jobs(tx, rows)
    if event_count := _delete_oldest_events(tx):
        return Pruned(early_events=event_count)
    if rows := _expendable_kept_jobs(tx, wanted):
        return delete_jobs(tx, rows)
    return delete_old_failures(tx, wanted)


def _delete_oldest_events(tx: Transaction) -> int:
    """Delete the start of the event log, and return the number of deleted events."""
    rows = expendable_events.select(tx.db, tx.staged.next_event, tx.now_ms)
    if rows:
        expired_rows.delete_events(tx, [(row.first,) for row in rows])
        expired_rows.Sweep(tx, MAX_FREED_JOBS).forget_removed_jobs()
    return sum(row.event_count for row in rows)


def _oldest_jobs(tx: Transaction, limits: Mapping[int, int], wanted: int) -> list[sql.PruningRow]:
    """Return the oldest completed jobs across queues, until they free `wanted` bytes.

    `limits` has the number of jobs that each (queue, state) key may lose.
    """
    wanted = max(wanted, _MIN_FREED_BYTES)
    firsts = sql.first_finished(tx.db, list(limits)) if limits else []
    oldest = sorted((at_ms, key) for key, at_ms in firsts if at_ms is not None)
    page = MAX_FREED_JOBS // max(1, min(len(oldest), _MAX_QUEUES_PER_PASS))
    pages = [
        sql.oldest_completed_sizes(tx.db, queue_of(key), min(page, limits[key]))
        for _, key in oldest[:_MAX_QUEUES_PER_PASS]
    ]
    # After this time, a job that was not read could be older than one that was.
    unread = [rows[-1].finished_at for rows in pages if len(rows) == page] + [
        at_ms for at_ms, _ in oldest[len(pages) :]
    ]
    horizon_ms, selected = min(unread, default=math.inf), list[sql.PruningRow]()
    for row in heapq.merge(*pages, key=lambda row: row.finished_at):
        if wanted <= 0 or row.finished_at > horizon_ms:
            break
        wanted -= row.stored_bytes + _ROW_BYTES
        selected.append(row)
    return selected


def _expendable_kept_jobs(tx: Transaction, wanted: int) -> list[sql.PruningRow]:
    """Unpin and return completed jobs kept for their graphs, until they free enough space."""
    selected: list[sql.PruningRow] = []
    for key in retention_timers.expendable_pinned_keys(tx.cache, tx):
        if wanted <= 0 or len(selected) == MAX_FREED_JOBS:
            break
        page = MAX_FREED_JOBS - len(selected)
        for row in sql.kept_completed_sizes(tx.db, queue_of(key), page):
            if wanted <= 0:
                break
            wanted -= row.stored_bytes + _ROW_BYTES
            selected.append(row)
    if selected:
        pins.unpin(tx, sorted(row.id for row in selected))
    return selected
