"""Deletes the rows of queues that hold nothing, so that they take no memory (rule 1.11).

A queue is examined once whenever it may have become empty. One that was obliterated is deleted.
Other queues without settings are deleted only in a broker that has very many, because users expect
to find an empty queue in their lists.
"""

from itertools import islice

from anvilmq_broker.store import protocol
from anvilmq_broker.store.protocol import Effect
from anvilmq_broker.store.rows import queue_rows
from anvilmq_broker.store.schema import queue_of
from anvilmq_broker.store.transaction import Transaction


def prune(tx: Transaction, limit: int) -> tuple[int, list[Effect]]:
    """Examine up to `limit` queues. Return their number, and the effects of the deletions."""
    cache = tx.cache
    staged = tx.staged
    candidates = list(islice(cache.removable_queues, limit))
    if not candidates:
        return 0, []
    # Counts that this commit or a later fold stores would outlive the queue's row.
    staged.must_fold = True
    in_use = {queue_of(key) for key in (*cache.unfolded.counts, *staged.counts)}
    in_use.update(staged.controls, staged.touched_groups, staged.next_ready_at)
    in_use |= staged.deleted_queues
    empty = set(filter(cache.is_removable, candidates))
    postponed = empty & in_use
    staged.examined_queues.update(set(candidates) - postponed)
    removable = sorted(empty - postponed)
    if not removable:
        return len(candidates), []
    deleted = queue_rows.delete_if_empty(tx.db, removable)
    staged.deleted_queues.update(deleted)
    names = [cache.queue_names[queue_id] for queue_id in deleted]
    return len(candidates), [protocol.QueueDeleted(name) for name in names]
