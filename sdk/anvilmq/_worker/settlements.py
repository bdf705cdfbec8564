"""Builds the messages (settlements) that report a failed or interrupted attempt to the broker."""

import asyncio
import contextlib
import logging
from typing import Final, cast

import msgspec

from anvilmq import errors, outcomes
from anvilmq._codec.option_values import storable_text
from anvilmq._durable import patches
from anvilmq._durable.replay import Replay, is_only
from anvilmq._jobs import retry_rules
from anvilmq._jobs.attempts import DONE, Attempt, AttemptResult
from anvilmq._jobs.error_reports import describe
from anvilmq._transport.retry import is_transient
from anvilmq._transport.routines import Routine
from anvilmq._worker import logs
from anvilmq._worker.frames import PendingSettlement
from anvilmq_proto.v1 import types_pb2 as types
from anvilmq_proto.v1 import worker_service_pb2 as wire

_log = logging.getLogger("anvilmq.worker")

MAX_REASON_BYTES: Final = 1 << 10
_HOLD_DELAY_MS: Final = 30_000
"""The delay of a held job on a broker that does not choose one itself."""


class UncountedRelease(outcomes.Release):
    """A release that does not count toward the job's `max_starts`."""


class NoHandler(outcomes.Release):
    """A release by a handler that stands for several job names, but not for this job's."""


def from_exception(attempt: Attempt, error: BaseException) -> AttemptResult:
    """Map an exception to an outcome. A lost lease takes precedence over any exception."""
    cause = attempt.cause
    if cause is not None and cause.lease_is_dead:
        return AttemptResult(None, error=error)
    try:
        if isinstance(error, asyncio.CancelledError) and cause is not None:
            return interrupted(attempt, error)
        request = retry_rules.postponement(error)
        if isinstance(request, outcomes.Release):
            return release(
                attempt,
                str(request.reason),
                delay_ms=request.delay_ms,
                error=error,
                no_handler=isinstance(request, NoHandler),
            )
        if request is not None:
            return await_children(attempt, error)
        if (
            attempt.replay is not None
            and attempt.replay.suspended
            and is_only(error, outcomes.Suspended)
        ):
            return suspend(attempt, attempt.replay, error)
        final = retry_rules.is_non_retryable(attempt, error)
        return fail(
            attempt,
            error,
            non_retryable=final,
            retry_after_ms=retry_rules.requested_delay_ms(error),
        )
    except BaseException as problem:  # noqa: BLE001 - a malformed outcome counts as an ordinary failure
        return fail(attempt, problem)


def conclude(attempt: Attempt, replay: Replay, ending: AttemptResult) -> Routine[AttemptResult]:
    """Wait for a durable handler's other branches, and return the outcome of the whole run.

    `ending` is the outcome of the handler's own function. It is overridden if the replay was
    aborted, does not match the job's saved history, or has suspended. To hold a job is to requeue
    it with a delay, without using an attempt.
    """
    try:
        yield from replay.finish(failed=ending.error is not None)
        yield from patches.abandon_after(attempt.run, ending.error)
    except asyncio.CancelledError as error:
        return from_exception(attempt, error)
    if not attempt.can_succeed:
        return AttemptResult(None, error=ending.error)  # The lease has ended.
    if ending.settlement is None:
        return ending  # The handler failed after its timeout.
    if attempt.cause is not None and isinstance(ending.error, asyncio.CancelledError):
        return ending  # The worker interrupted the handler.
    if _is_temporary(replay.abort_error):
        return _hold(
            attempt, f"a request to the broker failed, and will be repeated: {replay.abort_error}"
        )
    if replay.abort_error is not None:
        return from_exception(attempt, replay.abort_error)
    hold_reason = replay.hold_reason or _history_mismatch(attempt, replay, ending)
    if hold_reason:
        return _hold(attempt, hold_reason)
    if replay.suspended:
        # The handler may have caught Suspended, for example with
        # `gather(..., return_exceptions=True)`.
        return suspend(attempt, replay, outcomes.Suspended())
    if ending.error is None or is_only(ending.error, outcomes.CancelRequested):
        if skipped := replay.history.unreached():
            attempt.run.warn(
                f"the handler finished without reaching {skipped[0].name!r}, which an earlier run saved. "
                "Use job.patched() to remove or rename a step."
            )
        return ending if ending.error is None else DONE
    return _with_saved_failures(attempt, replay, ending, ending.error)


def _is_temporary(error: Exception | None) -> bool:
    """Return whether the broker refused a request for a reason that has nothing to do with the
    job.
    """
    is_full = isinstance(error, errors.StorageFull | errors.QueueFull)
    return is_full or (isinstance(error, errors.CallError) and is_transient(error))


def _history_mismatch(attempt: Attempt, replay: Replay, ending: AttemptResult) -> str:
    """Describe how a durable run fell short of what earlier runs saved, or return "" to accept it.

    A mismatch suggests that the handler's code has changed. There are two kinds. A handler with
    `strict=True` fails for the last time before it reaches a saved step. Or the run never reaches a
    `job.patched()` call that returned True in an earlier run.
    """
    error = ending.error
    # The job ends if this attempt is final, or if the handler did not catch a step's saved failure.
    ends_job = ending.is_final or (error is not None and replay.failures.caused(error))
    if replay.cancel_calls_ms:
        return ""  # The run is suspending only to cancel the jobs that it has called.
    if isinstance(error, Exception) and not replay.suspended:
        if not ends_job:
            return ""  # The job will run again, and can reach the rest then.
        is_deliberate = is_only(error, outcomes.Outcome)
        if attempt.definition.strict and not is_deliberate:
            skipped = replay.history.unreached()
            if skipped:
                described = describe(error)
                return (
                    f"the handler failed before it reached {skipped[0].name!r}, "
                    "which an earlier run saved. "
                    f"Fix it or roll it back. {described.type}: {described.message}"
                )
    return replay.history.missing_patch()


