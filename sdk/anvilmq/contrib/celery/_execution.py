"""Runs one task through Celery's tracer, and decides the outcome of its job.

Celery acknowledges a task just before it runs, so that a crash does not repeat it. The equivalent here is the payload's
`started` flag, which is stored before the task runs. A job that arrives with the flag set was cut short.
"""

from __future__ import annotations

import contextlib
import logging
import math
import signal
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import Any, Final

from billiard.einfo import ExceptionInfo
from celery import exceptions, signals, states
from celery.app import trace
from celery.app.task import Context
from celery.utils.imports import symbol_by_name
from celery.utils.time import rate
from celery.worker.request import Request
from kombu.exceptions import ContentDisallowed, DecodeError
from kombu.serialization import prepare_accept_content

from anvilmq import errors
from anvilmq.app import Anvil
from anvilmq.context import Interrupted, Job
from anvilmq.contrib.celery import _endings, _limits, _messages, _schedules
from anvilmq.contrib.celery._control import stamp_keys, stored_state
from anvilmq.contrib.celery._messages import Payload
from anvilmq.contrib.celery._publishing import RUNNING, Running
from anvilmq.middleware import Middleware
from anvilmq.outcomes import Fail, Outcome, Release, Retry
from anvilmq_proto.v1.job_service_pb2 import GetJobRequest, GetJobResponse

_log = logging.getLogger("anvilmq.celery")

Ending = Exception | str | None
"""The exception that ends a job, or its result."""

_MAX_DELAY_S: Final = 7 * 86_400
_CLOCK_SKEW_S: Final = 1.0
_OUTAGE_DELAY: Final = "10s"
_TIMEOUT_SENDS_SIGNAL: Final = "task_failure" in Request.on_timeout.__code__.co_names


