"""What readers see of a job: pure functions that every store shares."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, Protocol

import msgspec

from anvilmq_broker.domain import commands
from anvilmq_broker.domain.jobs.job import Job
from anvilmq_broker.domain.state import State, WaitReason

_ROW_BYTES: Final = 512
MAX_JOBS_AHEAD: Final = 1_000
"""Where counting `jobs_ahead` stops."""


class Listed(Protocol):
    """As much of a job as filters look at."""

    @property
    def number(self) -> int: ...
    @property
    def created_ms(self) -> int: ...
    @property
    def queue(self) -> str: ...
    @property
    def name(self) -> str: ...
    @property
    def state(self) -> State: ...
    @property
    def run_at_ms(self) -> int: ...
    @property
    def finished_at_ms(self) -> int: ...
    @property
    def finish_reason(self) -> int: ...
    @property
    def key(self) -> str: ...
    @property
    def scheduler(self) -> str: ...
    @property
    def flow(self) -> commands.JobRef | None: ...
    @property
    def terminal(self) -> bool: ...


class Body(msgspec.Struct, frozen=True):
    """What a job carries beside its hot state. content_type "" = application/json; an empty result has no type."""

    data: bytes = b""
    content_type: str = ""
    headers: dict[str, str] | None = None
    labels: dict[str, str] | None = None
    result: bytes = b""
    result_content_type: str = ""
    progress_json: str = ""


def reported_state(job: Listed, now_ms: int) -> State:
    """The state told to readers: stored `delayed` is `waiting` once the due time has passed [9.22]."""
    return effective_state(job.state, job.run_at_ms, now_ms)


def effective_state(state: State, run_at_ms: int, now_ms: int) -> State:
    """The same from a state and a due time."""
    return State.WAITING if state is State.DELAYED and run_at_ms <= now_ms else state


def record(job: Job, body: Body, node: commands.Node | None = None) -> commands.JobRecord:
    """The job as lists show it. node: of one in a flow."""
    return commands.JobRecord(
        number=job.number,
        created_ms=job.created_ms,
        queue=job.queue,
        name=job.name,
        state=job.state,
        priority=job.priority,
        attempt=job.attempt,
        starts=job.starts,
        stalled=job.stalled,
        due_at_ms=job.due_at_ms,
        started_at_ms=job.started_at_ms,
        finished_at_ms=job.finished_at_ms,
        expires_at_ms=job.expires_at_ms,
        worker_id=job.worker_id,
        finish_reason=job.finish_reason,
        finish_message=job.finish_message,
        cancel_requested=job.cancel_requested,
        revision=job.revision,
        labels=body.labels,
        key=job.key,
        singleton=job.singleton,
        scheduler=job.scheduler,
        tick_at_ms=job.origin.tick_ms if job.origin else 0,
        caused_by=job.caused_by,
        node=node,
        pending_children=job.pending,
    )


def size(record: commands.JobRecord) -> int:
    """Bytes, as good as, of a record in an answer; lists are cut by it."""
    errors = [attempt.error for attempt in record.attempts if attempt.error is not None]
    return (
        _ROW_BYTES
        + sum(map(len, (record.data, record.result, record.progress_json, record.finish_message)))
        + sum(len(key) + len(text) for texts in (record.headers, record.labels) for key, text in (texts or {}).items())
        + sum(len(error.message) + len(error.stack) + len(error.details_json) for error in errors)
    )


def full_record(
    job: Job,
    body: Body,
    ended: Sequence[commands.AttemptRecord],
    wait: commands.Wait | None = None,
    node: commands.Node | None = None,
) -> commands.JobRecord:
    """The job with all that belongs to it. ended: the kept attempts, oldest first; a running one is put after them."""
    return msgspec.structs.replace(
        record(job, body, node),
        data=body.data,
        content_type=body.content_type,
        headers=body.headers,
        policy=job.policy,
        result=body.result,
        result_content_type=body.result_content_type,
        progress_json=body.progress_json,
        attempts=[*ended, *running(job)],
        wait=wait,
    )


def running(job: Job) -> list[commands.AttemptRecord]:
    """The attempt that runs, if one does."""
    if job.token is None:
        return []
    return [commands.AttemptRecord(job.attempt, job.starts, job.worker_id, job.started_at_ms, 0, 0)]


def wait(
    job: Job, ended: Sequence[commands.AttemptRecord], ahead: int, now_ms: int, child: Job | None = None
) -> commands.Wait | None:
    """Why the job does not run, None when it does or has ended [1.1]. ahead: claimable jobs before it in the line.

    child: one of those that it waits for; one that blocks it, if there is one.

    NEXT stands for NO_WORKER too, which the engine alone knows.
    """
    if job.terminal or job.state is State.ACTIVE:
        return None
    since = ended[-1].ended_at_ms if ended else job.created_ms
    if job.state is State.WAITING_CHILDREN:
        return commands.Wait(
            WaitReason.CHILDREN,
            child.ref if child else None,
            since_at_ms=since,
            pending_children=job.pending,
            holder_state=child.state if child and child.terminal else 0,
        )
    if job.run_at_ms > now_ms:
        return commands.Wait(WaitReason.DELAY, since_at_ms=since, until_at_ms=job.run_at_ms)
    return commands.Wait(WaitReason.NEXT, since_at_ms=job.run_at_ms, jobs_ahead=min(ahead, MAX_JOBS_AHEAD))


def delivery(job: Job, body: Body, node: commands.Node | None = None) -> commands.Delivery:
    """What the worker of a started job is sent. node: of one in a flow."""
    return commands.Delivery(
        number=job.number,
        created_ms=job.created_ms,
        token=job.token or "",
        queue=job.queue,
        name=job.name,
        data=body.data,
        content_type=body.content_type,
        attempt=job.attempt,
        max_attempts=job.policy.max_attempts,
        lease_ms=job.policy.lease_ms,
        attempt_timeout_ms=job.policy.attempt_timeout_ms,
        headers=body.headers,
        labels=body.labels,
        priority=job.priority,
        key=job.key,
        starts=job.starts,
        stalled=job.stalled,
        progress_json=body.progress_json,
        scheduler=job.scheduler,
        tick_at_ms=job.origin.tick_ms if job.origin else 0,
        node=node,
    )


def child(key: str, job: Job, body: Body, ended: Sequence[commands.AttemptRecord]) -> commands.Child:
    """A child as its parent sees it [5.4].

    key: its name there. ended: its kept attempts, of which the last one's error is told.
    """
    failed = job.state in (State.FAILED, State.CANCELLED)
    return commands.Child(
        key=key,
        ref=job.ref,
        queue=job.queue,
        name=job.name,
        state=int(job.state),
        value=body.result if job.state is State.COMPLETED else b"",
        value_content_type=body.result_content_type if job.state is State.COMPLETED else "",
        finish_reason=job.finish_reason,
        finish_message=job.finish_message,
        error=ended[-1].error if failed and ended else None,
    )
