"""Keeps failed jobs past the default retention, because their work has not been done (rule 1.12).

A pass pins such an *old failure* when it would otherwise delete it, and lists it with its size. The
job's descendants need no entry, because a parent that has not completed keeps them. The size is
measured once, so the total changes only when an entry is added or removed. If the total exceeds its
limit, the oldest entries are deleted and counted.

A retention time that a user has set for a descendant takes precedence. Deleting only the descendant
would make a retry repeat its work, so the failed job is deleted with it.
"""

from typing import Final

from anvilmq_broker.domain.queues import retention
from anvilmq_broker.domain.state import State
from anvilmq_broker.store import retention_timers, schema, sql
from anvilmq_broker.store.handlers.changes import pins
from anvilmq_broker.store.handlers.deleting import deletion_sizes
from anvilmq_broker.store.handlers.maintenance import expired_jobs
from anvilmq_broker.store.handlers.maintenance.expired_jobs import Deleted
from anvilmq_broker.store.rows import old_failure_rows
from anvilmq_broker.store.transaction import Transaction

_ROW_BYTES: Final = 1 << 10
"""The estimate for a job's own row, with its index entries."""
_MAX_FLOWS_PER_PASS: Final = 10
"""Measuring a job that has children reads all of its descendants."""
_MAX_DELETED_PER_PASS: Final = 1_000


def spare(tx: Transaction, rows: list[sql.PruningRow]) -> set[int]:
    """Return the numbers of the expired jobs that are kept as old failures.

    Those that do not fit in this pass stay unpinned, so that the next pass reads them again.
    """
    failed = [
        row.id
        for row in rows
        if row.state == State.FAILED
        and not row.is_needed
        and tx.rules(schema.count_key(row.queue_id, row.state)).keeps_old_failures
    ]
    if not failed:
        return set()
    keepable = sorted(sql.keepable_failures(tx.db, failed))
    parents = [number for number, has_children in keepable if has_children]
    others = [number for number, has_children in keepable if not has_children]
    fitting = others[: deletion_sizes.count_fitting(tx, others, {})]
    examined = parents[:_MAX_FLOWS_PER_PASS]
    refused = _with_expired_descendants(tx, examined)
    if kept := fitting + [number for number in examined if number not in refused]:
        # A job is listed already if something else, such as its parent's removal, unpinned it.
        old_failure_rows.forget(tx.db, tx.staged, kept)
        sizes = sql.insert_old_failures(tx.db, kept, _ROW_BYTES)
        tx.staged.old_failure_bytes += sum(size for (size,) in sizes)
        pins.count_pinned(tx, sql.pin_children(tx.db, kept), 1)
    return {*parents, *others} - refused


def _with_expired_descendants(tx: Transaction, parents: list[int]) -> set[int]:
    """Return those of the jobs that keep a descendant whose explicit retention has ended."""
    if not parents:
        return set()
    numbers = set()
    for row in sql.descendants_kept_by(tx.db, parents):
        expires_at_ms = row.prune_at
        if expires_at_ms is None:
            expires_at_ms = row.finished_at + _own_age_ms(tx, row)
        # A count can pin a job before its time has ended, and no pass reads a pinned job again.
        has_expired_early = row.pinned and expires_at_ms < retention.FOREVER_MS
        if expires_at_ms <= tx.now_ms or has_expired_early:
            numbers.add(row.top_id)
    return numbers


def release_ancestors(tx: Transaction, expired: list[sql.PruningRow]) -> bool:
    """End the old failures that would keep these jobs past an explicit retention time.

    Return whether there were any. The next pass deletes them.
    """
    if not tx.staged.old_failure_bytes:
        return False
    descendants = [
        row.id
        for row in expired
        if row.is_needed
        and (row.prune_at is not None or _own_age_ms(tx, row) < retention.FOREVER_MS)
    ]
    rows = sql.old_failures_keeping(tx.db, descendants) if descendants else []
    _hand_back(tx, rows)
    return bool(rows)


def _own_age_ms(tx: Transaction, row: sql.PruningRow | sql.KeptDescendantRow) -> int:
    return tx.rules(schema.count_key(row.queue_id, row.state)).own_age_ms(row.state)


def release(tx: Transaction, key: int, limit: int) -> None:
    """Hand up to `limit` old failures back to their queue, if it now sets a time for them."""
    _hand_back(tx, retention_timers.unwanted_old_failures(tx.db, tx, key, limit))


def _hand_back(tx: Transaction, rows: list[tuple[int]]) -> None:
    if numbers := [number for (number,) in rows]:
        # An application may already rely on their custom IDs being free.
        sql.free_custom_ids(tx.db, numbers, tx.now_ms)
        _unlist(tx, numbers)


def excess_bytes(tx: Transaction) -> int:
    """Return by how much the old failures exceed their limit."""
    if not tx.staged.old_failure_bytes:
        return 0
    sizes = tx.db.sizes()
    limit = retention.max_old_failure_bytes(sizes.capacity if sizes else None)
    return max(0, tx.staged.old_failure_bytes - limit)


def delete_oldest(tx: Transaction, wanted_bytes: int) -> Deleted:
    """Delete the oldest failures until they free this much space, and record their number."""
    if not wanted_bytes or not tx.staged.old_failure_bytes:
        return Deleted()
    oldest: list[int] = []
    for number, size in sql.oldest_failures(tx.db, _MAX_DELETED_PER_PASS):
        if wanted_bytes <= 0:
            break
        wanted_bytes -= size
        oldest.append(number)
    fitting = oldest[: deletion_sizes.count_fitting(tx, oldest, {})]
    _unlist(tx, fitting)
    rows = sorted(sql.pruning_rows(tx.db, fitting), key=lambda row: row.id)
    deleted = expired_jobs.delete_or_pin(tx, rows)
    if deleted.job_count:
        queues = {tx.queue_name(row.queue_id) for row in rows if not row.is_needed}
        old_failure_rows.count_deleted(tx.db, deleted.job_count, queues, tx.now_ms)
    return deleted._replace(is_partial=wanted_bytes > 0 or len(fitting) < len(oldest))


def _unlist(tx: Transaction, numbers: list[int]) -> None:
    old_failure_rows.forget(tx.db, tx.staged, numbers)
    pins.unpin(tx, sorted(numbers))
