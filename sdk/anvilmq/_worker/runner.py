"""Runs one attempt and converts the handler's return value or exception into a settlement."""

from __future__ import annotations

import asyncio
import contextlib
import inspect
import logging
import traceback
from collections.abc import Callable, Sequence
from typing import Final, Protocol, cast

from anvilmq import _codec, context, errors, outcomes
from anvilmq._attempts import DONE, Attempt, AttemptResult
from anvilmq._protocols import RunnableJob
from anvilmq._worker import logs
from anvilmq._worker.outbox import PendingSettlement
from anvilmq.context import Job
from anvilmq.middleware import Middleware
from anvilmq_proto.v1 import types_pb2 as types
from anvilmq_proto.v1 import worker_service_pb2 as wire

_log = logging.getLogger("anvilmq.worker")

MAX_TYPE_BYTES: Final = 255
MAX_MESSAGE_BYTES: Final = 4 << 10
MAX_STACK_BYTES: Final = 32 << 10
MAX_REASON_BYTES: Final = 1 << 10


class Observer(Protocol):
    """Receives a notification when each attempt finishes."""

    def ended(self, attempt: Attempt, ending: AttemptResult, run_s: float | None) -> None:
        """Handle a finished attempt.

        This runs in the handler's thread and must not raise. `run_s` is the handler's run time in seconds, or None if
        it never started.
        """


class Runner:
    """Calls handlers and passes each outcome to `settle` and the observers."""

    def __init__(
        self,
        *,
        codec: _codec.Codec | None,
        settle: Callable[[Attempt, AttemptResult], None],
        observers: Sequence[Observer],
        monotonic: Callable[[], float],
        middleware: Sequence[Middleware] = (),
    ) -> None:
        self._middleware = middleware
        self._codec = codec
        self._settle = settle
        self._observers = tuple(observers)
        self._monotonic = monotonic

    async def run(self, attempt: Attempt) -> Attempt | None:
        """Run an async handler and return the attempt that takes over its slot, if any."""
        job = self._begin(attempt)
        if job is None:
            return self._end(attempt, interrupted(attempt))
        try:
            if self._middleware:
                ending = await self._call_with_middleware(attempt, job)
            else:
                ending = self._returned(attempt, await attempt.definition.fn(job, self._decode(attempt)))
        except GeneratorExit:
            # The event loop is being destroyed, so no settlement can be sent.
            raise
        except BaseException as error:  # noqa: BLE001 - every handler exception is an outcome
            ending = self._raised(attempt, error)
        return self._end(attempt, ending)

    def run_sync(self, attempt: Attempt) -> Attempt | None:
        """Run a sync handler and return the attempt that takes over its slot, if any."""
        job = self._begin(attempt)
        if job is None:
            return self._end(attempt, interrupted(attempt))
        try:
            if self._middleware:
                ending = self._call_with_middleware_sync(attempt, job)
            else:
                ending = self._returned(attempt, attempt.definition.fn(job, self._decode(attempt)))
        except BaseException as error:  # noqa: BLE001 - every handler exception is an outcome
            ending = self._raised(attempt, error)
        return self._end(attempt, ending)

    def end_unstarted(self, attempt: Attempt, ending: AttemptResult) -> None:
        """Finish an attempt that never received a slot."""
        self._report(attempt, ending, None)

    async def _call_with_middleware(self, attempt: Attempt, job: Job) -> AttemptResult:
        ending = DONE  # The outcome if a middleware suppresses the handler's exception.
        async with contextlib.AsyncExitStack() as stack:
            for middleware in self._middleware:
                await stack.enter_async_context(middleware.attempt_async(job))
            ending = self._returned(attempt, await attempt.definition.fn(job, self._decode(attempt)))
        return ending  # noqa: RET504

    def _call_with_middleware_sync(self, attempt: Attempt, job: Job) -> AttemptResult:
        ending = DONE
        with contextlib.ExitStack() as stack:
            for middleware in self._middleware:
                stack.enter_context(middleware.attempt(job))
            ending = self._returned(attempt, attempt.definition.fn(job, self._decode(attempt)))
        return ending  # noqa: RET504

    def _begin(self, attempt: Attempt) -> Job | None:
        """Record the start time and set the current job. Return None if the attempt is already interrupted."""
        if attempt.cause is not None:
            return None
        attempt.started_at = self._monotonic()
        job = Job(attempt)
        context.enter(job)
        return job

    def _decode(self, attempt: Attempt) -> object:
        delivery = attempt.delivery
        try:
            value: object = _codec.decode(
                delivery.data, delivery.content_type, attempt.definition.payload_type, self._codec
            )
        except errors.PayloadInvalid as error:
            attempt.codec_error = error
            raise
        return value

    def _returned(self, attempt: Attempt, value: object) -> AttemptResult:
        if (cause := attempt.cause) is not None and cause.lease_is_dead:
            return AttemptResult(None)
        if value is None:
            return DONE
        if inspect.iscoroutine(value):
            value.close()
            raise TypeError(_unawaited_message(attempt.definition))
        try:
            result, content_type = _codec.encode(value, self._codec)
        except errors.PayloadInvalid as error:
            attempt.codec_error = error
            raise
        settlement = wire.Settlement(
            job_id=attempt.job_id,
            lease_token=attempt.token,
            outcome=wire.SETTLE_OUTCOME_COMPLETE,
            result=result,
            result_content_type=content_type,
        )
        return AttemptResult(settlement, size=len(result), is_final=True)

    def _raised(self, attempt: Attempt, error: BaseException) -> AttemptResult:
        """Map an exception to an outcome. A lost lease takes precedence over any exception."""
        cause = attempt.cause
        if cause is not None and cause.lease_is_dead:
            return AttemptResult(None, error=error)
        if isinstance(error, asyncio.CancelledError) and cause is not None:
            return interrupted(attempt, error)
        if isinstance(error, outcomes.Retry):
            return fail(attempt, error, retry_after_ms=error.after_ms)
        if isinstance(error, outcomes.Release):
            return release(attempt, error.reason, delay_ms=error.delay_ms, error=error)
        if isinstance(error, outcomes.AwaitChildren):
            return await_children(attempt, error)
        final = error is attempt.codec_error or isinstance(error, (outcomes.Fail, *attempt.definition.no_retry_on))
        return fail(attempt, error, non_retryable=final)

    def _end(self, attempt: Attempt, ending: AttemptResult) -> Attempt | None:
        run_s = self._monotonic() - attempt.started_at if attempt.started_at else None
        # Free the slot first, so that the frame with the settlement also requests the next job.
        successor = attempt.slots.free(attempt, run_s)
        self._report(attempt, ending, run_s)
        return successor

    def _report(self, attempt: Attempt, ending: AttemptResult, run_s: float | None) -> None:
        self._settle(attempt, ending)
        for observer in self._observers:
            observer.ended(attempt, ending, run_s)


