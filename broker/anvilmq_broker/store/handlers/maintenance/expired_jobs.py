"""Deletes the jobs that retention has selected, unless something still needs them.

Three kinds of expired job are still needed. They are *pinned*, so that later passes skip them.

- A child is kept until its parent completes or is deleted, because the parent may be retried (rule
  1.12).
- A job that halts its group is kept until the group is resumed.
- In a nested run that holds a concurrency slot, each job that has children is kept. The broker
  follows these parent-child links to find out whether the run still has unfinished jobs.
"""

from collections.abc import Sequence
from typing import NamedTuple

from anvilmq_broker.domain.state import State
from anvilmq_broker.store import sql
from anvilmq_broker.store.handlers.changes import letters, pins
from anvilmq_broker.store.handlers.deleting import deletion_sizes, removed_jobs
from anvilmq_broker.store.rows import old_failure_rows
from anvilmq_broker.store.transaction import Transaction


class Deleted(NamedTuple):
    """The outcome of deleting expired jobs.

    Attributes:
        has_unpinned: Whether the deletion unpinned any of their children.
        is_partial: Whether some of the jobs did not fit in the transaction.
    """

    job_count: int = 0
    has_unpinned: bool = False
    is_partial: bool = False

    @property
    def leaves_work(self) -> bool:
        return self.has_unpinned or self.is_partial


def delete_or_pin(tx: Transaction, rows: list[sql.PruningRow]) -> Deleted:
    """Delete the expired jobs that nothing needs, and pin the others, as far as they fit."""
    large_results = removed_jobs.recent_large_results(
        tx, [row.id for row in rows if row.is_remembered]
    )
    fitting = deletion_sizes.count_fitting(tx, [row.id for row in rows], large_results)
    is_partial = fitting < len(rows)
    rows = rows[:fitting]
    deleted: list[int] = []
    needed: list[int] = []
    # The deleted jobs whose custom IDs or results must be copied, because the event log needs them.
    remembered: list[int] = []
    deleted_nodes: list[int] = []  # Only a job in a flow can have children.
    failed: list[int] = []
    # Find the parent jobs inside nested runs that hold a concurrency slot. They must be kept too,
    # but the rows' `is_needed` column does not check for them.
    in_slots: set[int] = set()
    if tx.has_run_slots:
        candidates = [row.id for row in rows if not row.is_needed]
        if candidates:
            in_slots = {number for (number,) in sql.parents_in_slots(tx.db, candidates)}
    for row in rows:
        if row.is_needed or row.id in in_slots:
            needed.append(row.id)
        else:
            deleted.append(row.id)
            if row.is_remembered:
                remembered.append(row.id)
            if row.level:
                deleted_nodes.append(row.id)
            if row.state == State.FAILED:
                failed.append(row.id)
            pins.uncount(tx, row.queue_id, row.state, row.prune_at, pinned=0)
    if needed:
        pins.count_pinned(tx, sql.pin_children(tx.db, needed), 1)
    if not deleted:
        return Deleted(is_partial=is_partial)
    unpinned = pins.unpin_children(tx, deleted_nodes)
    unpinned |= pins.unpin_graphs(tx, deleted_nodes)
    removed_jobs.remember(tx, remembered)
    if large_results:
        removed_jobs.remember_large_results(tx, sorted(large_results.keys() & deleted))
    letters.add_before_deletion(tx, deleted)
    old_failure_rows.forget(tx.db, tx.staged, failed)
    delete_records(tx, deleted)
    sql.delete_jobs(tx.db, deleted, expect=len(deleted))
    return Deleted(len(deleted), unpinned, is_partial)


def delete_records(tx: Transaction, numbers: Sequence[int]) -> None:
    """Delete the logs and checkpoints of jobs, which no foreign key deletes with them."""
    sql.delete_logs(tx.db, numbers)
    sql.delete_checkpoints(tx.db, numbers)
