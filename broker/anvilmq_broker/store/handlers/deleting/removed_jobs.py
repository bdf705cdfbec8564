"""Keeps what the event log needs from deleted jobs: their custom IDs, and some of their results
(rule 1.13).
"""

from anvilmq_broker.domain.queues import retention
from anvilmq_broker.store import sql
from anvilmq_broker.store.transaction import Transaction


def remember(tx: Transaction, numbers: list[int]) -> None:
    """Record jobs that are about to be deleted, with their small results.

    Their last events must already be in the transaction's log.
    """
    if numbers:
        last_event = tx.staged.next_event + tx.log.count - 1
        sql.remember_removed_jobs(tx.db, numbers, last_event, retention.SMALL_RESULT_BYTES)


def recent_large_results(tx: Transaction, numbers: list[int]) -> dict[int, int]:
    """Return the sizes of the large results that readers of events may have yet to receive.

    Only retention keeps those, because it can delete a job as soon as it completes. It keeps none
    while disk space is low.
    """
    if not numbers or tx.db.bytes_to_free() or not tx.db.has_capacity():
        return {}
    finished_after = tx.now_ms - retention.LARGE_RESULT_MS
    rows = sql.recent_large_results(tx.db, numbers, finished_after, retention.SMALL_RESULT_BYTES)
    return dict(rows)


def remember_large_results(tx: Transaction, numbers: list[int]) -> None:
    """Add their large results to jobs that `remember` has recorded."""
    if numbers:
        sql.remember_large_results(tx.db, numbers, retention.LARGE_RESULT_MS)
