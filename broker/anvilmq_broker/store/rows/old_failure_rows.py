"""Reads and changes the list of old failures, and the record of those that were deleted."""

from collections.abc import Iterable
from typing import Protocol

import msgspec

from anvilmq_broker.domain.queues.retention import DeletedFailures
from anvilmq_broker.store import sql
from anvilmq_broker.store.db.protocol import Database


class Totals(Protocol):
    """The cache, or the changes that a transaction stages for it."""

    old_failure_bytes: int


def among(db: Database, totals: Totals, numbers: Iterable[int]) -> set[int]:
    """Return those of these jobs that are old failures, or are kept only as part of one."""
    if not totals.old_failure_bytes:
        return set()
    wanted = sorted(set(numbers))
    if not wanted:
        return set()
    return {number for (number,) in sql.old_failures_among(db, wanted)}


def forget(db: Database, staged: Totals, numbers: list[int]) -> None:
    """Take jobs off the list. Call this whenever a failed job is retried or deleted."""
    if numbers and staged.old_failure_bytes:
        sizes = sql.delete_old_failures(db, numbers)
        staged.old_failure_bytes -= sum(size for (size,) in sizes)


def load_deleted(db: Database) -> DeletedFailures:
    stored = sql.get_deleted_failures(db) or "{}"
    return msgspec.json.decode(stored, type=DeletedFailures)


def count_deleted(db: Database, count: int, queues: Iterable[str], now_ms: int) -> None:
    """Add to the number of old failures that were deleted for space."""
    record = load_deleted(db).plus(count, queues, now_ms)
    sql.set_deleted_failures(db, msgspec.json.encode(record).decode())
