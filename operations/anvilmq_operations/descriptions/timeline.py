"""Turns a durable job's checkpoints into a timeline of its steps, tries, waits and messages."""

from collections.abc import Iterator
from typing import Final, NamedTuple

from anvilmq.rpc import proto_values
from anvilmq_proto.v1 import types_pb2 as types

_KINDS: Final = {
    types.CHECKPOINT_KIND_STEP_FAILURE: "step",
    types.CHECKPOINT_KIND_SIGNAL_WAIT: "wait",
    types.CHECKPOINT_KIND_MESSAGE_WAIT: "wait",
    types.CHECKPOINT_KIND_ANY_WAIT: "wait",
}
_INBOX: Final = (types.CHECKPOINT_KIND_SIGNAL, types.CHECKPOINT_KIND_MESSAGE)


class TimelineRow(NamedTuple):
    """One row of a timeline.

    Attributes:
        kind: "step", "sleep", "wait", "call", "signal", "message", "patch" or "compensation".
        status: For example "done", "waiting", "retried", "failed", "timed out" or "set aside".
        duration_ms: How long it took or has taken so far, or None if that is unknown or does not
            apply.
        note: The number of a step's try, or what a wait is for.
        due_at_ms: When a wait that has not ended will end, or 0.
        error: The error of a failed try or call, or of a value that was set aside.
        source: The checkpoint, which has the value and the called job.
    """

    kind: str
    name: str
    status: str
    started_at_ms: int
    duration_ms: int | None
    note: str
    due_at_ms: int
    error: types.JobError | None
    source: types.Checkpoint

    @property
    def value(self) -> bytes:
        """The result of a step, or the value of a signal or message."""
        return self.source.value if self.source.content_type else b""


def of_job(job: types.Job, now_ms: int) -> list[TimelineRow]:
    """Return the job's timeline, ordered by start time."""
    tries = {stored.name: stored.tries for stored in job.checkpoints if stored.tries}
    entries = [
        entry for stored in job.checkpoints for entry in _entries(job, stored, tries, now_ms)
    ]
    return sorted(entries, key=lambda entry: entry.started_at_ms)


def _entries(
    job: types.Job, stored: types.Checkpoint, tries: dict[str, int], now_ms: int
) -> Iterator[TimelineRow]:
    kind = _KINDS.get(stored.kind) or proto_values.enum_name(types.CheckpointKind, stored.kind)
    status = proto_values.enum_name(types.CheckpointStatus, stored.status).replace("_", " ")
    started_at_ms, error = (
        stored.started_at_ms or stored.created_at_ms,
        stored.error if stored.HasField("error") else None,
    )
    duration_ms = stored.ended_at_ms - started_at_ms if stored.ended_at_ms else None
    entry = TimelineRow(kind, stored.name, status, started_at_ms, duration_ms, "", 0, error, stored)
    if stored.kind == types.CHECKPOINT_KIND_STEP:
        yield entry._replace(note=f"try {tries[stored.name] + 1}" if stored.name in tries else "")
    elif stored.kind == types.CHECKPOINT_KIND_STEP_FAILURE:
        yield from _tries(
            entry, is_waiting=status == "pending" and not (job.finished_at_ms or stored.abandoned)
        )
    elif stored.kind == types.CHECKPOINT_KIND_PATCH:
        yield entry._replace(status="skipped" if stored.value == b"false" else "taken")
    elif stored.kind in _INBOX:
        status = {"pending": "unread", "failed": "set aside"}.get(
            status, "received" if kind == "signal" else "read"
        )
        kind = "signal" if stored.name.startswith("#") else kind
        yield entry._replace(
            kind=kind, name=stored.signal or stored.name, status=status, duration_ms=None
        )
    elif stored.kind == types.CHECKPOINT_KIND_COMPENSATION:
        if stored.due_at_ms:
            status = _compensation_status(job, stored)
            duration_ms = (job.finished_at_ms or now_ms) - started_at_ms
            yield entry._replace(name="after cancellation", status=status, duration_ms=duration_ms)
    elif stored.kind != types.CHECKPOINT_KIND_LATE_BRANCH:
        names = " or ".join([stored.signal] if stored.signal else stored.signals)
        entry = entry._replace(note=f"for {names}" if names and names != stored.name else "")
        was_left = not stored.turn and (
            stored.abandoned or (job.finished_at_ms and status == "pending")
        )
        if was_left or 0 < job.finished_at_ms < stored.ended_at_ms:
            yield entry._replace(status="abandoned", duration_ms=None)
        elif status == "pending":
            yield entry._replace(
                status="waiting", duration_ms=now_ms - started_at_ms, due_at_ms=stored.due_at_ms
            )
        else:
            yield entry


def _tries(step: TimelineRow, *, is_waiting: bool) -> Iterator[TimelineRow]:
    """Yield an entry for each failed try of a step. `is_waiting` means that a retry is pending."""
    stored = step.source
    # The checkpoint counts every try, but may list only the latest ones.
    first_number = stored.tries - len(stored.failed_tries) + 1
    for number, failed in enumerate(stored.failed_tries, first_number):
        is_last = number == stored.tries
        awaits_retry = is_last and is_waiting
        if is_last and step.status == "failed":
            status = "failed"
        elif awaits_retry:
            status = "retrying"
        else:
            status = "retried"
        yield step._replace(
            status=status,
            started_at_ms=failed.started_at_ms,
            duration_ms=failed.ended_at_ms - failed.started_at_ms,
            note=f"try {number}",
            due_at_ms=stored.due_at_ms if awaits_retry else 0,
            error=stored.error if is_last else failed.error,
        )


def attempts(job: types.Job) -> list[types.Attempt]:
    """Return the job's attempts, except the suspensions that version 0.2 stored as attempts."""
    return [
        attempt for attempt in job.attempts if attempt.outcome != types.ATTEMPT_OUTCOME_SUSPENDED
    ]


def _compensation_status(job: types.Job, stored: types.Checkpoint) -> str:
    if not job.finished_at_ms:
        return "running"
    if job.state == types.JOB_STATE_FAILED:
        return "failed"
    # The error names a step that the worker refused to start, which may have been part of it.
    return "ended" if stored.HasField("error") else "done"
