"""Decides which jobs count toward the limit on a flow's size (rule 5.6)."""

from anvilmq_broker.domain.queues import retention
from anvilmq_broker.store import sql
from anvilmq_broker.store.transaction import Transaction


def count_exempt(tx: Transaction, root: int) -> int:
    """Return the number of a flow's jobs that are past their default retention, and do not count.

    A graph keeps such jobs for retries (rule 1.12), which must not take room from its later steps.
    This reads the whole flow, so call it only when the flow would otherwise be too large.
    """
    cutoff_ms = tx.now_ms - retention.DEFAULT.completed_ms
    [(count,)] = sql.expired_graph_jobs(tx.db, root, cutoff_ms)
    return int(count)
