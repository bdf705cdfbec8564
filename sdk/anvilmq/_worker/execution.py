"""Runs one attempt and converts the handler's return value or exception into an outcome for the
broker.
"""

import asyncio
import contextlib
import inspect
import logging
import os
import traceback
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from concurrent import futures
from datetime import timedelta
from typing import Any, Final, NoReturn, Protocol

from anvilmq import _codec, context, errors
from anvilmq._jobs.attempts import DONE, Attempt, AttemptResult
from anvilmq._transport.restarts import CALLER
from anvilmq._transport.routines import drive, drive_sync
from anvilmq._worker import failure_callbacks
from anvilmq._worker.settlements import conclude, from_exception, interrupted
from anvilmq._worker.signals import FORKS
from anvilmq.context import Job
from anvilmq.middleware import Middleware
from anvilmq.outcomes import Suspended
from anvilmq_proto.v1 import worker_service_pb2 as wire

_log = logging.getLogger("anvilmq.worker")

MAX_SENDABLE_BYTES: Final = 3 << 20
"""The broker rejects oversized results itself, but a result that does not fit in a frame would end
the session.
"""

_NO_RETURN: Final = AttemptResult(None)
"""Stands for the outcome of a handler that has not returned a value."""

RunElsewhere = Callable[[Attempt, Callable[[AttemptResult], None]], None]
"""Runs an attempt outside this process and passes its outcome to the callback."""


class Observer(Protocol):
    """Receives a notification when each attempt finishes."""

    def ended(self, attempt: Attempt, ending: AttemptResult, run_s: float | None) -> None:
        """Handle a finished attempt.

        This runs in the handler's thread. Exceptions are logged. `run_s` is the handler's run time
        in seconds, or None if it never started.
        """


