"""Builds the messages (settlements) that report a failed or interrupted attempt to the broker."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import traceback
from collections.abc import Callable
from typing import Final, cast

from anvilmq import errors, outcomes
from anvilmq._codec.option_values import storable_text
from anvilmq._jobs.attempts import Attempt, AttemptResult
from anvilmq._jobs.replay import is_suspension
from anvilmq._worker import logs
from anvilmq._worker.frames import PendingSettlement
from anvilmq_proto.v1 import types_pb2 as types
from anvilmq_proto.v1 import worker_service_pb2 as wire

_log = logging.getLogger("anvilmq.worker")

MAX_TYPE_BYTES: Final = 255
MAX_MESSAGE_BYTES: Final = 4 << 10
MAX_STACK_BYTES: Final = 32 << 10
MAX_REASON_BYTES: Final = 1 << 10


def from_exception(attempt: Attempt, error: BaseException) -> AttemptResult:
    """Map an exception to an outcome. A lost lease takes precedence over any exception."""
    cause = attempt.cause
    if cause is not None and cause.lease_is_dead:
        return AttemptResult(None, error=error)
    try:
        if isinstance(error, asyncio.CancelledError) and cause is not None:
            return interrupted(attempt, error)
        if isinstance(error, outcomes.Retry):
            return fail(attempt, error, retry_after_ms=error.after_ms)
        if isinstance(error, outcomes.HandlerFailed):
            return fail(attempt, error, non_retryable=error.permanent, retry_after_ms=error.after_ms)
        if isinstance(error, outcomes.Release):
            return release(attempt, str(error.reason), delay_ms=error.delay_ms, error=error)
        if isinstance(error, outcomes.AwaitChildren):
            return await_children(attempt, error)
        if attempt.replay is not None and is_suspension(error):
            return suspend(attempt, attempt.replay.waits, error)
        final = _is_non_retryable(attempt, error)
    except BaseException as problem:  # noqa: BLE001 - a malformed outcome counts as an ordinary failure
        return fail(attempt, problem)
    return fail(attempt, error, non_retryable=final)


def _is_non_retryable(attempt: Attempt, error: BaseException) -> bool:
    definition = attempt.definition
    if error is attempt.codec_error or isinstance(error, (outcomes.Fail, *definition.no_retry_on)):
        return True
    return definition.retry_on is not None and not isinstance(error, definition.retry_on)


def interrupted(attempt: Attempt, error: BaseException | None = None) -> AttemptResult:
    """Release an interrupted job if its lease is still valid. The broker keeps a cancelled job cancelled."""
    if attempt.cause is None or attempt.cause.lease_is_dead:
        return AttemptResult(None, error=error)
    return release(attempt, attempt.cause_text or str(attempt.cause), error=error)


def release(
    attempt: Attempt, reason: str, *, delay_ms: int = 0, error: BaseException | None = None, no_handler: bool = False
) -> AttemptResult:
    settlement = wire.Settlement(
        job_id=attempt.job_id,
        lease_token=attempt.token,
        outcome=wire.SETTLE_OUTCOME_RELEASE,
        delay_ms=delay_ms,
        reason=storable_text(reason, MAX_REASON_BYTES),
        no_handler=no_handler,
    )
    return AttemptResult(settlement, size=MAX_REASON_BYTES, error=error)


def await_children(attempt: Attempt, error: BaseException) -> AttemptResult:
    settlement = wire.Settlement(
        job_id=attempt.job_id, lease_token=attempt.token, outcome=wire.SETTLE_OUTCOME_AWAIT_CHILDREN
    )
    return AttemptResult(settlement, error=error)


def suspend(attempt: Attempt, waits: list[wire.Wait], error: BaseException) -> AttemptResult:
    settlement = wire.Settlement(
        job_id=attempt.job_id, lease_token=attempt.token, outcome=wire.SETTLE_OUTCOME_SUSPEND, waits=waits
    )
    return AttemptResult(settlement, size=settlement.ByteSize(), error=error)


def fail(
    attempt: Attempt, error: BaseException, *, non_retryable: bool = False, retry_after_ms: int | None = None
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


def replace_rejected(rejected: PendingSettlement, error: types.ItemError) -> tuple[wire.Settlement, int] | None:
    """Return a permanent failure, and its size, to send in place of a rejected settlement.

    The lease is still valid, so the job would otherwise stall. Return None if the rejected settlement was itself a
    failure without a custom delay.
    """
    if rejected.settlement.outcome == wire.SETTLE_OUTCOME_FAIL and not rejected.settlement.HasField("retry_after_ms"):
        _log.error("failure_refused: %s: %s", error.reason, error.message, extra={"job_id": rejected.lease.job_id})
        return None
    cause = errors.from_item_error(error)
    # The broker's messages refer to the gRPC API, so give the remedy in Python instead.
    if error.reason == errors.ChildrenPending.reason:
        cause = errors.ChildrenPending()
    elif error.field == "outcome":
        cause = errors.Unimplemented("suspending a job needs a newer broker. Upgrade the broker.")
    ending = fail(rejected.lease.owner, cause, non_retryable=True)
    settlement = cast("wire.Settlement", ending.settlement)
    # Observers have already been notified of this attempt, so log the failure directly.
    with contextlib.suppress(Exception):  # A broken logging handler must not end the session.
        logs.log_failure(rejected.lease.owner, ending, settlement.error)
    return settlement, ending.size


def describe(error: BaseException) -> types.JobError:
    """Convert an exception to a `JobError`, truncated to the broker's limits. This never raises."""
    name = _try_format(_type_name, error) or "Exception"
    message = _try_format(_message, error)
    stack = _try_format(_full_stack, error) or _try_format(_frames_only, error) or ""
    if isinstance(error, outcomes.HandlerFailed):
        stack = ""
    return types.JobError(
        type=storable_text(name, MAX_TYPE_BYTES),
        message="<exception str() failed>" if message is None else storable_text(message, MAX_MESSAGE_BYTES),
        stack=stack.encode()[-MAX_STACK_BYTES:].decode(errors="ignore"),
    )


