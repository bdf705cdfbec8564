"""Returns the history of deleted schedulers to their queues' retention (rule 6.14)."""

from typing import Final

from anvilmq_broker.store import schema, sql
from anvilmq_broker.store.deferred_work import ReleaseHistory
from anvilmq_broker.store.transaction import Transaction

PAGE_SIZE: Final = 500


def release_page(tx: Transaction) -> None:
    """Release some of the finished runs of deleted schedulers, and add a task for the others."""
    rows = sql.release_finished_runs(tx.db, PAGE_SIZE)
    for queue_id, state in rows:
        tx.count(queue_id, schema.own_counter(state), -1)
        tx.staged.retained[schema.count_key(queue_id, state)] = 0
    if len(rows) == PAGE_SIZE:
        tx.staged.deferred = tx.staged.deferred.add(tx.db, ReleaseHistory())