class AttemptExecutor:
    """Calls handlers and passes each outcome to `settle` and the observers."""

    def __init__(
        self,
        *,
        codec: _codec.Codec | None,
        settle: Callable[[Attempt, AttemptResult], None],
        observers: Sequence[Observer],
        monotonic: Callable[[], float],
        middleware: Sequence[Middleware] = (),
        run_task: Callable[[Coroutine[Any, Any, None]], object] = asyncio.run,
        is_child: bool = False,
    ) -> None:
        """`run_task` runs a coroutine on the loop for async handlers, in the calling thread's
        context.
        """
        self._run_task = run_task
        self._is_child = is_child
        self._middleware = middleware
        self._fork_depth = FORKS.depth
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
                ending = self._returned(
                    attempt, await attempt.definition.fn(job, self._decode(attempt, job))
                )
        except BaseException as error:
            if type(error) is GeneratorExit and _is_being_destroyed(attempt):
                raise  # The event loop is gone, so no settlement can be sent.
            ending = from_exception(attempt, error)
        if attempt.replay is not None and FORKS.depth == self._fork_depth:
            ending = await drive(conclude(attempt, attempt.replay, ending))
        if (
            ending is not DONE
            and (failure := self._failure_to_announce(attempt, ending)) is not None
        ):
            await failure_callbacks.call(attempt, failure)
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
                ending = self._returned(
                    attempt, self._awaited(attempt, self.call_sync(attempt, job))
                )
        except BaseException as error:  # noqa: BLE001 - every handler exception is an outcome
            ending = from_exception(attempt, error)
        if attempt.replay is not None and FORKS.depth == self._fork_depth:
            ending = drive_sync(conclude(attempt, attempt.replay, ending))
        if (
            ending is not DONE
            and (failure := self._failure_to_announce(attempt, ending)) is not None
        ):
            failure_callbacks.call_sync(attempt, failure, self._run_task)
        return self._end(attempt, ending)

    def run_isolated(
        self, attempt: Attempt, run: RunElsewhere, flush: Callable[[], None]
    ) -> Attempt | None:
        """Run a handler in a child process and return the attempt that takes over its slot, if
        any.
        """
        if self._begin(attempt) is None:
            return self._end(attempt, interrupted(attempt))

        def report(ending: AttemptResult) -> None:
            # The child has already announced a handler's own exception, which does not reach this
            # process.
            if (failure := self._failure_to_announce(attempt, ending)) is not None:
                failure_callbacks.call_sync(attempt, failure, self._run_task)
            self._report(attempt, ending, self._monotonic() - attempt.started_at)
            flush()

        run(attempt, report)
        return attempt.slots.free(attempt, self._monotonic() - attempt.started_at)

    def end_unstarted(self, attempt: Attempt, ending: AttemptResult) -> None:
        """Finish an attempt that never received a slot."""
        self._report(attempt, ending, None)

    def _failure_to_announce(self, attempt: Attempt, ending: AttemptResult) -> BaseException | None:
        if attempt.definition.on_final_failure is None or FORKS.depth != self._fork_depth:
            return None
        if self._is_child and attempt.failed_by_interrupt:
            return None  # This process is about to be killed, so the worker announces the failure.
        return failure_callbacks.final_error(attempt, ending)

    async def _call_with_middleware(self, attempt: Attempt, job: Job) -> AttemptResult:
        ending = _NO_RETURN
        async with contextlib.AsyncExitStack() as stack:
            for middleware in self._middleware:
                await stack.enter_async_context(middleware.attempt_async(job))
            stack.callback(_raise_failed_try, attempt)
            ending = self._returned(
                attempt, await attempt.definition.fn(job, self._decode(attempt, job))
            )
        return _suppressed(attempt) if ending is _NO_RETURN else ending

    def _call_with_middleware_sync(self, attempt: Attempt, job: Job) -> AttemptResult:
        ending = _NO_RETURN
        with contextlib.ExitStack() as stack:
            for middleware in self._middleware:
                stack.enter_context(middleware.attempt(job))
            stack.callback(_raise_failed_try, attempt)
            ending = self._returned(attempt, self._awaited(attempt, self.call_sync(attempt, job)))
        return _suppressed(attempt) if ending is _NO_RETURN else ending

    def call_sync(self, attempt: Attempt, job: Job) -> object:
        """Call a sync handler. A child process interrupts a handler only while this method is on
        the stack.
        """
        return attempt.definition.fn(job, self._decode(attempt, job))

    def _awaited(self, attempt: Attempt, value: object) -> object:
        """Return a sync handler's value. If it is awaitable, as from a decorated async function,
        wait for it.
        """
        if value is None or not inspect.isawaitable(value):
            return value
        outcome: futures.Future[object] = futures.Future()
        self._run_task(_await(attempt, value, outcome))
        return outcome.result()

    def _begin(self, attempt: Attempt) -> Job | None:
        """Record the start time and set the current job. Return None if the attempt is already
        interrupted.
        """
        if attempt.cause is not None:
            return None
        attempt.started_at = self._monotonic()
        job = Job(attempt)
        context.enter(job)
        CALLER.set(attempt)
        return job

    def _decode(self, attempt: Attempt, job: Job) -> object:
        delivery = attempt.delivery
        # A job's history applies even if the current code makes no durable call.
        run = job._run if delivery.starts > 1 and delivery.checkpoints else None  # noqa: SLF001
        if run is not None and run.replay.history.has_progress:
            payload = run.decode_again(
                "the payload", delivery.data, delivery.content_type, attempt.definition.payload_type
            )
            return run.with_first_order(payload)
        try:
            value: object = _codec.decode(
                delivery.data, delivery.content_type, attempt.definition.payload_type, self._codec
            )
        except errors.PayloadInvalid as error:
            attempt.payload_error = error
            raise
        return value if run is None else run.with_first_order(value)

    def _returned(self, attempt: Attempt, value: object) -> AttemptResult:
        if attempt.cause is not None and not attempt.can_succeed:
            return AttemptResult(None)
        if attempt.replay is not None and attempt.replay.suspended:
            # The handler caught the exception, for example with
            # `gather(..., return_exceptions=True)`.
            raise Suspended
        if value is None and not attempt.definition.result_encoder.strict:
            return DONE
        if inspect.iscoroutine(value):
            value.close()
            raise TypeError(
                f"{attempt.definition.name} returned a coroutine that was never awaited. Use `return await ...`."
            )
        if attempt.definition.ignore_result:
            return DONE
        try:
            result, content_type = attempt.definition.result_encoder.encode(value, self._codec)
            if len(result) > MAX_SENDABLE_BYTES:
                raise errors.PayloadTooLarge(
                    f"the result is {len(result)} bytes. Store it elsewhere and return a reference."
                )
        except (errors.PayloadInvalid, errors.PayloadTooLarge) as error:
            if attempt.definition.options.get("retain_completed") in ("0", timedelta(0)):
                # The job is deleted as it completes, so its finished work must not be repeated
                # because of the result.
                _log.warning(
                    "result_discarded: %s: %s. Set ignore_result=True.",
                    attempt.definition.name,
                    error,
                )
                return DONE
            if isinstance(error, errors.PayloadInvalid):
                error.args = (f"in the handler's result, {error.message}",)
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

    def _end(self, attempt: Attempt, ending: AttemptResult) -> Attempt | None:
        if FORKS.depth != self._fork_depth:
            _exit_forked_process(ending.error)
        run_s = self._monotonic() - attempt.started_at if attempt.started_at else None
        # Free the slot first, so that the message that reports this outcome also requests the next
        # job.
        successor = attempt.slots.free(attempt, run_s)
        self._report(attempt, ending, run_s)
        return successor

    def _report(self, attempt: Attempt, ending: AttemptResult, run_s: float | None) -> None:
        attempt.finished = True
        self._settle(attempt, ending)
        for observer in self._observers:
            try:
                observer.ended(attempt, ending, run_s)
            except BaseException:  # noqa: BLE001 - the slot's next attempt must still start
                with contextlib.suppress(BaseException):  # Logging may be what has failed.
                    _log.exception("observer_failed: %s", type(observer).__name__)


def _suppressed(attempt: Attempt) -> AttemptResult:
    """Return the outcome of a handler whose exception a middleware has suppressed."""
    return DONE if attempt.can_succeed else AttemptResult(None)


def _raise_failed_try(attempt: Attempt) -> None:
    """Show middleware a run that suspends for a step's backoff as a failed attempt."""
    if (
        (replay := attempt.replay) is not None
        and replay.suspended
        and replay.failed_try is not None
    ):
        raise replay.failed_try


async def _await(
    attempt: Attempt, awaitable: Awaitable[object], outcome: futures.Future[object]
) -> None:
    attempt.task = asyncio.current_task()
    if attempt.cause is not None:  # The interrupt arrived before there was a task to cancel.
        attempt.cancel_task()
    try:
        outcome.set_result(await awaitable)
    except BaseException as error:  # noqa: BLE001 - raised again in the handler's thread
        outcome.set_exception(error)


def _is_being_destroyed(attempt: Attempt) -> bool:
    """Return whether the attempt's coroutine is being closed from outside its task."""
    return (
        attempt.task is not None
        and asyncio.current_task(attempt.task.get_loop()) is not attempt.task
    )


def _exit_forked_process(error: BaseException | None) -> NoReturn:
    """End a process that a handler forked, which would otherwise continue as a copy of the
    worker.
    """
    code = error.code if isinstance(error, SystemExit) else error
    try:
        if error is not None and not isinstance(error, SystemExit):
            traceback.print_exception(error)
    finally:
        os._exit(code & 0xFF if isinstance(code, int) else int(code is not None))
