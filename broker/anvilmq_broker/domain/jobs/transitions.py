"""A job's hot state and every decision about it: pure functions from (job, what happened, moment) to a Change.

The stores load a Job, ask here, and save the Change; what a rule means stands once, in this file.
"""

from __future__ import annotations

from msgspec.structs import replace

from anvilmq_broker.domain import commands, events
from anvilmq_broker.domain.jobs.job import (
    FRONT_READY_AT,
    AttemptEnd,
    Change,
    Context,
    Job,
)
from anvilmq_broker.domain.state import TRANSITIONS, AttemptOutcome, FinishReason, SettleOutcome, State


def _attempt_ended(
    before: Job,
    after: Job,
    event: events.Kind,
    outcome: AttemptOutcome,
    moment: Context,
    item: commands.Settlement | None = None,
) -> Change:
    record = commands.AttemptRecord(
        before.attempt,
        before.starts,
        before.worker_id,
        before.started_at_ms,
        moment.now_ms,
        outcome,
        _error_of(item),
    )
    if item is not None:
        after = replace(after, last_state=after.state)
    end = AttemptEnd(record, before.token or "", item.outcome if item else 0, after.state if item else 0)
    return Change(before, after, event, attempt_end=end, attempt_outcome=outcome)


def _error_of(item: commands.Settlement | None) -> commands.ErrorInfo | None:
    if item is None:
        return None
    if item.outcome == SettleOutcome.RELEASE and item.reason:
        return commands.ErrorInfo("", item.reason)
    return item.error


def _cancel_reason(job: Job) -> FinishReason:
    return FinishReason.CANCEL_REQUESTED if job.caused_by is None else FinishReason.REPLACED


def _to_due(job: Job, delay_ms: int, moment: Context) -> Job:
    due = moment.now_ms + delay_ms
    if job.pending:
        return _to_children(job, due)
    state = State.DELAYED if delay_ms else State.WAITING
    return _leave(job, state, run_at_ms=due, ready_at_ms=due, ready_seq=job.number)


def _to_front(job: Job, moment: Context) -> Job:
    if job.pending:
        return _to_children(job, moment.now_ms)
    return _leave(job, State.WAITING, run_at_ms=moment.now_ms, ready_at_ms=FRONT_READY_AT, ready_seq=moment.front())


def _to_children(job: Job, due_ms: int) -> Job:
    """Out of the line until the children that an attempt added have ended; not before its own due time then."""
    return _leave(job, State.WAITING_CHILDREN, run_at_ms=due_ms, ready_at_ms=None, ready_seq=None)


def _park(job: Job, until_ms: int) -> Job:
    if job.pending:
        return _to_children(job, until_ms)
    return _leave(job, State.DELAYED, run_at_ms=until_ms, ready_at_ms=None, ready_seq=None)


def _end(job: Job, state: State, reason: FinishReason, now_ms: int) -> Job:
    return _leave(
        job, state, ready_at_ms=None, ready_seq=None, finished_at_ms=now_ms, finish_reason=int(reason), pending=0
    )


def _leave(job: Job, state: State, **changes: object) -> Job:
    """Away from whatever attempt was running: the token dies with it."""
    return _move(job, state, token=None, claim_id="", timeout_at_ms=0, **changes)


def _move(job: Job, state: State, **changes: object) -> Job:
    assert state is job.state or state in TRANSITIONS[job.state], (job.state, state)
    return replace(job, state=state, **changes)
