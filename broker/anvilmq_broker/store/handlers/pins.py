"""Tracks finished children that outlive their retention because a parent still needs them."""

from __future__ import annotations

from collections.abc import Sequence

from anvilmq_broker.store import schema
from anvilmq_broker.store.db.protocol import Row
from anvilmq_broker.store.schema import count_key
from anvilmq_broker.store.transaction import Transaction


def uncount(tx: Transaction, queue_id: int, state: int, prune_at: int | None, pinned: int) -> None:
    """A job is gone."""
    tx.count(queue_id, state, -1)
    if pinned:
        count_pinned(tx, [(queue_id, state, None)], -1)
    elif prune_at is not None:
        tx.count(queue_id, schema.own_slot(state), -1)


def count_pinned(tx: Transaction, found: Sequence[Row], change: int) -> None:
    """Ended jobs are kept for their parents, or are not any more. found: queue_id, state, prune_at of each."""
    for queue_id, state, prune_at in found:
        tx.staged.pinned += change
        tx.count(queue_id, schema.pinned_slot(state), change)
        if prune_at is not None:
            tx.count(queue_id, schema.own_slot(state), -change)
        elif change < 0:
            tx.staged.retained[count_key(queue_id, state)] = 0


def unpin_children(tx: Transaction, parents: list[int]) -> bool:
    """These jobs need their children no more. Whether any was kept."""
    if not tx.staged.pinned or not parents:
        return False
    found = tx.db.run_each("unpin_children", parents)
    count_pinned(tx, found, -1)
    return bool(found)


def unpin(tx: Transaction, number: int) -> None:
    """The job is about to be retried."""
    count_pinned(tx, tx.db.run("unpin_job", number), -1)
