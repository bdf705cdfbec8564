"""Chooses the completed jobs to delete before their default retention ends (rule 1.12).

New jobs take precedence over all of that history. A backup takes precedence only over the part
that exceeds `retention.SMALL_COUNT` in each queue, and never over the jobs that graphs keep.
"""

from __future__ import annotations

import heapq
import math
from collections.abc import Mapping
from operator import itemgetter
from typing import Final

from anvilmq_broker.store import retention_timers
from anvilmq_broker.store.db.protocol import Row
from anvilmq_broker.store.handlers.common import pins
from anvilmq_broker.store.handlers.maintenance import kept_jobs
from anvilmq_broker.store.handlers.maintenance.kept_jobs import Expiry
from anvilmq_broker.store.schema import queue_of
from anvilmq_broker.store.transaction import Transaction

MAX_FREED_JOBS: Final = 1_000
MAX_FREED_BYTES: Final = 16 << 20
"""Limits the deletions that one pass makes to free space. It exceeds what a batch normally adds."""
_MAX_QUEUES_PER_PASS: Final = 50
_ROW_BYTES: Final = 512


def select(tx: Transaction) -> list[Row]:
    """Return the jobs that one pass should delete to make room for new jobs, or for a backup."""
    if wanted := min(tx.db.bytes_to_free(refresh=True), MAX_FREED_BYTES):
        keys = retention_timers.expendable_keys(tx.cache, tx)
        oldest = _oldest_jobs(tx, dict.fromkeys(keys, MAX_FREED_JOBS), wanted)
        return oldest or _expendable_kept_jobs(tx, wanted)
    if wanted := min(tx.db.take_backup_shortfall(), MAX_FREED_BYTES):
        rows = _oldest_jobs(tx, retention_timers.surplus(tx.cache, tx), wanted)
        over_count = Expiry(is_over_count=True, cutoff_ms=tx.now_ms)
        in_flows = {
            number: over_count for number, is_needed, *_, level in rows if level and not is_needed
        }
        kept = kept_jobs.keep(tx, in_flows)
        return [row for row in rows if row[0] not in kept]
    return []


def _oldest_jobs(tx: Transaction, limits: Mapping[int, int], wanted: int) -> list[Row]:
    """Return the oldest completed jobs across queues, until they free `wanted` bytes.

    `limits` has the number of jobs that each (queue, state) key may lose.
    """
    firsts = tx.db.run_each("first_finished", list(limits)) if limits else []
    oldest = sorted((at_ms, key) for key, at_ms in firsts if at_ms is not None)
    page = MAX_FREED_JOBS // max(1, min(len(oldest), _MAX_QUEUES_PER_PASS))
    pages = [
        tx.db.run("oldest_completed_sizes", queue_of(key), min(page, limits[key]))
        for _, key in oldest[:_MAX_QUEUES_PER_PASS]
    ]
    # After this time, a job that was not read could be older than one that was.
    unread = [rows[-1][0] for rows in pages if len(rows) == page] + [
        at_ms for at_ms, _ in oldest[len(pages) :]
    ]
    horizon_ms, selected = min(unread, default=math.inf), list[Row]()
    for finished_ms, size, *row in heapq.merge(*pages, key=itemgetter(0)):
        if wanted <= 0 or finished_ms > horizon_ms:
            break
        wanted -= size + _ROW_BYTES
        selected.append(tuple(row))
    return selected


def _expendable_kept_jobs(tx: Transaction, wanted: int) -> list[Row]:
    """Unpin and return completed jobs kept for their graphs, until they free enough space."""
    selected: list[Row] = []
    for key in retention_timers.expendable_pinned_keys(tx.cache, tx):
        if wanted <= 0 or len(selected) == MAX_FREED_JOBS:
            break
        page = MAX_FREED_JOBS - len(selected)
        for size, *row in tx.db.run("kept_completed_sizes", queue_of(key), page):
            if wanted <= 0:
                break
            wanted -= size + _ROW_BYTES
            selected.append(tuple(row))
    if selected:
        pins.unpin(tx, sorted(number for number, *_ in selected))
    return selected
