"""Reads and writes the checkpoints of jobs."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Sequence
from operator import itemgetter
from typing import Any, Final

import msgspec

from anvilmq_broker.domain.jobs.checkpoints import size_of
from anvilmq_broker.domain.messages.checkpoints import Checkpoint, Details, Kind, Status
from anvilmq_broker.domain.messages.common import JobRef
from anvilmq_broker.store.db.protocol import Database, Row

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
    rows = (
        db.run_each("get_checkpoints", numbers, first_kind, int(finished_calls)) if numbers else []
    )
    for number, *columns in sorted(rows, key=itemgetter(1, 2, 3)):
        by_job[number].append(_to_checkpoint(columns))
    return by_job


def patched_jobs(db: Database, numbers: Sequence[int]) -> set[int]:
    """Return those of the jobs that have a patch which every run must reach."""
    rows = db.run_each("get_checkpoints", numbers, int(Kind.PATCH), 0) if numbers else []
    patches = ((number, _to_checkpoint(columns)) for number, *columns in rows)
    return {
        number
        for number, patch in patches
        if patch.value == b"true" and not patch.details.abandoned
    }


def find(db: Database, keys: Iterable[Key]) -> dict[Key, Checkpoint]:
    """Return those of the checkpoints that exist."""
    wanted = [(number, int(kind), name) for number, kind, name in keys]
    rows = db.run_rows("find_checkpoints", wanted) if wanted else []
    stored = ((number, _to_checkpoint(columns)) for number, *columns in rows)
    return {(number, checkpoint.kind, checkpoint.name): checkpoint for number, checkpoint in stored}


def put(db: Database, checkpoints: Iterable[tuple[int, Checkpoint]]) -> None:
    """Store each (job number, checkpoint) pair. A checkpoint must not appear twice."""
    if rows := [_to_row(number, checkpoint) for number, checkpoint in checkpoints]:
        db.run_rows("put_checkpoints", rows)


def remove(db: Database, number: int, checkpoints: Iterable[Checkpoint]) -> None:
    """Delete some of a job's checkpoints."""
    for checkpoint in checkpoints:
        db.run("remove_checkpoints", number, int(checkpoint.kind), checkpoint.name)


def _to_checkpoint(columns: Sequence[Any]) -> Checkpoint:
    (
        at_ms,
        position,
        kind,
        name,
        status,
        due_at,
        value,
        content_type,
        signal,
        packed,
        child,
        created_ms,
        ended,
    ) = columns
    details = _decode_details(packed) if packed else _NO_DETAILS
    if kind == Kind.CALL and status != Status.FAILED:
        # A call follows its child, unless the handler has seen it fail.
        status = Status.PENDING if child and not ended else Status.DONE
        details = msgspec.structs.replace(details, ended_at_ms=ended or 0)
    called = JobRef(child, created_ms) if child else None
    return Checkpoint(
        Kind(kind), name, Status(status), at_ms, due_at or 0, value, content_type or "", signal or "", called, position, details
    )  # fmt: skip


def _to_row(number: int, checkpoint: Checkpoint) -> Row:
    return (
        number,
        int(checkpoint.kind),
        checkpoint.name,
        checkpoint.position,
        int(checkpoint.status),
        size_of(checkpoint),
        checkpoint.at_ms,
        checkpoint.due_at_ms or None,
        checkpoint.signal or None,
        checkpoint.child.number if checkpoint.child else None,
        checkpoint.content_type or None,
        checkpoint.value,
        None if checkpoint.details == _NO_DETAILS else msgspec.msgpack.encode(checkpoint.details),
    )
