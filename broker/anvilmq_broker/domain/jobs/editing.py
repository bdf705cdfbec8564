"""Rules for changing the payload, priority and due time of an unfinished job (rule 1.11)."""

from collections.abc import Callable

from msgspec.structs import replace

from anvilmq_broker.domain import events, rejections
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.jobs.job import FRONT_READY_AT, UNRESOLVED, Change, Context, Gate, Job
from anvilmq_broker.domain.jobs.transitions import transition
from anvilmq_broker.domain.messages.admin import UpdateJob
from anvilmq_broker.domain.messages.common import LeaseRef
from anvilmq_broker.domain.state import State

NextPosition = Callable[[], int]
"""Returns a sequence number (`ready_seq`) that sorts after every job in the ready queue."""


def check(job: Job, command: UpdateJob, now_ms: int) -> Rejection | None:
    """Return a rejection if the update cannot be applied to the job."""
    if job.is_control_node:
        return rejections.job_state(
            job, "jobs that a worker runs, but the broker completes this node of a graph"
        )
    if command.token:
        if command.token != job.token:
            return rejections.lease_lost(LeaseRef(job.number, job.created_ms, command.token), job)
    elif job.state in (State.ACTIVE, State.COMPLETED) or (
        job.terminal and not _changes_only_payload(command)
    ):
        return rejections.job_state(
            job, "jobs that are waiting to run, or the payloads of failed and cancelled jobs"
        )
    if _new_due_time(command, now_ms) is not None and job.is_suspended(now_ms):
        return rejections.suspended(job)
    if command.if_revision not in (0, job.revision):
        message = f"the job is at revision {job.revision}, not {command.if_revision}; fetch it again and retry"
        return Rejection(
            "REVISION_MISMATCH", message, "if_revision", {"revision": str(job.revision)}
        )
    if command.lifo and job.group_id:
        return Rejection(
            "INVALID_FIELD",
            "cannot be set on a job in a group, because groups run in order",
            "lifo",
        )
    if command.lifo and job.successor:
        return Rejection(
            "INVALID_FIELD",
            "cannot be set while the job is waiting for its deduplication ID",
            "lifo",
        )
    if command.lifo and _is_delayed(job, command, now_ms):
        return Rejection(
            "INVALID_FIELD", "cannot be set on a delayed job; also set the delay to 0", "lifo"
        )
    return None


def update(job: Job, command: UpdateJob, context: Context, next_position: NextPosition) -> Change:
    """Apply an update that has passed `check`. A new priority or due time moves the job in the
    ready queue.
    """
    now, due_ms = context.now_ms, _new_due_time(command, context.now_ms)
    priority = job.priority if command.priority is None else command.priority
    after = replace(job, priority=priority, revision=job.revision + 1)
    if due_ms is not None:
        after = replace(after, run_at_ms=due_ms)
    if command.data is not None:
        # The new payload replaces the one with references, so it must not be overwritten when the
        # step starts.
        after = replace(after, graph_flags=job.graph_flags & ~UNRESOLVED)
    if job.terminal:
        return Change(job, after, events.Kind.UPDATED)
    if job.state is State.WAITING_CHILDREN:
        gate = job.gate or Gate()
        lifo = (gate.lifo or command.lifo) and not _is_delayed(job, command, now)
        gate = replace(gate, delay_ms=gate.delay_ms if due_ms is None else 0, lifo=lifo)
        after = replace(after, gate=None if gate == Gate() else gate)
    elif command.lifo:
        after = transition(
            after, State.WAITING, ready_at_ms=FRONT_READY_AT, ready_seq=context.front()
        )
    elif _is_delayed(job, command, now):
        if due_ms is not None:
            after = transition(after, State.DELAYED, ready_at_ms=due_ms, ready_seq=job.number)
    elif due_ms is not None or priority != job.priority:
        after = transition(after, State.WAITING, ready_at_ms=now, ready_seq=next_position())
    return Change(job, after, events.Kind.UPDATED)


def promote(job: Job, now_ms: int, next_position: NextPosition) -> Change:
    """Queue a delayed job behind the ready jobs that have the same priority."""
    after = transition(
        job, State.WAITING, run_at_ms=now_ms, ready_at_ms=now_ms, ready_seq=next_position()
    )
    return Change(job, after, events.Kind.PROMOTED)


def _changes_only_payload(command: UpdateJob) -> bool:
    return (
        command.priority is None
        and command.delay_ms is None
        and command.run_at_ms is None
        and not command.lifo
    )


def _new_due_time(command: UpdateJob, now_ms: int) -> int | None:
    if command.delay_ms is not None:
        return now_ms + command.delay_ms
    return None if command.run_at_ms is None else max(command.run_at_ms, now_ms)


def _is_delayed(job: Job, command: UpdateJob, now_ms: int) -> bool:
    """Return whether the job has a delay to wait for after the update."""
    if (due_ms := _new_due_time(command, now_ms)) is not None:
        return due_ms > now_ms
    return job.state is not State.WAITING and (
        job.run_at_ms > now_ms or bool(job.gate and job.gate.delay_ms)
    )
