"""Transitions caused by timers, cancellation, manual retries and a job's children."""

from msgspec.structs import replace

from anvilmq_broker.domain import events
from anvilmq_broker.domain.jobs.job import (
    FRONT_READY_AT,
    Change,
    Context,
    Gate,
    Job,
)
from anvilmq_broker.domain.jobs.transitions import (
    cancel_reason,
    end_attempt,
    finish,
    requeue,
    requeue_at_front,
    stop_cancelled,
    transition,
)
from anvilmq_broker.domain.messages.common import JobRef
from anvilmq_broker.domain.messages.maintenance import Handover
from anvilmq_broker.domain.state import AttemptOutcome, FinishReason, SettleOutcome, State


def unpark(job: Job, context: Context) -> Change | None:
    """Requeue a job that its worker returned with a delay (rule 1.7). Return None if the timer no
    longer applies.
    """
    if (
        job.group_id
        or job.state is not State.DELAYED
        or job.ready_at_ms is not None
        or job.run_at_ms > context.now_ms
    ):
        return None
    return (
        None if job.successor else Change(job, requeue_at_front(job, context), events.Kind.RELEASED)
    )


def hand_over(job: Job, handover: Handover, context: Context) -> Change | None:
    """End the delay with which a job was returned for lack of a handler (rule 1.7).

    Return None if the job is no longer waiting because of that release.
    """
    is_same_delay = job.last_token == handover.token and job.run_at_ms <= handover.due_by_ms
    if job.state is not State.DELAYED or not is_same_delay or job.successor:
        return None
    return Change(job, requeue_at_front(job, context), events.Kind.RELEASED)


def wake(job: Job, context: Context, delay_ms: int = 0) -> Change:
    """Make a suspended job due (rule 10.3). It still waits for any children that it added without
    calling them.
    """
    return Change(
        job,
        requeue(job, delay_ms, context),
        events.Kind.PROMOTED if not delay_ms else events.Kind.RELEASED,
    )


def has_expired(starts: int, expires_at_ms: int, now_ms: int) -> bool:
    """Return whether it is too late for a job to start for the first time (rule 1.9)."""
    return not starts and 0 < expires_at_ms <= now_ms


def expire(job: Job, now_ms: int) -> Change | None:
    """Cancel a job that did not start before its expiry time (rule 1.9). Return None if the timer
    no longer applies.
    """
    if job.terminal or not has_expired(job.starts, job.expires_at_ms, now_ms):
        return None
    if job.is_control_node:
        timed_out = replace(job, finish_message="no signal arrived before the timeout")
        return Change(
            job,
            finish(timed_out, State.FAILED, FinishReason.SIGNAL_TIMEOUT, now_ms),
            events.Kind.FAILED,
        )
    return Change(
        job, finish(job, State.CANCELLED, FinishReason.EXPIRED, now_ms), events.Kind.CANCELLED
    )


def cancel(job: Job, reason: str, now_ms: int, caused_by: JobRef | None = None) -> Change | None:
    """Cancel a job, or request cancellation if it is active (rule 1.9). Return None if nothing
    changes.

    Args:
        caused_by: The scheduled run that replaces this job, which makes the finish reason REPLACED
            (rule 6.6).
    """
    if job.terminal or (job.cancel_requested and not job.compensates and not job.is_control_node):
        return None
    with_reason = replace(job, finish_message=reason, caused_by=caused_by, compensates=False)
    if job.state is State.ACTIVE:
        return Change(
            job, replace(with_reason, cancel_requested=True), events.Kind.CANCEL_REQUESTED
        )
    after = finish(with_reason, State.CANCELLED, cancel_reason(with_reason), now_ms)
    return Change(job, after, events.Kind.CANCELLED)


def cancel_gracefully(
    job: Job, reason: str, context: Context, caused_by: JobRef | None = None
) -> Change | None:
    """Like `cancel`, but let a handler that compensates run again before its job is cancelled (rule
    10.10).
    """
    if not job.compensates or job.terminal or job.is_held:
        return cancel(job, reason, context.now_ms, caused_by)
    if job.cancel_requested or job.compensating:
        return None
    with_reason = replace(job, finish_message=reason, caused_by=caused_by)
    is_active = job.state is State.ACTIVE
    after = (
        replace(with_reason, cancel_requested=True)
        if is_active
        else stop_cancelled(with_reason, context)
    )
    return Change(job, after, events.Kind.CANCEL_REQUESTED)


