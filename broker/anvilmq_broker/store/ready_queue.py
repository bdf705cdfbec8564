"""Lookups in the indexes of jobs that are waiting to be claimed.

One lookup finds the earliest job in a bucket. A bucket is a priority, a block of 128 priorities, or
a region of 128 blocks, and each of these levels has an index. A search visits at most 128 buckets
of a level before it moves to wider ones, so its cost does not depend on the number of priorities in
use. Blocks and regions omit the priorities below 128.
"""

from collections.abc import Iterator, Mapping
from itertools import pairwise
from typing import Final, NamedTuple

import msgspec

from anvilmq_broker.store import sql
from anvilmq_broker.store.cache import Queue
from anvilmq_broker.store.db.protocol import Database
from anvilmq_broker.store.sql import DeliveryRow

NEVER: Final = 1 << 62
"""The `next_ready_at` of an empty queue."""

UNKNOWN: Final = -1
"""The `next_ready_at` of a queue whose first job may have been removed. It must be read from the
database again.
"""

BEFORE_FIRST_PRIORITY: Final = -1

_FANOUT: Final = 128
_AFTER_LAST_PRIORITY: Final = _FANOUT**3
_NEXT_DUE: Final = (sql.next_due_by_priority, sql.next_due_by_block, sql.next_due_by_region)
_COUNT_DUE: Final = {
    "priority": sql.count_due_by_priority,
    "block": sql.count_due_by_block,
    "region": sql.count_due_by_region,
}


class Head(msgspec.Struct, frozen=True):
    """The first job at one priority."""

    priority: int
    ready_at: int


class DueJobs(NamedTuple):
    """The number of due jobs in one bucket. `level` is a key of `schema.PRIORITY_LEVELS`."""

    level: str
    bucket: int
    jobs: int


def find_next_ready_at(db: Database, queue_id: int, now_ms: int = -1) -> int:
    """Return when the queue's first job becomes ready, `now_ms` if a job is due by then, or NEVER
    if it is empty.
    """
    due, later = find_next_due(db, queue_id, BEFORE_FIRST_PRIORITY, now_ms)
    return later if due is None else now_ms


def find_next_due(
    db: Database, queue_id: int, above: int, now_ms: int, depth: int = 0
) -> tuple[int | None, int]:
    """Return the next priority that has a due job, and the earliest ready time among those skipped,
    or NEVER.

    With a `depth` of 1 or 2, the search is over blocks or regions instead.
    """
    due, later, stopped_at = _NEXT_DUE[depth](db, queue_id, above, now_ms, _FANOUT)[0]
    earliest = NEVER if later is None else later
    if due is None and stopped_at is not None and depth + 1 < len(_NEXT_DUE):
        # The wider bucket may overlap those just visited, but it cannot reach back to `above`.
        wider, beyond = find_next_due(
            db, queue_id, (stopped_at + 1) // _FANOUT - 1, now_ms, depth + 1
        )
        earliest = min(earliest, beyond)
        if wider is not None:
            due, within = find_next_due(db, queue_id, wider * _FANOUT - 1, now_ms, depth)
            earliest = min(earliest, within)
    return due, earliest


def count_due(
    db: Database, queue_id: int, now_ms: int, limit: int, below: int = _AFTER_LAST_PRIORITY
) -> Iterator[DueJobs]:
    """Count the due jobs with a priority less than `below` by bucket, up to `limit` in total."""
    block, region = below // _FANOUT, below // _FANOUT**2
    for level, first, end in (
        ("priority", 0, min(below, _FANOUT)),
        ("region", 0, region),
        ("block", max(1, region * _FANOUT), block),
        ("priority", max(1, block) * _FANOUT, below),
    ):
        if first < end and limit:
            totals = _COUNT_DUE[level](db, queue_id, first - 1, end, now_ms, limit)
            for (bucket, before), (_, after) in pairwise(totals):
                if jobs := min(after - before, limit):
                    assert bucket is not None  # Only the last row can have no bucket.
                    limit -= jobs
                    yield DueJobs(level, bucket, jobs)


def next_priority_head(db: Database, queue_id: int, priority: int) -> Head | None:
    """Return the first job at the next priority after the given one."""
    rows = sql.next_priority_head(db, queue_id, priority)
    return Head(*rows[0]) if rows else None


def load(db: Database, numbers: list[int]) -> list[DeliveryRow]:
    """Load queued jobs in the given order, without their payloads."""
    rows = sql.get_queued_jobs(db, numbers) if numbers else []
    by_number = {job.number: job for job in rows}
    return [by_number[number] for number in numbers]


def waiting_since_ms(db: Database, queues: Mapping[str, Queue], now_ms: int) -> dict[str, int]:
    """Implement `SqlStore.waiting_since_ms`."""
    names = {queue.id: name for name, queue in queues.items() if queue.next_ready_at <= now_ms}
    oldest: dict[str, int] = {}
    unfinished = list(names)
    for statement in (sql.waiting_since_by_priority, sql.waiting_since_by_region):
        rows = statement(db, unfinished, _FANOUT) if unfinished else []
        unfinished = [queue_id for queue_id, step, *_ in rows if step == _FANOUT]
        for queue_id, _, *times in rows:
            name = names[queue_id]
            oldest[name] = min(
                oldest.get(name, NEVER), *(NEVER if at is None else at for at in times)
            )
    return {name: at for name, at in oldest.items() if at <= now_ms}