@dataclass
class Runner(Middleware):
    """The handler for all of a worker's jobs. As middleware, it also learns of the processes that die."""

    anvil: Anvil
    celery: Any
    hostname: str
    is_isolated: bool
    rate_directory: str

    def run(self, job: Job, payload: Any) -> str | None:
        try:
            ending = self._report(job, payload) if job.name == _endings.REPORT_JOB else self._run(job, payload)
        except Outcome:
            raise
        except Exception as error:
            # The tracer handles the task's own errors, so this is usually an outage of the result backend.
            _log.exception("task_not_recorded: %s, job %s", job.name, job.id)
            _close_database()
            raise Retry(after=_OUTAGE_DELAY) from error
        if isinstance(ending, Exception):
            raise ending
        return ending

    def attempt_killed(self, job: Job, error: Exception) -> Exception | None:
        """Record a crash or a hard time limit. If this fails, the next delivery finds the `started` flag."""
        if job.cause or not _messages.is_message(payload := self._info(job, job.id).payload) or not payload["started"]:
            return None
        try:
            with self._running(job, payload) as running:
                request = self._request(payload)
                if isinstance(error.__cause__, TimeoutError):
                    ending = self._time_out(running, request, payload)
                else:
                    ending = self._lose(running, request, payload, exceptions.WorkerLostError(str(error)))
        finally:
            _close_database()
        if isinstance(ending, Exception):
            ending.__notes__ = getattr(error, "__notes__", [])
            return ending
        return None

    def _run(self, job: Job, payload: Payload) -> Ending:
        if not _messages.is_message(payload):
            if (created := self._create_message(job, payload)) is None:
                return "not run by this job"
            payload = created
        was_started = payload["started"] or self._lost_its_outcome(job, payload)
        try:
            request = self._request(payload, redelivered=was_started)
        except (exceptions.NotRegistered, exceptions.InvalidTaskError, ContentDisallowed, DecodeError) as error:
            return self._refuse(job, payload, error)
        task = request.task
        with self._running(job, payload, request.request_dict) as running:
            if was_started and not task.acks_late:
                lost = exceptions.WorkerLostError("the worker stopped while the task was running")
                return self._lose(running, request, payload, lost)
            if self._is_revoked(job, request):
                return Fail("the task has expired" if request.maybe_expire() else "the task was revoked")
            if request.eta and (early_s := _seconds_until(request.eta)) > _CLOCK_SKEW_S:
                return Release("the task's eta is in the future", delay=_delay(early_s))
            per_second = not self.celery.conf.worker_disable_rate_limits and rate(task.rate_limit)
            if per_second and (wait_s := _limits.wait_for_turn(self.rate_directory, task.name, per_second)):
                return Release(f"the task's rate limit is {task.rate_limit}", delay=_delay(wait_s))
            signals.task_received.send(sender=self, request=request)
            job.update_payload_sync({**payload, "started": True})
            return self._trace(running, request, payload)

    def _lost_its_outcome(self, job: Job, payload: Payload) -> bool:
        """Check whether the task has ended in this job, and the job has returned without a manual retry."""
        job_id, start = payload.get("ended", ("", 0))
        if job_id != job.id:  # A redriven dead letter has the payload of another job.
            return False
        stored = self.anvil.client.call(GetJobResponse, GetJobRequest(job_id=job.id)).result().job
        return bool(stored.starts_before_retry < start)

    def _trace(self, running: Running, request: Any, payload: Payload) -> Ending:
        task, job = request.task, running.job
        if task.__trace__ is None:
            task.__trace__ = trace.build_tracer(task.name, task, self.celery.loader, self.hostname, app=self.celery)
        if not task.acks_late:
            request.acknowledge()
        hard_s, soft_s = _time_limits(request) if self.is_isolated else (None, None)
        if hard_s:
            job.kill_after(_delay(hard_s, math.inf))
        context = {**request.request_dict, "is_eager": False, **(request.body[2] or {})}
        try:
            with _limits.soft_time_limit(soft_s) if soft_s else contextlib.nullcontext():
                info, failure, runtime, result = task.__trace__(request.id, request.args, request.kwargs, context)
        except Interrupted:
            if job.cause == "cancel_requested":
                _clear_flag(running, payload)
            raise
        except exceptions.Reject as rejection:
            info, failure = ExceptionInfo(), trace.TraceInfo(states.REJECTED, rejection)
        except (SystemExit, KeyboardInterrupt, MemoryError) as error:
            return self._lose(running, request, payload, exceptions.WorkerLostError(f"the task raised {error!r}"))
        if failure is None:
            request.on_success((0, result, runtime))
            shown = None if task.ignore_result or result is None else result.encode(errors="replace").decode()
            return self._retry(running, None) or shown
        request.on_failure(info, return_ok=True)
        if failure.state in (states.IGNORED, states.RETRY):  # A retry may also continue as another job.
            return self._retry(running, getattr(failure.retval, "exc", None)) or str(failure.state)
        is_dropped = failure.state == states.REJECTED and not request.is_requeued and request.store_errors
        if is_dropped and stored_state(task.backend, request.id) not in states.READY_STATES:
            _store_failure(request, failure.retval)
        return self._fail(running, request, payload, failure.retval)

    def _lose(self, running: Running, request: Any, payload: Payload, error: Exception) -> Ending:
        """End a task that was cut short, unless it had already stored its outcome."""
        state = stored_state(request.task.backend, request.id)
        if state == states.SUCCESS:
            return "the result was stored before the worker stopped"
        if state not in states.READY_STATES:
            request.on_failure(_exception_info(error))
        return self._fail(running, request, payload, error)

    def _time_out(self, running: Running, request: Any, payload: Payload) -> Ending:
        error = exceptions.TimeLimitExceeded(limit_s := _time_limits(request)[0])
        request.on_timeout(soft=False, timeout=limit_s)
        if not _TIMEOUT_SENDS_SIGNAL:
            _send_failure(request, error)
        return self._fail(running, request, payload, error)

    def _fail(self, running: Running, request: Any, payload: Payload, error: Exception) -> Exception:
        if retry := self._retry(running, error):
            return retry
        _clear_flag(running, payload)
        return Release(repr(error)) if request.is_requeued else error

    def _retry(self, running: Running, cause: object) -> Retry | None:
        """Return the outcome that runs the retry that the job has taken over, if there is one."""
        if running.successor is None:
            return None
        eta = _messages.eta(self.celery, _messages.to_message(running.successor).headers)
        retry = Retry(after=_delay(_seconds_until(eta) if eta else 0))
        retry.__cause__ = cause if isinstance(cause, BaseException) else None
        return retry

    def _is_revoked(self, job: Job, request: Any) -> bool:
        """Check for expiry, and for a `revoke` call that found no job to cancel. Record either as Celery does."""
        if request.revoked():
            return True
        had_no_job = request.parent_id or not job.custom_id
        is_revoked = had_no_job and stored_state(request.task.backend, request.id) == states.REVOKED
        stamps = stamp_keys(request.request_dict.get("stamps"))
        is_revoked = is_revoked or any(stored_state(self.celery.backend, key) == states.REVOKED for key in stamps)
        if not is_revoked and job.attempt > 1 and request.request_dict.get("retries"):
            is_revoked = any(item.name == _messages.REVOKED_SIGNAL for item in self._info(job, job.id).checkpoints)
        if is_revoked:
            request._announce_revoked("revoked", False, None, False)  # noqa: SLF001
        return bool(is_revoked)

    def _report(self, job: Job, ended_id: str) -> Ending:
        """Record that the broker has cancelled or failed another job."""
        # Jobs that are gone, or that this worker could not run either, have nothing to record.
        with contextlib.suppress(errors.JobNotFound, exceptions.NotRegistered, ContentDisallowed, DecodeError):
            ended = self._info(job, ended_id)
            if ended.state not in ("cancelled", "failed") or not _messages.is_message(ended.payload):
                return None
            request = self._request(ended.payload)
            if stored_state(request.task.backend, request.id) in (states.SUCCESS, states.FAILURE):
                return None
            if ended.state == "failed":
                _store_failure(request, exceptions.WorkerLostError(f"the broker gave up: {ended.finish_reason}"))
            elif ended.finish_message == "terminated":
                request._announce_revoked("terminated", True, signal.SIGTERM, False)  # noqa: SLF001
            else:
                request._announce_revoked("revoked", False, None, False)  # noqa: SLF001
        return None

    def _refuse(self, job: Job, payload: Payload, error: Exception) -> Exception:
        """Fail a task that this worker does not know or cannot decode."""
        _log.error("task_refused: %s[%s]: %r", job.name, payload["id"], error)
        message = _messages.to_message(payload)
        context = Context(message.headers, delivery_info=message.delivery_info)
        if isinstance(error, exceptions.NotRegistered):
            context.update(payload.get("canvas") or {})
            signals.task_unknown.send(sender=self, message=message, exc=error, name=job.name, id=payload["id"])
        self.celery.backend.mark_as_failure(payload["id"], error, request=context)
        return error

    def _create_message(self, job: Job, payload: Any) -> Payload | None:
        """Call the task for a job from a scheduler or another client. Return the message if this job should run it."""
        with self._running(job, None) as running:
            match payload:
                case {_schedules.ENTRY: str(name)}:
                    _schedules.call(self.celery, job, name)
                case None | dict() if job.name in self.celery.tasks and (payload or {}).keys() <= {"args", "kwargs"}:
                    try:
                        self.celery.tasks[job.name].apply_async(**payload or {}, queue=job.queue)
                    except TypeError as error:
                        raise Fail("the arguments do not match the task") from error
                case _:
                    raise Fail('the job must be named after a task, with a payload like {"args": [], "kwargs": {}}')
        return running.successor

    def _request(self, payload: Payload, *, redelivered: bool = False) -> Any:
        def on_reject(_logger: object, _errors: object, requeue: bool) -> None:
            request.is_requeued = requeue

        accept = prepare_accept_content(self.celery.conf.accept_content)
        message = _messages.to_message(payload, accept, redelivered=redelivered)
        task = self.celery.tasks[message.headers["task"]]
        options = {"app": self.celery, "hostname": self.hostname, "task": task, "on_reject": on_reject}
        request = symbol_by_name(task.Request)(message, body=message.payload, decoded=True, **options)
        request.is_requeued = False
        return request

    @contextlib.contextmanager
    def _running(self, job: Job, payload: Payload | None, headers: Any = None) -> Iterator[Running]:
        running = Running(self.anvil, job, headers or (payload and _messages.to_message(payload).headers))
        token = RUNNING.set(running)
        try:
            yield running
        finally:
            RUNNING.reset(token)

    def _info(self, job: Job, job_id: str) -> Any:
        return self.anvil.ref(job.queue, job.name).handle(job_id).info_sync()