def _hold(attempt: Attempt, reason: str) -> AttemptResult:
    _log.warning(
        "job_held: %s: %s", logs.attempt_name(attempt), reason, extra=logs.attempt_fields(attempt)
    )
    ending = release(attempt, reason, delay_ms=_HOLD_DELAY_MS)
    cast("wire.Settlement", ending.settlement).MergeFrom(wire.Settlement(hold=True, uncounted=True))
    return ending


def _with_saved_failures(
    attempt: Attempt, replay: Replay, ending: AttemptResult, error: BaseException
) -> AttemptResult:
    """End the job if a saved failure left the handler, and name the failures that a retry must not
    replay.
    """
    asks_for_retry = attempt.run.asks_for_retry(error)
    if not ending.is_final and not asks_for_retry and replay.failures.caused(error):
        ending = fail(attempt, error, non_retryable=True)
        cast("wire.Settlement", ending.settlement).tries_exhausted = not isinstance(
            error, errors.JobEnded
        )
    names = replay.failures.to_discard(
        error, is_final=ending.is_final, asks_for_retry=asks_for_retry
    )
    settlement = cast("wire.Settlement", ending.settlement)
    settlement.discarded_failures.extend(names)
    settlement.discards_path = attempt.definition.strict and not replay.failures.caused(error)
    return msgspec.structs.replace(ending, size=ending.size + sum(map(len, names)))


def interrupted(attempt: Attempt, error: BaseException | None = None) -> AttemptResult:
    """Release an interrupted job if its lease is still valid. The broker keeps a cancelled job
    cancelled.
    """
    if attempt.cause is None or attempt.cause.lease_is_dead:
        return AttemptResult(None, error=error)
    return release(attempt, attempt.cause_text or str(attempt.cause), error=error)


def release(
    attempt: Attempt,
    reason: str,
    *,
    delay_ms: int = 0,
    error: BaseException | None = None,
    no_handler: bool = False,
) -> AttemptResult:
    settlement = wire.Settlement(
        job_id=attempt.job_id,
        lease_token=attempt.token,
        outcome=wire.SETTLE_OUTCOME_RELEASE,
        delay_ms=delay_ms,
        reason=storable_text(reason, MAX_REASON_BYTES),
        no_handler=no_handler,
        uncounted=isinstance(error, UncountedRelease),
    )
    return AttemptResult(settlement, size=MAX_REASON_BYTES, error=error)


def await_children(attempt: Attempt, error: BaseException) -> AttemptResult:
    settlement = wire.Settlement(
        job_id=attempt.job_id, lease_token=attempt.token, outcome=wire.SETTLE_OUTCOME_AWAIT_CHILDREN
    )
    return AttemptResult(settlement, error=error)


def suspend(attempt: Attempt, replay: Replay, error: BaseException) -> AttemptResult:
    settlement = wire.Settlement(
        job_id=attempt.job_id,
        lease_token=attempt.token,
        outcome=wire.SETTLE_OUTCOME_SUSPEND,
        waits=replay.waits,
    )
    settlement.cancel_calls, settlement.delay_ms = (
        bool(replay.cancel_calls_ms),
        replay.cancel_calls_ms,
    )
    return AttemptResult(settlement, size=settlement.ByteSize(), error=error)


def fail(
    attempt: Attempt,
    error: BaseException,
    *,
    non_retryable: bool = False,
    retry_after_ms: int | None = None,
) -> AttemptResult:
    described = describe(error)
    settlement = wire.Settlement(
        job_id=attempt.job_id,
        lease_token=attempt.token,
        outcome=wire.SETTLE_OUTCOME_FAIL,
        error=described,
        non_retryable=non_retryable,
        retry_after_ms=retry_after_ms,
    )
    is_final = non_retryable or attempt.delivery.attempt >= attempt.delivery.max_attempts
    return AttemptResult(settlement, size=described.ByteSize(), error=error, is_final=is_final)


def replace_rejected(
    rejected: PendingSettlement, error: types.ItemError
) -> tuple[wire.Settlement, int] | None:
    """Return a permanent failure, and its size, to send in place of a rejected settlement.

    The lease is still valid, so without a replacement the job would stall. Return None if the
    broker rejected a plain failure (one without a retry delay), because it would reject the
    replacement too.
    """
    was_failure = rejected.settlement.outcome == wire.SETTLE_OUTCOME_FAIL
    if was_failure and not rejected.settlement.HasField("retry_after_ms"):
        _log.error(
            "failure_refused: %s: %s",
            error.reason,
            error.message,
            extra={"job_id": rejected.lease.job_id},
        )
        return None
    cause = errors.from_item_error(error)
    # The broker's messages refer to the gRPC API, so give the remedy in Python instead.
    if error.reason == errors.ChildrenPending.reason:
        cause = errors.ChildrenPending()
    attempt = rejected.lease.owner
    ending = fail(attempt, cause, non_retryable=True)
    settlement = cast("wire.Settlement", ending.settlement)
    # Observers have already been notified of this attempt, so log the failure directly.
    with contextlib.suppress(Exception):  # A broken logging handler must not end the session.
        logs.log_failure(attempt, ending, settlement.error)
    return settlement, ending.size
