"""Transitions that start and end an attempt."""

from typing import Final

from msgspec.structs import replace

from anvilmq_broker.domain import backoff, events
from anvilmq_broker.domain.jobs import policies
from anvilmq_broker.domain.jobs.job import (
    Change,
    Context,
    Job,
    truncate_message,
)
from anvilmq_broker.domain.jobs.transitions import (
    cancel_reason,
    end_attempt,
    finish,
    park,
    requeue,
    requeue_at_front,
    stop_cancelled,
    transition,
)
from anvilmq_broker.domain.messages.attempts import ErrorInfo, Settlement
from anvilmq_broker.domain.state import AttemptOutcome, FinishReason, SettleOutcome, State

HANDLER_STOP_MS: Final = 30_000
"""How long a timed-out attempt stays active, unless its worker reports that the handler stopped."""


def start(job: Job, token: str, worker_id: str, claim_id: str, now_ms: int) -> Job:
    """Make a claimed job active, count the attempt and record the lease (rule 1.4)."""
    timeout = job.policy.attempt_timeout_ms
    return transition(
        job,
        State.ACTIVE,
        ready_at_ms=None,
        ready_seq=None,
        attempt=job.attempt + 1,
        starts=job.starts + 1,
        token=token,
        worker_id=worker_id,
        claim_id=claim_id,
        started_at_ms=now_ms,
        timeout_at_ms=now_ms + timeout if timeout else 0,
    )


def settle(job: Job, item: Settlement, context: Context) -> Change:
    """End an attempt with the outcome that its worker reported (rules 1.6, 1.7 and 1.9).

    The caller must check the lease token first. If cancellation was requested, the job is cancelled
    regardless of the outcome.
    """
    if job.cancel_requested:
        return _settled_as_cancelled(job, item, context)
    match item.outcome:
        case SettleOutcome.COMPLETE if job.compensating:
            after = finish(
                _record_settlement(job, item), State.CANCELLED, cancel_reason(job), context.now_ms
            )
            return end_attempt(
                job, after, events.Kind.CANCELLED, AttemptOutcome.CANCELLED, context, item
            )
        case SettleOutcome.COMPLETE:
            return _complete(job, item, context)
        case SettleOutcome.FAIL:
            return _fail(job, item, context)
        case SettleOutcome.AWAIT_CHILDREN:
            return _await_children(job, item, context)
        case SettleOutcome.SUSPEND:
            return _suspend(job, item, context)
        case SettleOutcome.RELEASE if item.hold:
            return _hold(job, item, context)
        case _:
            return _release(job, item, context)


def must_await(job: Job, item: Settlement) -> bool:
    """Return whether a completion must be rejected because of unfinished children (rule 5.5)."""
    return (
        job.pending > 0
        and item.outcome == SettleOutcome.COMPLETE
        and not (job.cancel_requested or job.compensating)
    )


def ends_as_timeout(job: Job, item: Settlement) -> bool:
    """Return whether a settlement only shows that a timed-out handler has stopped (rule 1.4).

    A late success counts instead, because a retry would repeat its work.
    """
    if not (job.timed_out or item.timed_out):
        return False
    return item.outcome != SettleOutcome.COMPLETE or must_await(job, item)


def replayed_state(job: Job, item: Settlement) -> int | None:
    """If a worker repeats its last outcome, return the same job state as before (rule 1.4)."""
    if job.last_token == item.token and job.last_outcome == item.outcome:
        return job.last_state
    return None


def stall(job: Job, context: Context, worker_limit: int | None = None) -> Change:
    """Handle an expired lease. Requeue the job without using an attempt, unless it stalled too
    often (rule 1.5).
    """
    limit = policies.stall_limit(job.policy.max_stalled, worker_limit)
    refunded = replace(job, attempt=job.attempt - 1, stalled=job.stalled + 1)
    if job.cancel_requested:
        after = stop_cancelled(refunded, context)
    elif refunded.stalled > limit:
        after = finish(refunded, State.FAILED, FinishReason.STALLED, context.now_ms)
    elif job.starts_exhausted:
        after = _fail_max_starts(refunded, "stalled", context)
    else:
        after = requeue_at_front(refunded, context)
    event = events.Kind.STALLED if not after.terminal else _terminal_event(after)
    return end_attempt(job, after, event, AttemptOutcome.STALLED, context)


