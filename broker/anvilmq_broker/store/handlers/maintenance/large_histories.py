"""Applies the limit in bytes to each queue's completed jobs. See `store/history_sizes.py`."""

from itertools import islice
from typing import Final

from anvilmq_broker.domain.messages.maintenance import Pruned
from anvilmq_broker.store import retention_timers, sql
from anvilmq_broker.store.handlers.maintenance import early_pruning, kept_jobs
from anvilmq_broker.store.history_sizes import HistorySize
from anvilmq_broker.store.schema import queue_of
from anvilmq_broker.store.transaction import Transaction

_MAX_QUEUES_PER_PASS: Final = 5


def prune(tx: Transaction, limit: int) -> Pruned:
    """Measure the queues that are due, and delete up to `limit` jobs that exceed the limit."""
    due = list(islice(tx.cache.due_histories, _MAX_QUEUES_PER_PASS))
    rows: list[sql.PruningRow] = []
    for key in due:
        history = tx.cache.history_sizes[key]
        is_measured = _measure(tx, key, history, limit)
        expendable = retention_timers.expendable_count(tx, key)
        expired = _expired(tx, key, history, min(expendable, limit))
        rows += expired[: limit - len(rows)]
        # The queue goes to the end of the line until a pass finds nothing left, so neither a
        # rollback nor a partial deletion can leave jobs behind.
        del tx.cache.due_histories[key]
        if expired or not is_measured:
            tx.cache.due_histories[key] = None
    # A pass that only measured must not count as empty, which would delay the next one.
    measured = Pruned(rows=len(due), more=bool(tx.cache.due_histories))
    return measured + early_pruning.delete_jobs(tx, kept_jobs.without_kept(tx, rows))


def _measure(tx: Transaction, key: int, history: HistorySize, limit: int) -> bool:
    """Measure the next jobs, and return whether they were the last."""
    # More jobs can finish in the current millisecond, and have lower numbers than these.
    rows = sql.completed_sizes_after(tx.db, queue_of(key), *history.measured, tx.now_ms, limit)
    for finished_ms, number, size in rows:
        history.add((finished_ms, number), size)
    history.unmeasured_jobs = 0
    return len(rows) < limit


def _expired(tx: Transaction, key: int, history: HistorySize, limit: int) -> list[sql.PruningRow]:
    if not limit or history.expired == (0, 0):
        return []
    return sql.completed_up_to(tx.db, queue_of(key), *history.expired, limit)