def _clear_flag(running: Running, payload: Payload) -> None:
    """Let the task run if its job is retried manually. The outcome must be reported even if this fails.

    `ended` lets a later delivery tell a manual retry from an outcome that never reached the broker.
    """
    if running.successor is None:
        job = running.job
        with contextlib.suppress(errors.AnvilError):
            job.update_payload_sync({**payload, "started": False, "ended": (job.id, job.starts)})


def _store_failure(request: Any, error: Exception) -> None:
    context = request._context  # noqa: SLF001
    request.task.backend.mark_as_failure(request.id, error, request=context, store_result=request.store_errors)
    _send_failure(request, error)


def _send_failure(request: Any, error: Exception) -> None:
    details = {"args": request.args, "kwargs": request.kwargs, "traceback": None, "einfo": _exception_info(error)}
    signals.task_failure.send(sender=request.task, task_id=request.id, exception=error, **details)


def _exception_info(error: Exception) -> Any:
    try:
        raise error
    except Exception:  # noqa: BLE001 - ExceptionInfo describes the exception that is being handled
        return ExceptionInfo()


def _time_limits(request: Any) -> tuple[float | None, float | None]:
    hard_s, soft_s = request.time_limits
    return hard_s or request.task.time_limit, soft_s or request.task.soft_time_limit


def _seconds_until(moment: datetime) -> float:
    return (moment - datetime.now(UTC)).total_seconds()


def _delay(seconds: float, longest_s: float = _MAX_DELAY_S) -> timedelta:
    """Round up to milliseconds. A job that returns early because of the broker's limit is postponed again."""
    return timedelta(milliseconds=math.ceil(min(max(seconds, 0), longest_s) * 1_000))


def _close_database() -> None:
    """Celery closes Django's connections only around a task, and one that stays open could become unusable."""
    if database := sys.modules.get("django.db"):
        with contextlib.suppress(Exception):
            database.connections.close_all()