def time_out(job: Job, context: Context) -> Change:
    """Fail an attempt that exceeded its timeout, even if its lease is being renewed (rule 1.4)."""
    # The flag means that the attempt is waiting for its handler to stop, and that wait ends here.
    stopped = replace(job, timed_out=False)
    if job.cancel_requested:
        after = stop_cancelled(stopped, context)
    elif job.attempt >= job.policy.max_attempts:
        after = finish(stopped, State.FAILED, FinishReason.ATTEMPT_TIMEOUT, context.now_ms)
    elif job.starts_exhausted:
        after = _fail_max_starts(stopped, "timed out", context)
    else:
        after = requeue(stopped, _backoff_ms(job, context), context)
    event = events.Kind.RETRYING if not after.terminal else _terminal_event(after)
    return end_attempt(job, after, event, AttemptOutcome.TIMED_OUT, context)


def fail_copy(job: Job, error: ErrorInfo, context: Context) -> Change:
    """Record the failure that a job had in the system that it was copied from (rule 1.21)."""
    item = Settlement(job.number, job.created_ms, "", SettleOutcome.FAIL, error=error)
    started = replace(
        job, started_at_ms=context.now_ms, finish_message=truncate_message(_error_text(item))
    )
    after = finish(started, State.FAILED, FinishReason.ATTEMPTS_EXHAUSTED, context.now_ms)
    return end_attempt(started, after, events.Kind.FAILED, AttemptOutcome.FAILED, context, item)


def undeliver(job: Job, context: Context) -> Change:
    """Undo a claim that never reached its worker, and requeue the job first in its priority."""
    return _take_back(job, replace(job, attempt=job.attempt - 1, starts=job.starts - 1), context)


def abandon(job: Job, context: Context) -> Change:
    """Release a job whose worker reconnected without it, and record that cause (rule 1.7)."""
    change = release_lost(job, context)
    if change.event is events.Kind.FAILED:
        return change  # The job's own message gives the cause.
    note = ErrorInfo("", "the attempt was lost when its worker restarted or reconnected")
    ended = end_attempt(job, change.job, change.event, AttemptOutcome.RELEASED, context, note=note)
    # The job may never have been delivered, so the metrics count no outcome.
    return replace(change, attempt_end=ended.attempt_end)


def release_lost(job: Job, context: Context) -> Change:
    """Release a job that its worker no longer has, or that was active in a restored backup.

    The delivery may have been lost, so it does not use an attempt. The job may also have crashed
    the worker, so it does count toward `max_starts`.
    """
    refunded = replace(job, attempt=job.attempt - 1)
    if job.starts_exhausted and not job.cancel_requested:
        after = _fail_max_starts(
            refunded, "was lost when its worker restarted or reconnected, or in a restore", context
        )
        return Change(job, after, events.Kind.FAILED)
    return _take_back(job, refunded, context)


def _take_back(job: Job, refunded: Job, context: Context) -> Change:
    if job.cancel_requested:
        after = stop_cancelled(refunded, context)
        return Change(job, after, events.Kind.CANCELLED if after.terminal else events.Kind.RELEASED)
    return Change(job, requeue_at_front(refunded, context), events.Kind.RELEASED)


def _complete(job: Job, item: Settlement, context: Context) -> Change:
    after = finish(
        _record_settlement(job, item), State.COMPLETED, FinishReason.COMPLETED, context.now_ms
    )
    return Change(
        job,
        replace(after, last_state=after.state),
        events.Kind.COMPLETED,
        attempt_outcome=AttemptOutcome.COMPLETED,
        result=item.result,
        result_content_type=item.result_content_type,
    )


def _fail(job: Job, item: Settlement, context: Context) -> Change:
    settled = _record_settlement(job, item)
    if item.non_retryable and not item.tries_exhausted:
        after = finish(settled, State.FAILED, FinishReason.NON_RETRYABLE, context.now_ms)
    elif item.non_retryable or job.attempt >= job.policy.max_attempts:
        after = finish(settled, State.FAILED, FinishReason.ATTEMPTS_EXHAUSTED, context.now_ms)
    elif job.starts_exhausted:
        after = finish(settled, State.FAILED, FinishReason.MAX_STARTS, context.now_ms)
    else:
        delay = (
            item.retry_after_ms if item.retry_after_ms is not None else _backoff_ms(job, context)
        )
        after = requeue(settled, delay, context)
    if not after.terminal:
        return end_attempt(job, after, events.Kind.RETRYING, AttemptOutcome.FAILED, context, item)
    failed = replace(after, finish_message=truncate_message(_error_text(item)))
    return end_attempt(job, failed, events.Kind.FAILED, AttemptOutcome.FAILED, context, item)


