"""Reads and writes the checkpoints of jobs."""

from collections import defaultdict
from collections.abc import Iterable, Sequence
from operator import attrgetter
from typing import Final

import msgspec

from anvilmq_broker.domain.jobs.checkpoints import size_of
from anvilmq_broker.domain.messages.checkpoints import Checkpoint, Details, Kind, Status
from anvilmq_broker.store import sql
from anvilmq_broker.store.db.protocol import Database
from anvilmq_broker.store.rows import job_rows

Key = tuple[int, Kind, str]
"""The job number, kind and name that identify a checkpoint."""

_NO_DETAILS: Final = Details()
_decode_details: Final = msgspec.msgpack.Decoder(Details).decode


def load(
    db: Database, numbers: Sequence[int], *, steps: bool = True, finished_calls: bool = True
) -> defaultdict[int, list[Checkpoint]]:
    """Return each job's checkpoints and signals, oldest first.

    Args:
        steps: Whether to include the results of steps.
        finished_calls: Whether to include the calls whose jobs have finished.
    """
    by_job = defaultdict[int, list[Checkpoint]](list)
    first_kind = int(Kind.STEP if steps else Kind.SLEEP)
    rows = sql.get_checkpoints(db, numbers, first_kind, int(finished_calls)) if numbers else []
    for row in sorted(rows, key=attrgetter("at_ms", "position", "kind")):
        by_job[row.job_id].append(_to_checkpoint(row))
    return by_job


def patched_jobs(db: Database, numbers: Sequence[int]) -> set[int]:
    """Return those of the jobs that have a patch which every run must reach."""
    rows = sql.get_checkpoints(db, numbers, int(Kind.PATCH), 0) if numbers else []
    patches = ((row.job_id, _to_checkpoint(row)) for row in rows)
    return {
        number
        for number, patch in patches
        if patch.value == b"true" and not patch.details.abandoned
    }


def find(db: Database, keys: Iterable[Key]) -> dict[Key, Checkpoint]:
    """Return those of the checkpoints that exist."""
    wanted = [(number, int(kind), name) for number, kind, name in keys]
    rows = sql.find_checkpoints(db, wanted) if wanted else []
    stored = ((row.job_id, _to_checkpoint(row)) for row in rows)
    return {(number, checkpoint.kind, checkpoint.name): checkpoint for number, checkpoint in stored}


def put(db: Database, checkpoints: Iterable[tuple[int, Checkpoint]]) -> None:
    """Store each (job number, checkpoint) pair. A checkpoint must not appear twice."""
    if rows := [_to_row(number, checkpoint) for number, checkpoint in checkpoints]:
        sql.put_checkpoints(db, rows)


def remove(db: Database, number: int, checkpoints: Iterable[Checkpoint]) -> None:
    """Delete some of a job's checkpoints."""
    for checkpoint in checkpoints:
        sql.remove_checkpoints(db, number, int(checkpoint.kind), checkpoint.name)


def _to_checkpoint(row: sql.CheckpointRow) -> Checkpoint:
    status = row.status
    details = _decode_details(row.details) if row.details else _NO_DETAILS
    if row.kind == Kind.CALL and status != Status.FAILED:
        # A call follows its child, unless the handler has seen it fail.
        status = Status.PENDING if row.child_id and not row.child_finished_at else Status.DONE
        details = msgspec.structs.replace(details, ended_at_ms=row.child_finished_at or 0)
    called = job_rows.to_ref(row.child_id, row.child_created_ms)
    return Checkpoint(
        Kind(row.kind),
        row.name,
        Status(status),
        row.at_ms,
        row.due_at or 0,
        row.value,
        row.content_type or "",
        row.signal or "",
        called,
        row.position,
        details,
    )


def _to_row(number: int, checkpoint: Checkpoint) -> sql.PutCheckpointsInput:
    return sql.PutCheckpointsInput(
        job_id=number,
        kind=int(checkpoint.kind),
        name=checkpoint.name,
        position=checkpoint.position,
        status=int(checkpoint.status),
        size=size_of(checkpoint),
        at_ms=checkpoint.at_ms,
        due_at=checkpoint.due_at_ms or None,
        signal=checkpoint.signal or None,
        child_id=checkpoint.child.number if checkpoint.child else None,
        content_type=checkpoint.content_type or None,
        value=checkpoint.value,
        details=None
        if checkpoint.details == _NO_DETAILS
        else msgspec.msgpack.encode(checkpoint.details),
    )
