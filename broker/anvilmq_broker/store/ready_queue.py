"""Lookups in the index of jobs that are waiting to be claimed."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from itertools import starmap
from typing import Final, NamedTuple

from anvilmq_broker.store.cache import Queue
from anvilmq_broker.store.db.protocol import Database
from anvilmq_broker.store.rows.job_rows import DeliveryRow

NEVER: Final = 1 << 62
"""The `next_ready_at` of an empty queue."""

UNKNOWN: Final = -1
"""The `next_ready_at` of a queue whose first job may have been removed. It must be read from the database again."""

BEFORE_FIRST_PRIORITY: Final = -1


class Head(NamedTuple):
    """The first job at one priority."""

    priority: int
    ready_at: int


def find_next_ready_at(db: Database, queue_id: int, now_ms: int = -1) -> int:
    """Return when the queue's first job becomes ready, or NEVER if the queue is empty.

    This takes one index lookup per priority in use. It stops early and returns `now_ms` if a job is due by then.
    """
    due, later = db.run("next_due_priority", queue_id, BEFORE_FIRST_PRIORITY, now_ms)[0]
    if due is not None:
        return now_ms
    return NEVER if later is None else later


def priorities(db: Database, queue_id: int) -> list[int]:
    """Return the priorities in use, in claim order."""
    return [priority for priority, _ in priority_heads(db, queue_id)]


def priority_heads(db: Database, queue_id: int) -> Iterator[Head]:
    """Yield the first job at each priority."""
    above = BEFORE_FIRST_PRIORITY
    while (head := next_priority_head(db, queue_id, above)) is not None:
        yield head
        above = head.priority


def next_priority_head(db: Database, queue_id: int, priority: int) -> Head | None:
    """Return the first job at the next priority after the given one."""
    rows = db.run("next_priority_head", queue_id, priority)
    return Head(*rows[0]) if rows else None


def load(db: Database, numbers: list[int]) -> list[DeliveryRow]:
    """Load queued jobs in the given order, without their payloads."""
    rows = db.run_each("get_queued_jobs", numbers) if numbers else []
    by_number = {job.number: job for job in starmap(DeliveryRow, rows)}
    return [by_number[number] for number in numbers]


def waiting_since_ms(db: Database, queues: Mapping[str, Queue], now_ms: int) -> dict[str, int]:
    """Implement `protocol.Store.waiting_since_ms`."""
    names = {queue.id: name for name, queue in queues.items() if queue.next_ready_at <= now_ms}
    oldest: dict[str, int] = {}
    for queue_id, *times in db.run_each("waiting_since", list(names)) if names else ():
        name = names[queue_id]
        oldest[name] = min(oldest.get(name, NEVER), *(NEVER if at is None else at for at in times))
    return {name: at for name, at in oldest.items() if at <= now_ms}
