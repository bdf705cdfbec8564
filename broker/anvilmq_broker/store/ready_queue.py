"""Lookups in the index of jobs that are waiting to be claimed."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Final, NamedTuple

from anvilmq_broker.store.cache import Queue
from anvilmq_broker.store.db.protocol import Database

NEVER: Final = 1 << 62
"""`next_ready_at` of an empty line."""

IN_DOUBT: Final = -1
"""`next_ready_at` of a line whose first job may have left it: the rows must be asked."""

BEFORE_FIRST_PRIORITY: Final = -1


class Head(NamedTuple):
    """The first job at one priority."""

    priority: int
    ready_at: int

def find_next_ready_at(db: Database, queue_id: int, now_ms: int = -1) -> int:
    """Place in time of the earliest job of the line, NEVER when it is empty: a seek for each class in use.

    now_ms: with a time, it is told for a line in which any job is due by then, and no more classes are looked at.
    """
    due, later = db.run("next_due_class", queue_id, BEFORE_FIRST_PRIORITY, now_ms)[0]
    if due is not None:
        return now_ms
    return NEVER if later is None else later


def classes_of(db: Database, queue_id: int) -> list[int]:
    """Priorities in use in the line, the first first."""
    return [priority for priority, _ in first_of_classes(db, queue_id)]


def first_of_classes(db: Database, queue_id: int) -> Iterator[Head]:
    """(priority, ready_at) of the first job of each class in the line."""
    above = BEFORE_FIRST_PRIORITY
    while (found := next_priority_head(db, queue_id, above)) is not None:
        yield found
        above = found.priority


def next_priority_head(db: Database, queue_id: int, priority: int) -> Head | None:
    """The first job of the first class that comes after this one."""
    found = db.run("first_of_next_class", queue_id, priority)
    return Head(*found[0]) if found else None


def waiting_since_ms(db: Database, queues: Mapping[str, Queue], now_ms: int) -> dict[str, int]:
    """See protocol.Store.waiting_since_ms."""
    names = {queue.id: name for name, queue in queues.items() if queue.next_ready_at <= now_ms}
    found: dict[str, int] = {}
    for queue_id, *times in db.run_each("waiting_since", list(names)) if names else ():
        name = names[queue_id]
        found[name] = min(found.get(name, NEVER), *(NEVER if at is None else at for at in times))
    return {name: at for name, at in found.items() if at <= now_ms}
