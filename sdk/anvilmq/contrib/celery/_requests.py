"""Derives a job's outcome from Celery's request, and tells Celery about tasks that ended outside
its pool.
"""

import contextlib
import logging
import sys
from collections.abc import Callable, Iterator
from typing import Any, Final

from billiard.einfo import ExceptionInfo, ExceptionWithTraceback
from celery import exceptions, signals, states
from celery.app.task import Context
from celery.utils.imports import symbol_by_name
from celery.worker import state as worker_state
from kombu.exceptions import ContentDisallowed, DecodeError
from kombu.serialization import prepare_accept_content

from anvilmq.context import Job
from anvilmq.contrib.celery import _internals, _messages
from anvilmq.contrib.celery._control import stamp_keys, stored_state
from anvilmq.contrib.celery._messages import Payload
from anvilmq.outcomes import Outcome, Release, Retry

_log = logging.getLogger("anvilmq.celery")

_ALREADY_STORED: Final = "the result was stored before the worker stopped"

Ending = Exception | str | None
"""The exception that ends a job, or its result."""


def observe(
    request: Any, end: Callable[[Ending], None], guard: Callable[[Callable[[], Any]], Any]
) -> None:
    """Wrap the callbacks through which every pool reports an outcome. The first call of `end` is
    the valid one. `guard` runs each callback, as `guarded` does.
    """
    on_success, on_failure, on_timeout = request.on_success, request.on_failure, request.on_timeout
    on_reject, is_requeued = request.on_reject, False

    def rejected(logger: object, connection_errors: object, requeue: bool) -> None:
        nonlocal is_requeued
        is_requeued = requeue
        on_reject(logger, connection_errors, requeue)

    def fail(error: Exception) -> Ending:
        # The delay keeps a task that always crashes from blocking its queue.
        return Release(repr(error), delay="1s") if is_requeued else error

    def succeeded(result: Any, **options: Any) -> Ending:
        if isinstance(result, ExceptionInfo):  # A thread has exited.
            return failed(result)
        on_success(result, **options)  # This calls `failed` if the task has raised an exception.
        has_failed, text, _ = result
        is_hidden = has_failed or text is None or request.task.ignore_result
        return None if is_hidden else str(text).encode(errors="replace").decode()

    def failed(info: Any, *args: Any, **options: Any) -> Ending:
        error = (
            info.exception.exc
            if isinstance(info.exception, ExceptionWithTraceback)
            else info.exception
        )
        if _internals.is_cancelled_or_revoked(request):
            return Release("the task was interrupted")
        if not isinstance(error, Exception) or isinstance(error, MemoryError):
            info = _exception_info(
                error := exceptions.WorkerLostError(f"the task raised {error!r}")
            )
        is_stopping = (
            worker_state.should_terminate is not None or worker_state.should_stop is not None
        )
        if is_stopping and request.task.acks_late and isinstance(error, exceptions.WorkerLostError):
            return Release("the worker's shutdown ended the task's process")
        with _sent_events(request) as events:
            on_failure(info, *args, **options)
        if isinstance(error, exceptions.WorkerLostError) and (result := _recovery(events)):
            return result
        if (
            isinstance(error, exceptions.Reject)
            and not is_requeued
            and request.store_errors
            and not _is_ready(request)
        ):
            _store_failure(request, error)
        if error.__traceback__ is None and error.__cause__ is None:
            error.add_note(info.traceback)
        return fail(error)

    def timed_out(soft: bool, timeout: float) -> None:
        if soft:
            on_timeout(soft, timeout)
        else:
            end(
                guard(
                    lambda: on_timeout(soft, timeout) or fail(exceptions.TimeLimitExceeded(timeout))
                )
            )

    request.on_success = lambda *args, **options: end(guard(lambda: succeeded(*args, **options)))
    request.on_failure = lambda *args, **options: end(guard(lambda: failed(*args, **options)))
    request.on_timeout, request.on_reject = timed_out, rejected


def guarded(call: Callable[[], Any]) -> Any:
    """Return a call's value or outcome. Any other error is usually an outage of the result backend,
    so try again.
    """
    try:
        return call()
    except Outcome as outcome:
        return outcome
    except Exception as error:  # noqa: BLE001 - each backend has its own errors
        _log.exception("task_not_recorded: the job will be delivered again")
        close_database()
        retry = Retry(after="10s")
        retry.__cause__ = error
        return retry


def trace_in_thread(trace: Callable[..., Any], *args: Any, **options: Any) -> Any:
    """Report an error of Celery's tracer. Only the prefork pool would pass it to a callback."""
    try:
        return trace(*args, **options)
    except Exception as error:  # noqa: BLE001 - reported as the task's failure
        return (
            1,
            _exception_info(exceptions.WorkerLostError(f"the outcome was not stored: {error!r}")),
            0,
        )


