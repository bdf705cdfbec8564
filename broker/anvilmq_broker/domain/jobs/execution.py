"""A job's hot state and every decision about it: pure functions from (job, what happened, moment) to a Change.

The stores load a Job, ask here, and save the Change; what a rule means stands once, in this file.
"""

from __future__ import annotations

from msgspec.structs import replace

from anvilmq_broker.domain import backoff, commands, events
from anvilmq_broker.domain.jobs.job import (
    Change,
    Context,
    Job,
    truncate_message,
)
from anvilmq_broker.domain.jobs.transitions import (
    _attempt_ended,
    _cancel_reason,
    _end,
    _move,
    _park,
    _to_due,
    _to_front,
)
from anvilmq_broker.domain.state import AttemptOutcome, FinishReason, SettleOutcome, State


def start(job: Job, token: str, worker_id: str, claim_id: str, now_ms: int) -> Job:
    """The job after a claim: active, the attempt counted, out of the line, with a fresh lease token [1.4]."""
    timeout = job.policy.attempt_timeout_ms
    return _move(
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


def settle(job: Job, item: commands.Settlement, moment: Context) -> Change:
    """The end of the attempt whose token the caller has checked [1.6, 1.7, 1.9]. A cancelled job ends whatever is said."""
    match item.outcome:
        case SettleOutcome.COMPLETE:
            return _complete(job, item, moment)
        case SettleOutcome.FAIL:
            return _fail(job, item, moment)
        case SettleOutcome.AWAIT_CHILDREN:
            return _await_children(job, item, moment)
        case _:
            return _release(job, item, moment)


def must_await(job: Job, item: commands.Settlement) -> bool:
    """Whether a settlement comes too early: children of the attempt are pending, so the job cannot be complete [5.5]."""
    return job.pending > 0 and item.outcome == SettleOutcome.COMPLETE and not job.cancel_requested


def replayed_state(job: Job, item: commands.Settlement) -> int | None:
    """The state first answered to this token and kind of outcome, or None: the lease is lost [1.4, 9.3]."""
    if job.last_token == item.token and job.last_outcome == item.outcome:
        return job.last_state
    return None


def stall(job: Job, moment: Context) -> Change:
    """The lease ran out: back to the head of its class, the attempt given back, unless it stalls too often [1.5]."""
    given_back = replace(job, attempt=job.attempt - 1, stalled=job.stalled + 1)
    if job.cancel_requested:
        after = _end(given_back, State.CANCELLED, _cancel_reason(job), moment.now_ms)
    elif given_back.stalled > job.policy.max_stalled:
        after = _end(given_back, State.FAILED, FinishReason.STALLED, moment.now_ms)
    elif job.used_up:
        after = _wear_out(given_back, "stalled", moment)
    else:
        after = _to_front(given_back, moment)
    event = events.Kind.STALLED if not after.terminal else _event_of_end(after)
    return _attempt_ended(job, after, event, AttemptOutcome.STALLED, moment)


def time_out(job: Job, moment: Context) -> Change:
    """The attempt ran longer than attempt_timeout: a failed try, however alive its worker is [1.4]."""
    if job.cancel_requested:
        after = _end(job, State.CANCELLED, _cancel_reason(job), moment.now_ms)
    elif job.attempt >= job.policy.max_attempts:
        after = _end(job, State.FAILED, FinishReason.ATTEMPT_TIMEOUT, moment.now_ms)
    elif job.used_up:
        after = _wear_out(job, "timed out", moment)
    else:
        after = _to_due(job, _backoff_ms(job, moment), moment)
    event = events.Kind.RETRYING if not after.terminal else _event_of_end(after)
    return _attempt_ended(job, after, event, AttemptOutcome.TIMED_OUT, moment)


def undeliver(job: Job, moment: Context) -> Change:
    """The claim never reached its worker: as if it had not been made, at the head of the class [api 3.4]."""
    before = replace(job, attempt=job.attempt - 1, starts=job.starts - 1)
    if job.cancel_requested:
        after = _end(before, State.CANCELLED, _cancel_reason(job), moment.now_ms)
        return Change(job, after, events.Kind.CANCELLED)
    return Change(job, _to_front(before, moment), events.Kind.RELEASED)


def _complete(job: Job, item: commands.Settlement, moment: Context) -> Change:
    if job.cancel_requested:
        return _settled_as_cancelled(job, item, moment)
    after = _end(_settled(job, item), State.COMPLETED, FinishReason.COMPLETED, moment.now_ms)
    return Change(
        job,
        replace(after, last_state=after.state),
        events.Kind.COMPLETED,
        attempt_outcome=AttemptOutcome.COMPLETED,
        result=item.result,
        result_content_type=item.result_content_type,
    )


def _fail(job: Job, item: commands.Settlement, moment: Context) -> Change:
    if job.cancel_requested:
        return _settled_as_cancelled(job, item, moment)
    settled = _settled(job, item)
    if item.non_retryable:
        after = _end(settled, State.FAILED, FinishReason.NON_RETRYABLE, moment.now_ms)
    elif job.attempt >= job.policy.max_attempts:
        after = _end(settled, State.FAILED, FinishReason.ATTEMPTS_EXHAUSTED, moment.now_ms)
    elif job.used_up:
        after = _end(settled, State.FAILED, FinishReason.MAX_STARTS, moment.now_ms)
    else:
        delay = item.retry_after_ms if item.retry_after_ms is not None else _backoff_ms(job, moment)
        after = _to_due(settled, delay, moment)
    if not after.terminal:
        return _attempt_ended(job, after, events.Kind.RETRYING, AttemptOutcome.FAILED, moment, item)
    told = replace(after, finish_message=truncate_message(_error_text(item)))
    return _attempt_ended(job, told, events.Kind.FAILED, AttemptOutcome.FAILED, moment, item)


def _release(job: Job, item: commands.Settlement, moment: Context) -> Change:
    if job.cancel_requested:
        return _settled_as_cancelled(job, item, moment)
    given_back = replace(_settled(job, item), attempt=job.attempt - 1)
    if job.used_up:
        reason = _error_text(item)
        after = _wear_out(given_back, f"was released{': ' if reason else ''}{reason}", moment)
    elif item.delay_ms:
        after = _park(given_back, moment.now_ms + item.delay_ms)
    else:
        after = _to_front(given_back, moment)
    event = events.Kind.RELEASED if not after.terminal else events.Kind.FAILED
    return _attempt_ended(job, after, event, AttemptOutcome.RELEASED, moment, item)


def _await_children(job: Job, item: commands.Settlement, moment: Context) -> Change:
    if job.cancel_requested:
        return _settled_as_cancelled(job, item, moment)
    given_back = replace(_settled(job, item), attempt=job.attempt - 1)
    if job.used_up:
        after = _wear_out(given_back, "raised AwaitChildren instead of returning", moment)
    else:
        after = _to_due(given_back, 0, moment)
    event = events.Kind.AWAITS_CHILDREN if not after.terminal else events.Kind.FAILED
    return _attempt_ended(job, after, event, AttemptOutcome.AWAITS_CHILDREN, moment, item)


def _settled_as_cancelled(job: Job, item: commands.Settlement, moment: Context) -> Change:
    after = _end(_settled(job, item), State.CANCELLED, _cancel_reason(job), moment.now_ms)
    return _attempt_ended(job, after, events.Kind.CANCELLED, AttemptOutcome.CANCELLED, moment, item)


def _settled(job: Job, item: commands.Settlement) -> Job:
    return replace(job, last_token=item.token, last_outcome=item.outcome)


def _backoff_ms(job: Job, moment: Context) -> int:
    return backoff.next_delay_ms(job.policy.backoff, job.attempt, moment.spread())


def _event_of_end(job: Job) -> events.Kind:
    return events.Kind.CANCELLED if job.state is State.CANCELLED else events.Kind.FAILED


def _wear_out(job: Job, last: str, moment: Context) -> Job:
    """Failed for its starts. last: what came of the last one, which the reason alone does not tell."""
    after = _end(job, State.FAILED, FinishReason.MAX_STARTS, moment.now_ms)
    told = f"the job reached its limit of {job.policy.max_starts} starts; the last attempt {last}"
    return replace(after, finish_message=truncate_message(told))


def _error_text(item: commands.Settlement) -> str:
    error = item.error or commands.ErrorInfo()
    return ": ".join(part for part in (error.type, error.message) if part)