def open_gate(job: Job, context: Context) -> Change:
    """Make a parent runnable after its last child finishes. Its delay and expiry are measured from
    now (rule 5.2).
    """
    now, gate = context.now_ms, job.gate or Gate()
    run_at = max(job.run_at_ms, now + gate.delay_ms)
    after = transition(
        job,
        State.DELAYED if run_at > now else State.WAITING,
        pending=0,
        gate=None,
        run_at_ms=run_at,
        ready_at_ms=FRONT_READY_AT if gate.lifo else run_at,
        ready_seq=context.front() if gate.lifo else job.number,
        expires_at_ms=now + gate.expires_after_ms if gate.expires_after_ms else job.expires_at_ms,
    )
    return Change(job, after, events.Kind.CHILDREN_DONE)


def close_gate(job: Job, flow: JobRef, level: int, children: int) -> Job:
    """Make an unfinished job wait for more children. An active job keeps running (rule 5.5)."""
    joined = replace(job, flow=flow, level=level, pending=job.pending + children)
    if job.state is State.ACTIVE:
        return joined
    return transition(joined, State.WAITING_CHILDREN, ready_at_ms=None, ready_seq=None)


def fail_by_child(job: Job, child: JobRef | None, message: str, context: Context) -> Change:
    """Fail a parent because of its child, revoking the parent's lease if it is active (rule
    5.3).
    """
    with_cause = replace(job, caused_by=child, finish_message=message)
    after = finish(with_cause, State.FAILED, FinishReason.CHILD_FAILED, context.now_ms)
    if job.token is None:
        return Change(job, after, events.Kind.FAILED)
    return end_attempt(job, after, events.Kind.FAILED, AttemptOutcome.CANCELLED, context)


def retry(
    job: Job,
    pending: int,
    context: Context,
    *,
    reset_attempts: bool,
    keep_attempts: bool = False,
    lifo: bool = False,
) -> Change:
    """Requeue a finished job, or make it wait for `pending` children (rule 1.5).

    The expiry time is cleared, because it could otherwise cancel the job again immediately.

    Args:
        reset_attempts: Whether the job gets all of its attempts back. This overrides
            `keep_attempts`.
        keep_attempts: Whether to leave the count of used attempts as it is. By default, it is
            lowered if necessary so that one attempt remains.
        lifo: Whether the job goes to the front of its queue. This is ignored if it has a group or
            pending children.
    """
    if reset_attempts:
        attempts_used = 0
    elif keep_attempts:
        attempts_used = job.attempt
    else:
        attempts_used = min(job.attempt, job.policy.max_attempts - 1)
    if pending:
        ready_at_ms = None
        ready_seq = None
    elif lifo and not job.group_id:
        ready_at_ms = FRONT_READY_AT
        ready_seq = context.front()
    else:
        ready_at_ms = context.now_ms
        ready_seq = job.number
    after = transition(
        job,
        State.WAITING_CHILDREN if pending else State.WAITING,
        # A parent keeps its creation time as its due time. If it got the current time and the clock
        # then stepped back, it would still be delayed after its children had finished.
        run_at_ms=min(job.created_ms, context.now_ms) if pending else context.now_ms,
        ready_at_ms=ready_at_ms,
        ready_seq=ready_seq,
        attempt=attempts_used,
        stalled=0,
        past_starts=job.starts,
        # A job that ended while it was suspended has given up its place in its group.
        last_outcome=0 if job.last_outcome == SettleOutcome.SUSPEND else job.last_outcome,
        excused_starts=0,
        finished_at_ms=0,
        finish_reason=0,
        finish_message="",
        cancel_requested=False,
        timed_out=False,
        # Retrying a cancelled job abandons its compensation. Retrying a failed compensation
        # continues it.
        compensates=job.compensates and not job.undoes_cancellation,
        compensating=job.compensating and not job.undoes_cancellation,
        caused_by=None,
        expires_at_ms=0,
        pending=pending,
        gate=None,
    )
    return Change(job, after, events.Kind.RETRIED)


def prune_at_ms(job: Job) -> int | None:
    """Return when a finished job's own retention expires, or None if the queue's retention applies
    (rule 1.12).
    """
    retain_ms = job.policy.retention(job.state).prune_after_ms
    return None if retain_ms is None else job.finished_at_ms + retain_ms
