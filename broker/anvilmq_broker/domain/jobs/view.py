"""Convert stored jobs to query results and deliveries."""

from collections.abc import Sequence
from typing import Final, Protocol

import msgspec

from anvilmq_broker.domain.jobs import policies
from anvilmq_broker.domain.jobs.job import Job
from anvilmq_broker.domain.messages.attempts import Delivery
from anvilmq_broker.domain.messages.common import JobRef, Node
from anvilmq_broker.domain.messages.jobs import AttemptRecord, JobRecord, Wait
from anvilmq_broker.domain.messages.queues import QueueSettings
from anvilmq_broker.domain.queues import groups
from anvilmq_broker.domain.queues.retention import QueueRules
from anvilmq_broker.domain.state import State, WaitReason

_ROW_BYTES: Final = 512
MAX_JOBS_AHEAD: Final = 1_000
"""The value at which `jobs_ahead` is capped."""


class Listed(Protocol):
    """The fields of a job that filters need."""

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
    def custom_id(self) -> str: ...
    @property
    def group_id(self) -> str: ...
    @property
    def scheduler(self) -> str: ...
    @property
    def flow(self) -> JobRef | None: ...
    @property
    def terminal(self) -> bool: ...


class Body(msgspec.Struct, frozen=True):
    """A job's payload, metadata and result. An empty `content_type` means application/json."""

    data: bytes = b""
    content_type: str = ""
    headers: dict[str, str] | None = None
    labels: dict[str, str] | None = None
    result: bytes = b""
    result_content_type: str = ""
    progress_json: str = ""


def reported_state(job: Listed, now_ms: int) -> State:
    """Return the state that clients see. A delayed job that is due counts as waiting (rule 1.3)."""
    return effective_state(job.state, job.run_at_ms, now_ms)


def effective_state(state: State, run_at_ms: int, now_ms: int) -> State:
    """Return the state that clients see, given a stored state and a due time."""
    if state in (State.WAITING, State.DELAYED):
        return State.DELAYED if run_at_ms > now_ms else State.WAITING
    return state


def with_ordering_delay(job: Job, settings: QueueSettings) -> Job:
    """Include the queue's ordering delay in a job's due time. It is not stored, because it can
    change (rule 3.3).
    """
    if job.group_id and job.state in (State.WAITING, State.DELAYED):
        due_at_ms = groups.due_at(settings, job.run_at_ms, job.order_key)
        if due_at_ms > job.run_at_ms:
            return msgspec.structs.replace(job, state=State.DELAYED, run_at_ms=due_at_ms)
    return job


def record(job: Job, body: Body, node: Node | None = None) -> JobRecord:
    """Build the basic view of a job, as used in lists."""
    return JobRecord(
        number=job.number,
        created_ms=job.created_ms,
        queue=job.queue,
        name=job.name,
        state=job.state,
        priority=job.priority,
        attempt=job.attempt,
        starts=job.starts,
        stalled=job.stalled,
        past_starts=job.past_starts,
        due_at_ms=job.due_at_ms,
        started_at_ms=job.started_at_ms,
        finished_at_ms=job.finished_at_ms,
        expires_at_ms=job.expires_at_ms,
        worker_id=job.worker_id,
        finish_reason=job.finish_reason,
        finish_message=job.finish_message,
        cancel_requested=job.cancel_requested or (job.compensating and not job.terminal),
        revision=job.revision,
        labels=body.labels,
        key=job.key,
        singleton=job.singleton,
        group_id=job.group_id,
        order_key=job.order_key,
        scheduler=job.scheduler,
        tick_at_ms=job.origin.tick_ms if job.origin else 0,
        caused_by=job.caused_by,
        node=node,
        pending_children=job.pending - job.is_held,
        is_control_node=job.is_control_node,
        deduplication_id=job.deduplication.id if job.deduplication else "",
        custom_id=job.custom_id,
    )


def size(record: JobRecord) -> int:
    """Estimate the size of a record in bytes, for limiting the size of a page."""
    errors = [attempt.error for attempt in record.attempts if attempt.error is not None]
    return (
        _ROW_BYTES
        + sum(map(len, (record.data, record.result, record.progress_json, record.finish_message)))
        + sum(
            len(key) + len(text)
            for mapping in (record.headers, record.labels)
            for key, text in (mapping or {}).items()
        )
        + sum(len(error.message) + len(error.stack) + len(error.details_json) for error in errors)
    )


def full_record(
    job: Job,
    body: Body,
    past_attempts: Sequence[AttemptRecord],
    rules: QueueRules,
    wait: Wait | None = None,
    node: Node | None = None,
) -> JobRecord:
    """Build the full view of a job. `past_attempts` must be ordered oldest first."""
    return msgspec.structs.replace(
        record(job, body, node),
        data=body.data,
        content_type=body.content_type,
        headers=body.headers,
        policy=policies.with_retention(job.policy, rules),
        result=body.result,
        result_content_type=body.result_content_type,
        progress_json=body.progress_json,
        attempts=[*past_attempts, *running(job)],
        wait=wait,
    )


def running(job: Job) -> list[AttemptRecord]:
    """Return a list containing the running attempt, or an empty list."""
    if job.token is None:
        return []
    return [AttemptRecord(job.attempt, job.starts, job.worker_id, job.started_at_ms, 0, 0)]


def wait(
    job: Job,
    past_attempts: Sequence[AttemptRecord],
    ahead: int,
    now_ms: int,
    child: Job | None = None,
) -> Wait | None:
    """Explain why a job is not running, or return None if it is active or finished (rule 1.1).

    Only the engine knows about workers, so it can replace NEXT with another reason.

    Args:
        ahead: Number of claimable jobs before this one in the ready queue.
        child: A child that the job is waiting for, preferably a failed one that blocks it.
    """
    if job.terminal or job.state is State.ACTIVE:
        return None
    since = past_attempts[-1].ended_at_ms if past_attempts else job.created_ms
    if job.state is State.WAITING_CHILDREN:
        return Wait(
            WaitReason.CHILDREN,
            child.ref if child else None,
            since_at_ms=since,
            pending_children=job.pending - job.is_held,
            holder_state=child.state if child and child.terminal else 0,
        )
    if job.run_at_ms > now_ms:
        return Wait(WaitReason.DELAY, since_at_ms=since, until_at_ms=job.run_at_ms)
    return Wait(WaitReason.NEXT, since_at_ms=job.run_at_ms, jobs_ahead=min(ahead, MAX_JOBS_AHEAD))


def delivery(job: Job, body: Body) -> Delivery:
    """Build the message that sends a started job to its worker."""
    return Delivery(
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
        group_id=job.group_id,
        order_key=job.order_key,
        starts=job.starts,
        stalled=job.stalled,
        progress_json=body.progress_json,
        scheduler=job.scheduler,
        tick_at_ms=job.origin.tick_ms if job.origin else 0,
        tick_date=job.origin.date if job.origin else None,
        previous_tick_ms=job.origin.previous_ms if job.origin else None,
        previous_tick_date=job.origin.previous_date if job.origin else None,
        custom_id=job.custom_id,
    )