def check_revoked(job: Job, request: Any) -> bool:
    """Check for a `revoke` call that found neither a job nor this worker, and record it as Celery
    does.
    """
    keys = [(request.app.backend, key) for key in stamp_keys(request.request_dict.get("stamps"))]
    if request.parent_id or not job.custom_id:
        keys.append((request.task.backend, request.id))
    try:
        if any(stored_state(backend, key) == states.REVOKED for backend, key in keys):
            worker_state.revoked.add(request.id)
    except Exception:
        if not request.task.ignore_result:
            raise
        close_database()
    return bool(request.revoked())


def refuse(consumer: Any, payload: Payload, message: Any) -> Exception | None:
    """Fail a task that this worker does not know or cannot decode. Celery would leave its chord
    waiting.
    """
    message.accept, name = (
        prepare_accept_content(consumer.app.conf.accept_content),
        message.headers["task"],
    )
    try:
        _ = consumer.app.tasks[name], message.payload
    except (exceptions.NotRegistered, ContentDisallowed, DecodeError) as error:
        _log.error("task_refused: %s[%s]: %r", name, payload["id"], error)
        context = Context(message.headers, delivery_info=message.delivery_info)
        if isinstance(error, exceptions.NotRegistered):
            context.update(payload.get("canvas") or {})
            signals.task_unknown.send(
                sender=consumer, message=message, exc=error, name=name, id=payload["id"]
            )
        else:
            signals.task_rejected.send(sender=consumer, message=message, exc=error)
        consumer.app.backend.mark_as_failure(payload["id"], error, request=context)
        if consumer.event_dispatcher:
            consumer.event_dispatcher.send("task-failed", uuid=payload["id"], exception=repr(error))
        return error  # type: ignore[no-any-return]
    return None


def lose(consumer: Any, payload: Payload) -> Ending:
    """End a task that was cut short, unless it had already stored its outcome."""
    request = _request(consumer, payload)
    error: Exception = exceptions.WorkerLostError("the worker stopped while the task was running")
    if (state := stored_state(request.task.backend, request.id)) == states.SUCCESS:
        return _ALREADY_STORED
    if state in states.READY_STATES:
        return error
    with _sent_events(request) as events:
        request.on_failure(_exception_info(error))
    return _recovery(events) or error


@contextlib.contextmanager
def _sent_events(request: Any) -> Iterator[list[str]]:
    """Collect the types of the events that a request sends, even if events are disabled."""
    events: list[str] = []
    send_event = request.send_event

    def record(kind: str, **fields: Any) -> None:
        events.append(kind)
        send_event(kind, **fields)

    request.send_event = record
    try:
        yield events
    finally:
        request.send_event = send_event


def _recovery(events: list[str]) -> str | None:
    """Return the job's result if Celery did not fail a task that lost its worker.

    Since version 5.7, `on_failure` can publish a retry, or accept a result that is already stored.
    A failed job would then let a dead letter or a manual retry repeat the work.
    """
    if "task-retried" in events:
        return "RETRY"
    if "task-succeeded" in events:
        return _ALREADY_STORED
    return None


def report(consumer: Any, ended: Any) -> None:
    """Record that the broker has cancelled or failed a job."""
    if ended.state not in ("cancelled", "failed") or not _messages.is_message(ended.payload):
        return
    with contextlib.suppress(exceptions.NotRegistered, ContentDisallowed, DecodeError):
        request = _request(consumer, ended.payload)
        if stored_state(request.task.backend, request.id) in (states.SUCCESS, states.FAILURE):
            return
        if ended.state == "failed":
            _store_failure(
                request, exceptions.WorkerLostError(f"the broker gave up: {ended.finish_reason}")
            )
        elif (
            ended.payload.get("revoked") != ended.id
        ):  # Otherwise the job's own worker has announced it.
            _internals.announce_revoked(request, terminated=ended.finish_message == "terminated")


def close_database() -> None:
    """Celery closes Django's connections only around a task, and one that stays open could become
    unusable.
    """
    if database := sys.modules.get("django.db"):
        with contextlib.suppress(Exception):
            database.connections.close_all()


def _request(consumer: Any, payload: Payload) -> Any:
    message = _messages.to_message(
        payload, prepare_accept_content(consumer.app.conf.accept_content)
    )
    create = symbol_by_name(consumer.app.tasks[message.headers["task"]].Request)
    return create(
        message, app=consumer.app, hostname=consumer.hostname, eventer=consumer.event_dispatcher
    )


def _is_ready(request: Any) -> bool:
    return stored_state(request.task.backend, request.id) in states.READY_STATES


def _store_failure(request: Any, error: Exception) -> None:
    context = _internals.context(request)
    request.task.backend.mark_as_failure(
        request.id, error, request=context, store_result=request.store_errors
    )
    details = {
        "args": request.args,
        "kwargs": request.kwargs,
        "traceback": None,
        "einfo": _exception_info(error),
    }
    signals.task_failure.send(sender=request.task, task_id=request.id, exception=error, **details)


def _exception_info(error: Exception) -> Any:
    try:
        raise error
    except Exception:  # noqa: BLE001 - ExceptionInfo describes the exception that is being handled
        return ExceptionInfo()
