"""Reads and writes the checkpoints of jobs."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Sequence
from operator import itemgetter

from anvilmq_broker.domain.jobs.checkpoints import size_of
from anvilmq_broker.domain.messages.checkpoints import Checkpoint, Kind, Status
from anvilmq_broker.domain.messages.common import JobRef
from anvilmq_broker.store.db.protocol import Database, Row


def load(db: Database, numbers: Sequence[int], *, steps: bool = True) -> defaultdict[int, list[Checkpoint]]:
    """Return each job's checkpoints and signals, oldest first. Step results are omitted unless `steps` is true."""
    by_job = defaultdict[int, list[Checkpoint]](list)
    rows = db.run_each("get_checkpoints", numbers, int(Kind.STEP if steps else Kind.SLEEP)) if numbers else []
    for row in sorted(rows, key=itemgetter(1, 2, 3)):
        number, at_ms, _, kind, name, status, due_at, value, content_type, signal, child, child_created_ms = row
        by_job[number].append(
            Checkpoint(
                Kind(kind),
                name,
                Status(status),
                at_ms,
                due_at or 0,
                value,
                content_type or "",
                signal or "",
                JobRef(child, child_created_ms) if child else None,
            )
        )
    return by_job


def to_row(number: int, position: int, checkpoint: Checkpoint) -> Row:
    """Build a row for `insert_checkpoints`. `position` orders the checkpoints of one millisecond."""
    return (
        number,
        int(checkpoint.kind),
        checkpoint.name,
        position,
        int(checkpoint.status),
        size_of(checkpoint),
        checkpoint.due_at_ms or None,
        checkpoint.signal or None,
        checkpoint.child.number if checkpoint.child else None,
        checkpoint.content_type or None,
        checkpoint.value,
    )


def end_waits(db: Database, waits: Iterable[tuple[int, Checkpoint]]) -> None:
    """Store the status of each (job number, wait) pair."""
    if rows := [(number, int(wait.kind), wait.name, int(wait.status)) for number, wait in waits]:
        db.run_rows("end_waits", rows)