def _release(job: Job, item: Settlement, context: Context) -> Change:
    refunded = replace(_record_settlement(job, item), attempt=job.attempt - 1)
    if item.uncounted:
        refunded = replace(refunded, past_starts=job.past_starts + 1)
    elif item.is_excused:
        refunded = replace(refunded, excused_starts=job.excused_starts + 1)
    if refunded.starts_exhausted and item.no_handler:
        message = f"no handler for {job.name!r} was found in {job.policy.max_starts} starts; add one, or an alias"
        failed = finish(refunded, State.FAILED, FinishReason.MAX_STARTS, context.now_ms)
        after = replace(failed, finish_message=message)
    elif refunded.starts_exhausted:
        reason = _error_text(item)
        after = _fail_max_starts(refunded, f"was released{': ' if reason else ''}{reason}", context)
    elif item.delay_ms:
        after = park(refunded, context.now_ms + item.delay_ms)
    else:
        after = requeue_at_front(refunded, context)
    event = events.Kind.RELEASED if not after.terminal else events.Kind.FAILED
    return end_attempt(job, after, event, AttemptOutcome.RELEASED, context, item)


def _hold(job: Job, item: Settlement, context: Context) -> Change:
    """Delay a job whose code does not fit its checkpoints, without using an attempt or a start
    (rule 10.11).
    """
    held = replace(
        _record_settlement(job, item),
        attempt=job.attempt - 1,
        past_starts=job.past_starts + 1,
        on_hold=True,
    )
    after = requeue(held, item.delay_ms, context)
    return end_attempt(job, after, events.Kind.RELEASED, AttemptOutcome.RELEASED, context, item)


def _await_children(job: Job, item: Settlement, context: Context) -> Change:
    refunded = replace(_record_settlement(job, item), attempt=job.attempt - 1)
    if job.starts_exhausted:
        after = _fail_max_starts(refunded, "raised AwaitChildren instead of returning", context)
    else:
        after = requeue(refunded, 0, context)
    event = events.Kind.AWAITS_CHILDREN if not after.terminal else events.Kind.FAILED
    return end_attempt(job, after, event, AttemptOutcome.AWAITS_CHILDREN, context, item)


def _suspend(job: Job, item: Settlement, context: Context) -> Change:
    """Delay the job by `item.delay_ms`, which the store derives from its waits (rule 10.2)."""
    refunded = replace(
        _record_settlement(job, item),
        attempt=job.attempt - 1,
        past_starts=job.starts,
        excused_starts=0,
        stalled=0,
    )
    after = requeue(refunded, item.delay_ms, context)
    # A failed try goes in the job's history. The metrics counted it when it was saved.
    outcome = AttemptOutcome.FAILED if item.error else AttemptOutcome.SUSPENDED
    change = end_attempt(job, after, events.Kind.RELEASED, outcome, context, item)
    return replace(change, attempt_outcome=AttemptOutcome.SUSPENDED)


def _settled_as_cancelled(job: Job, item: Settlement, context: Context) -> Change:
    after = stop_cancelled(_record_settlement(job, item), context)
    event = events.Kind.CANCELLED if after.terminal else events.Kind.RELEASED
    return end_attempt(job, after, event, AttemptOutcome.CANCELLED, context, item)


def _record_settlement(job: Job, item: Settlement) -> Job:
    return replace(
        job, last_token=item.token, last_outcome=item.outcome, on_hold=False, timed_out=False
    )


def _backoff_ms(job: Job, context: Context) -> int:
    return backoff.next_delay_ms(job.policy.backoff, job.attempt, context.spread())


def _terminal_event(job: Job) -> events.Kind:
    return events.Kind.CANCELLED if job.state is State.CANCELLED else events.Kind.FAILED


def _fail_max_starts(job: Job, last: str, context: Context) -> Job:
    """Fail a job that reached `max_starts`. `last` describes how its final attempt ended."""
    after = finish(job, State.FAILED, FinishReason.MAX_STARTS, context.now_ms)
    message = (
        f"the job reached its limit of {job.policy.max_starts} starts; the last attempt {last}"
    )
    return replace(after, finish_message=truncate_message(message))


def _error_text(item: Settlement) -> str:
    error = item.error or ErrorInfo()
    return ": ".join(part for part in (error.type, error.message) if part)