def interrupted(attempt: Attempt, error: BaseException | None = None) -> AttemptResult:
    """Release an interrupted job if its lease is still valid. The broker keeps a cancelled job cancelled."""
    if attempt.cause is None or attempt.cause.lease_is_dead:
        return AttemptResult(None, error=error)
    return release(attempt, attempt.cause_text or str(attempt.cause), error=error)


def release(attempt: Attempt, reason: str, *, delay_ms: int = 0, error: BaseException | None = None) -> AttemptResult:
    settlement = wire.Settlement(
        job_id=attempt.job_id,
        lease_token=attempt.token,
        outcome=wire.SETTLE_OUTCOME_RELEASE,
        delay_ms=delay_ms,
        reason=_truncate(reason, MAX_REASON_BYTES),
    )
    return AttemptResult(settlement, size=MAX_REASON_BYTES, error=error)


def await_children(attempt: Attempt, error: BaseException) -> AttemptResult:
    settlement = wire.Settlement(
        job_id=attempt.job_id, lease_token=attempt.token, outcome=wire.SETTLE_OUTCOME_AWAIT_CHILDREN
    )
    return AttemptResult(settlement, error=error)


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
    failure.
    """
    if rejected.settlement.outcome == wire.SETTLE_OUTCOME_FAIL:
        _log.error("failure_refused: %s: %s", error.reason, error.message, extra={"job_id": rejected.lease.job_id})
        return None
    # The broker's message refers to the gRPC API. The SDK's default message gives the remedy in Python.
    pending = error.reason == errors.ChildrenPending.reason
    ending = fail(
        rejected.lease.owner, errors.ChildrenPending() if pending else errors.from_item_error(error), non_retryable=True
    )
    settlement = cast("wire.Settlement", ending.settlement)
    # Observers have already been notified of this attempt, so log the failure directly.
    logs.log_failure(rejected.lease.owner, ending, settlement.error)
    return settlement, ending.size


def describe(error: BaseException) -> types.JobError:
    """Convert an exception to a `JobError`, truncated to the broker's limits."""
    kind = type(error)
    name = kind.__qualname__ if kind.__module__ in {"builtins", "anvilmq.outcomes"} else _full_name(kind)
    # Skip the runner's own stack frame.
    stack = error.__traceback__ and error.__traceback__.tb_next
    text = "".join(traceback.format_exception(kind, error, stack))
    return types.JobError(
        type=_truncate(name, MAX_TYPE_BYTES),
        message=_truncate(_safe_str(error), MAX_MESSAGE_BYTES),
        stack=_sanitize(text).encode()[-MAX_STACK_BYTES:].decode(errors="ignore"),
    )


def _unawaited_message(definition: RunnableJob) -> str:
    if definition.is_async:
        return f"{definition.name} returned a coroutine that was never awaited. Use `return await ...`."
    return (
        f"{definition.name} is a sync handler but returned a coroutine. Define it with `async def` and await"
        " the call, or use a blocking method such as `add_sync`."
    )


def _safe_str(error: BaseException) -> str:
    try:
        return str(error)
    except Exception:  # noqa: BLE001 - a broken __str__ must not prevent the settlement
        return "<exception str() failed>"


def _full_name(kind: type) -> str:
    return f"{kind.__module__}.{kind.__qualname__}"


def _truncate(text: str, size: int) -> str:
    return _sanitize(text).encode()[:size].decode(errors="ignore")


def _sanitize(text: str) -> str:
    # The broker rejects NUL characters, and UTF-8 cannot encode lone surrogates.
    return text.replace("\0", "\ufffd").encode(errors="replace").decode()