def _try_format(formatter: Callable[[BaseException], str], error: BaseException) -> str | None:
    try:
        return formatter(error)
    except BaseException:  # noqa: BLE001 - formatting runs the exception's own methods, which can raise anything
        return None


def _type_name(error: BaseException) -> str:
    kind = type(error)
    is_well_known = kind.__module__ in ("builtins", "anvilmq.outcomes")
    return kind.__qualname__ if is_well_known else f"{kind.__module__}.{kind.__qualname__}"


def _message(error: BaseException) -> str:
    if isinstance(error, BaseExceptionGroup):
        # A task group's own message does not say what went wrong.
        first = error.exceptions[0]
        return f"{error}: {_type_name(first)}: {_message(first)}"
    if isinstance(error, outcomes.Outcome) and (cause := error.__cause__) is not None:
        return ": ".join(filter(None, (str(error), _type_name(cause), _message(cause))))
    return str(error)


def _full_stack(error: BaseException) -> str:
    # Omit the SDK's frames that called the handler. If a child process crashed, omit this process's whole stack.
    stack = None if isinstance(error, errors.HandlerCrashed) else error.__traceback__ and error.__traceback__.tb_next
    while (
        stack is not None and stack.tb_frame.f_globals.get("__name__") == "anvilmq._worker.execution" and stack.tb_next
    ):
        stack = stack.tb_next
    parts = traceback.format_exception(type(error), error, stack)
    # Truncate each part, so that a long message cannot displace the frames.
    return "".join(storable_text(part, MAX_MESSAGE_BYTES) for part in parts)


def _frames_only(error: BaseException) -> str:
    return storable_text("".join(traceback.format_tb(error.__traceback__)), MAX_STACK_BYTES)
