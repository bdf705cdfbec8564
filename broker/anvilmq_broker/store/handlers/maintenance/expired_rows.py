"""Deletes the expired rows that are not jobs, and what deleted jobs have left behind."""

from collections.abc import Callable, Sequence

from anvilmq_broker.domain.queues import retention
from anvilmq_broker.store import retention_timers, sql
from anvilmq_broker.store.db.protocol import Database
from anvilmq_broker.store.handlers.deleting import deletion_sizes
from anvilmq_broker.store.handlers.maintenance import expired_jobs, tick_retention
from anvilmq_broker.store.retention_timers import RowKind
from anvilmq_broker.store.rows import bookkeeping
from anvilmq_broker.store.transaction import Transaction

type _Delete[Key] = Callable[[Database, Sequence[Key]], None]
"""A statement that deletes rows by their keys."""


class Sweep:
    """One pass, which deletes up to `limit` rows of each kind.

    Attributes:
        removed: The number of rows that it has deleted.
        more: Whether it has left rows for another pass.
        has_leftovers: Whether some of those belong to jobs that have been deleted.
    """

    def __init__(self, tx: Transaction, limit: int) -> None:
        self._tx = tx
        self._limit = limit
        self._page = limit + 1  # One extra row shows whether another pass is needed.
        self.removed = 0
        self.more = False
        self.has_leftovers = False

    def run(self, due: set[RowKind]) -> None:
        """Delete the rows of these kinds. Skipping the others saves a round trip for each."""
        tx = self._tx
        if RowKind.GROUPS in due:
            groups = self._delete(sql.expired_groups, sql.delete_groups, tx.now_ms)
            tx.staged.emptied_queues.update(queue_id for queue_id, _ in groups)
        if RowKind.RECEIPTS in due:
            receipts = self._delete(sql.expired_receipts, sql.delete_receipts, tx.now_ms)
            tx.staged.emptied_queues.update(queue_id for queue_id, _, _ in receipts)
        if RowKind.RESERVATIONS in due:
            reservations = self._delete(
                sql.expired_reservations, sql.delete_reservations, tx.now_ms
            )
            tx.staged.emptied_queues.update(queue_id for queue_id, _ in reservations)
        if RowKind.EVENTS in due:
            first_kept = tx.staged.next_event - tx.limits.max_events
            older_than_ms = tx.now_ms - retention.EVENTS_MAX_AGE_MS
            delete_events(tx, self._take(sql.excess_events(tx.db, first_kept, self._page)))
            delete_events(
                tx, self._take(sql.old_events(tx.db, older_than_ms, first_kept, self._page))
            )
        if RowKind.EVENTS in due or RowKind.REMOVED_JOBS in due:
            self.forget_removed_jobs()
        if RowKind.REMOVED_RESULTS in due:
            self._delete(sql.expired_removed_results, sql.delete_removed_results, tx.now_ms)
        if RowKind.TRIGGERS in due:
            self._delete(sql.old_triggers, sql.delete_triggers, tx.now_ms - retention.TRIGGERS_MS)
        if RowKind.DISCARDED_JOBS in due:
            self._delete_discarded_records()
        if RowKind.PRODUCERS in due:
            self._forget_idle_producers()
        if RowKind.TICKS in due:
            aged, has_more_history = tick_retention.prune(tx, self._limit)
            self.removed += aged
            self.more |= has_more_history

    def forget_removed_jobs(self) -> None:
        """Delete what was kept of deleted jobs for events that are now gone too."""
        rows = self._delete(
            sql.old_removed_jobs, sql.delete_removed_jobs, self._tx.staged.next_event
        )
        self.has_leftovers |= len(rows) == self._limit

    def _take[Key](self, page: list[Key]) -> list[Key]:
        """Return the rows of a page that this pass deletes, and count them."""
        self.more |= len(page) > self._limit
        rows = page[: self._limit]
        self.removed += len(rows)
        return rows

    def _delete[Key](
        self, find: Callable[[Database, int, int], list[Key]], delete: _Delete[Key], threshold: int
    ) -> list[Key]:
        """Delete the rows that have expired by `threshold`, which is a time or an event number."""
        rows = self._take(find(self._tx.db, threshold, self._page))
        if rows:
            delete(self._tx.db, rows)
        return rows

    def _delete_discarded_records(self) -> None:
        tx = self._tx
        numbers = [number for (number,) in sql.first_discarded_jobs(tx.db, self._page)]
        fitting = numbers[: deletion_sizes.count_fitting(tx, numbers[: self._limit], {})]
        if fitting:
            expired_jobs.delete_records(tx, fitting)
            sql.delete_discarded_jobs(tx.db, fitting)
        self.removed += len(fitting)
        if len(fitting) < len(numbers):
            self.more = True
            self.has_leftovers = True

    def _forget_idle_producers(self) -> None:
        """Delete the responses of producers that can no longer retry."""
        tx = self._tx
        staged = tx.staged
        used_before = tx.now_ms - retention.PRODUCER_IDLE_MS
        if used_before <= retention_timers.producers_return_by_ms(tx.cache):
            return
        unfolded = {
            name: response
            for name, response in tx.cache.unfolded.producers.items()
            if name not in staged.producers
        }
        # The table does not show the latest requests until they have been folded.
        bookkeeping.put_producers(tx.db, unfolded | staged.responses)
        staged.must_fold = True
        idle = self._delete(sql.idle_producers, sql.delete_producers, used_before)
        staged.producers |= dict.fromkeys(producer_id for (producer_id,) in idle)


def delete_events(tx: Transaction, rows: list[tuple[int]]) -> None:
    """Delete rows of the event log, each given by the number of its first event."""
    if rows:
        sql.delete_events(tx.db, rows)
        (last,) = max(rows)
        # The row may hold bookkeeping that is stored nowhere else.
        tx.staged.must_fold |= last >= tx.cache.unfolded.first_event
