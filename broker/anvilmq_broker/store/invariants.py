"""Queries that must count nothing (sql/invariants.sql): structural ones refuse a start, derived ones are for checks."""

from __future__ import annotations

from collections.abc import Iterable

from anvilmq_broker.store.cache import Queue
from anvilmq_broker.store.db import statements
from anvilmq_broker.store.db.protocol import Database
from anvilmq_broker.store.ready_queue import IN_DOUBT, find_next_ready_at


def violations(db: Database, *, structural_only: bool) -> list[str]:
    """Names of the invariants that do not hold, with how many rows break them."""
    prefixes = ("structural_",) if structural_only else ("structural_", "derived_")
    counted = {name: db.scalar(name) for name in statements.load() if name.startswith(prefixes)}
    return [f"{name}: {count}" for name, count in counted.items() if count]


def wrong_hints(db: Database, queues: Iterable[Queue]) -> list[str]:
    """Queues whose `next_ready_at` in memory is not what their rows say."""
    wrong = []
    for queue in queues:
        at = find_next_ready_at(db, queue.id)
        if queue.next_ready_at not in (IN_DOUBT, at):
            wrong.append(f"next_ready_at of {queue.name}: {queue.next_ready_at} is not {at}")
    return wrong
