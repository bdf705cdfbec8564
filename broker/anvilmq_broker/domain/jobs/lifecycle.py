"""A job's hot state and every decision about it: pure functions from (job, what happened, moment) to a Change.

The stores load a Job, ask here, and save the Change; what a rule means stands once, in this file.
"""

from __future__ import annotations

from msgspec.structs import replace

from anvilmq_broker.domain import commands, events
from anvilmq_broker.domain.jobs.job import (
    FRONT_READY_AT,
    Change,
    Context,
    Gate,
    Job,
)
from anvilmq_broker.domain.jobs.transitions import (
    _attempt_ended,
    _cancel_reason,
    _end,
    _move,
    _to_front,
)
from anvilmq_broker.domain.state import AttemptOutcome, FinishReason, State


def unpark(job: Job, moment: Context) -> Change | None:
    """A released job's delay is over: to the front of its class [1.7]. None when it is no longer parked."""
    if job.state is not State.DELAYED or job.ready_at_ms is not None or job.run_at_ms > moment.now_ms:
        return None
    return Change(job, _to_front(job, moment), events.Kind.RELEASED)


def expire(job: Job, now_ms: int) -> Change | None:
    """Cancel a job that has not started by its expiry [1.9]. None when that does not concern it (any more)."""
    if job.starts or job.terminal or not job.expires_at_ms or job.expires_at_ms > now_ms:
        return None
    return Change(job, _end(job, State.CANCELLED, FinishReason.EXPIRED, now_ms), events.Kind.CANCELLED)


def cancel(job: Job, reason: str, now_ms: int, caused_by: commands.JobRef | None = None) -> Change | None:
    """Cancel from any state: at once, or by asking the worker that holds the lease [1.9]. None: nothing to do.

    caused_by: the run that takes its place [6.6]; the finish reason is then REPLACED.
    """
    if job.terminal or job.cancel_requested:
        return None
    asked = replace(job, finish_message=reason, caused_by=caused_by)
    if job.state is State.ACTIVE:
        return Change(job, replace(asked, cancel_requested=True), events.Kind.CANCEL_REQUESTED)
    after = _end(asked, State.CANCELLED, _cancel_reason(asked), now_ms)
    return Change(job, after, events.Kind.CANCELLED)


def open_gate(job: Job, moment: Context) -> Change:
    """The last child it waited for has ended: runnable, with what it asked for counted from now [5.2]."""
    now, gate = moment.now_ms, job.gate or Gate()
    run_at = max(job.run_at_ms, now + gate.delay_ms)
    after = _move(
        job,
        State.DELAYED if run_at > now else State.WAITING,
        pending=0,
        gate=None,
        run_at_ms=run_at,
        ready_at_ms=FRONT_READY_AT if gate.lifo else run_at,
        ready_seq=moment.front() if gate.lifo else job.number,
        expires_at_ms=now + gate.expires_after_ms if gate.expires_after_ms else job.expires_at_ms,
    )
    return Change(job, after, events.Kind.CHILDREN_DONE)


def close_gate(job: Job, flow: commands.JobRef, level: int, children: int) -> Job:
    """The job, which has not ended, with so many more children to wait for; an active one goes on [5.5]."""
    joined = replace(job, flow=flow, level=level, pending=job.pending + children)
    if job.state is State.ACTIVE:
        return joined
    return _move(joined, State.WAITING_CHILDREN, ready_at_ms=None, ready_seq=None)


def fail_by_child(job: Job, child: commands.JobRef, message: str, moment: Context) -> Change:
    """A child took its parent with it; the lease of an active one is dead [5.3]."""
    told = replace(job, caused_by=child, finish_message=message)
    after = _end(told, State.FAILED, FinishReason.CHILD_FAILED, moment.now_ms)
    if job.token is None:
        return Change(job, after, events.Kind.FAILED)
    return _attempt_ended(job, after, events.Kind.FAILED, AttemptOutcome.CANCELLED, moment)


def retry(job: Job, pending: int, moment: Context, *, reset_attempts: bool) -> Change:
    """A job that has ended runs once more, at the tail of its class, or after `pending` children [1.5].

    Its old expiry does not end it again: whoever retries it wants it to run.
    """
    after = _move(
        job,
        State.WAITING_CHILDREN if pending else State.WAITING,
        # With children to wait for it has no time of its own, which a clock set back could leave far ahead.
        run_at_ms=min(job.created_ms, moment.now_ms) if pending else moment.now_ms,
        ready_at_ms=None if pending else moment.now_ms,
        ready_seq=None if pending else job.number,
        attempt=0 if reset_attempts else min(job.attempt, job.policy.max_attempts - 1),
        stalled=0,
        past_starts=job.starts,
        finished_at_ms=0,
        finish_reason=0,
        finish_message="",
        cancel_requested=False,
        caused_by=None,
        expires_at_ms=0,
        pending=pending,
        gate=None,
    )
    return Change(job, after, events.Kind.RETRIED)


def prune_at_ms(job: Job) -> int | None:
    """When an ended job's own retention removes it; None: the queue's retention does [1.12]."""
    policy = job.policy
    own = policy.retain_completed_ms if job.state is State.COMPLETED else policy.retain_failed_ms
    return None if own is None else job.finished_at_ms + own
