"""Tracks pinned jobs, which outlive their retention for a parent, graph, halted group or slot."""

from collections.abc import Sequence

from anvilmq_broker.store import schema, sql
from anvilmq_broker.store.db.protocol import Row
from anvilmq_broker.store.schema import count_key
from anvilmq_broker.store.transaction import Transaction


def uncount(tx: Transaction, queue_id: int, state: int, prune_at: int | None, pinned: int) -> None:
    """Remove a deleted job from the counts."""
    tx.count(queue_id, state, -1)
    tx.staged.emptied_queues.add(queue_id)
    if pinned:
        count_pinned(tx, [(queue_id, state, None)], -1)
    elif prune_at is not None:
        tx.count(queue_id, schema.own_counter(state), -1)


def count_pinned(tx: Transaction, rows: Sequence[Row], change: int) -> None:
    """Update the counts after pinning (+1) or unpinning (-1) jobs. Each row is (queue_id, state,
    prune_at).
    """
    for queue_id, state, prune_at in rows:
        tx.staged.pinned += change
        tx.count(queue_id, schema.pinned_counter(state), change)
        if prune_at is not None:
            tx.count(queue_id, schema.own_counter(state), -change)
        elif change < 0:
            tx.staged.retained[count_key(queue_id, state)] = 0


def unpin_children(tx: Transaction, parents: list[int]) -> bool:
    """Make these jobs' children subject to retention again. Return whether any were pinned."""
    if not tx.staged.pinned or not parents:
        return False
    rows = sql.unpin_children(tx.db, parents)
    count_pinned(tx, rows, -1)
    return bool(rows)


def unpin_graphs(tx: Transaction, roots: list[int]) -> bool:
    """Stop keeping jobs for the graphs of these roots, which have completed or are being deleted.

    Jobs that are not the root of a graph are ignored. Return whether any job was unpinned.
    """
    if not tx.staged.pinned or not roots:
        return False
    rows = sql.release_kept_jobs_of_graphs(tx.db, roots)
    count_pinned(tx, rows, -1)
    return bool(rows)


def unpin(tx: Transaction, numbers: list[int]) -> None:
    """Clear the retention exemption (`pinned`) of jobs that are being retried or no longer halt
    their group.
    """
    count_pinned(tx, sql.unpin_jobs(tx.db, numbers), -1)
