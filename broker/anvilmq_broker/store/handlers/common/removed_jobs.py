"""Keeps what the event log needs from deleted jobs: their custom IDs, and some of their results
(rule 1.13).
"""

from __future__ import annotations

from anvilmq_broker.domain.queues import retention
from anvilmq_broker.store.transaction import Transaction


def remember(tx: Transaction, numbers: list[int]) -> None:
    """Record jobs that are about to be deleted. Their last events must already be in the
    transaction's log.
    """
    if numbers:
        last_event, expires_at = (
            tx.staged.next_event + tx.log.count - 1,
            tx.now_ms + retention.LARGE_RESULT_MS,
        )
        tx.db.run_each(
            "remember_removed_jobs", numbers, last_event, retention.SMALL_RESULT_BYTES, expires_at
        )
