"""Calls a handler's `on_final_failure` before the failure is reported, so that a crash in between
repeats the job.
"""

import asyncio
import inspect
import logging
from collections.abc import Callable, Coroutine
from concurrent import futures
from typing import Any

from anvilmq import _codec, errors
from anvilmq._jobs.attempts import Attempt, AttemptResult, Cause
from anvilmq._worker import logs
from anvilmq.context import Job
from anvilmq_proto.v1 import worker_service_pb2 as wire

_log = logging.getLogger("anvilmq.worker")


def final_error(attempt: Attempt, ending: AttemptResult) -> BaseException | None:
    """Return the error with which the job has failed permanently, or None if it has not."""
    if attempt.failed_by_interrupt:
        if ending.is_success and attempt.cause is Cause.ATTEMPT_TIMEOUT:
            return None  # The broker may still accept it.
        is_timeout = attempt.cause is Cause.ATTEMPT_TIMEOUT
        return (TimeoutError if is_timeout else errors.Aborted)(
            attempt.cause_text or str(attempt.cause)
        )
    failed = ending.settlement is not None and ending.settlement.outcome == wire.SETTLE_OUTCOME_FAIL
    return (
        ending.error
        if failed and ending.is_final and attempt.cause is not Cause.CANCEL_REQUESTED
        else None
    )


async def call(attempt: Attempt, error: BaseException) -> None:
    try:
        value = await asyncio.to_thread(_start, attempt, error)
        if inspect.isawaitable(value):
            await value
    except BaseException:  # noqa: BLE001 - the job's own failure must still be reported
        _log_failure(attempt)


def call_sync(
    attempt: Attempt, error: BaseException, run_task: Callable[[Coroutine[Any, Any, None]], object]
) -> None:
    """Call the callback on this thread. `run_task` runs an async one on the loop for async
    handlers.
    """
    finished: futures.Future[None] = futures.Future()

    async def finish(value: Any) -> None:
        try:
            await value
        except BaseException:  # noqa: BLE001 - the job's own failure must still be reported
            _log_failure(attempt)
        finished.set_result(None)

    try:
        if inspect.isawaitable(value := _start(attempt, error)):
            run_task(finish(value))
            finished.result()
    except BaseException:  # noqa: BLE001 - the job's own failure must still be reported
        _log_failure(attempt)


def _start(attempt: Attempt, error: BaseException) -> object:
    definition, delivery = attempt.definition, attempt.delivery
    assert definition.on_final_failure is not None
    try:
        args = _codec.decode(
            delivery.data, delivery.content_type, definition.payload_type, definition.app.codec
        )
    except errors.PayloadInvalid:
        args = None
    return definition.on_final_failure(Job(attempt), args, error)


def _log_failure(attempt: Attempt) -> None:
    _log.exception(
        "failure_callback_failed: %s",
        logs.attempt_name(attempt),
        extra=logs.attempt_fields(attempt),
    )
