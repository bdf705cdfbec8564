"""State changes that are shared by the execution and lifecycle rules."""

from msgspec.structs import replace

from anvilmq_broker.domain import events
from anvilmq_broker.domain.jobs.job import (
    FRONT_READY_AT,
    AttemptEnd,
    Change,
    Context,
    Job,
)
from anvilmq_broker.domain.messages.attempts import ErrorInfo, Settlement
from anvilmq_broker.domain.messages.jobs import AttemptRecord
from anvilmq_broker.domain.state import (
    TRANSITIONS,
    AttemptOutcome,
    FinishReason,
    SettleOutcome,
    State,
)


def end_attempt(
    before: Job,
    after: Job,
    event: events.Kind,
    outcome: AttemptOutcome,
    context: Context,
    item: Settlement | None = None,
    *,
    note: ErrorInfo | None = None,
) -> Change:
    is_success = item is not None and item.outcome == SettleOutcome.COMPLETE
    record = AttemptRecord(
        before.attempt,
        before.starts,
        before.worker_id,
        before.started_at_ms,
        context.now_ms,
        outcome,
        note or _error_of(item),
        handler_returned=is_success and before.cancel_requested and not before.compensating,
    )
    if item is not None:
        after = replace(after, last_state=after.state)
    end = AttemptEnd(
        record, before.token or "", item.outcome if item else 0, after.state if item else 0
    )
    return Change(before, after, event, attempt_end=end, attempt_outcome=outcome)


def _error_of(item: Settlement | None) -> ErrorInfo | None:
    if item is None:
        return None
    if item.outcome == SettleOutcome.RELEASE and (item.reason or item.no_handler):
        return ErrorInfo("NoHandler" if item.no_handler else "", item.reason)
    return item.error


def cancel_reason(job: Job) -> FinishReason:
    return FinishReason.CANCEL_REQUESTED if job.caused_by is None else FinishReason.REPLACED


def stop_cancelled(job: Job, context: Context) -> Job:
    """Finish a cancelled job, or queue it so that its handler can compensate (rule 10.10)."""
    if not job.compensates:
        return finish(job, State.CANCELLED, cancel_reason(job), context.now_ms)
    fresh = replace(
        job,
        cancel_requested=False,
        compensating=True,
        attempt=0,
        stalled=0,
        past_starts=job.starts,
        excused_starts=0,
    )
    return requeue(fresh, 0, context)


def requeue(job: Job, delay_ms: int, context: Context) -> Job:
    due = context.now_ms + delay_ms
    if job.pending:
        return _wait_for_children(job, due)
    state = State.DELAYED if delay_ms else State.WAITING
    return _drop_lease(job, state, run_at_ms=due, ready_at_ms=due, ready_seq=job.number)


def requeue_at_front(job: Job, context: Context) -> Job:
    if job.pending:
        return _wait_for_children(job, context.now_ms)
    return _drop_lease(
        job,
        State.WAITING,
        run_at_ms=context.now_ms,
        ready_at_ms=FRONT_READY_AT,
        ready_seq=context.front(),
    )


def _wait_for_children(job: Job, due_ms: int) -> Job:
    """Keep the job out of the ready queue until its children finish and `due_ms` has passed."""
    return _drop_lease(
        job, State.WAITING_CHILDREN, run_at_ms=due_ms, ready_at_ms=None, ready_seq=None
    )


def park(job: Job, until_ms: int) -> Job:
    """Delay a job that its worker returned. A timer moves it to the front of the ready queue at
    `until_ms`.
    """
    if job.pending:
        return _wait_for_children(job, until_ms)
    return _drop_lease(job, State.DELAYED, run_at_ms=until_ms, ready_at_ms=None, ready_seq=None)


def finish(job: Job, state: State, reason: FinishReason, now_ms: int) -> Job:
    return _drop_lease(
        job, state, ready_at_ms=None, ready_seq=None, finished_at_ms=now_ms, finish_reason=int(reason), pending=0,
        on_hold=False,
    )  # fmt: skip


def _drop_lease(job: Job, state: State, **changes: object) -> Job:
    """Change the state and revoke any lease."""
    return transition(job, state, token=None, claim_id="", timeout_at_ms=0, **changes)


def transition(job: Job, state: State, **changes: object) -> Job:
    assert state is job.state or state in TRANSITIONS[job.state], (job.state, state)
    return replace(job, state=state, **changes)
