"""A pool of reusable child processes. One of the worker's handler threads supervises each running
attempt.
"""

import asyncio
import contextlib
import logging
import math
import threading
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Final

from anvilmq import errors
from anvilmq._jobs.attempts import Attempt, AttemptResult, Cause
from anvilmq._worker import logs, settlements
from anvilmq._worker.isolation import messages
from anvilmq._worker.isolation.process import ChildProcess
from anvilmq.context import Job
from anvilmq.middleware import Middleware
from anvilmq_proto.v1 import worker_service_pb2 as wire

_log = logging.getLogger("anvilmq.worker")

START_TIMEOUT_S: Final = 300.0
STOP_TIMEOUT_S: Final = 5.0
"""Time that a child gets to run its shutdown hooks."""
CLEANUP_S: Final = 2.0
"""Time that an interrupted handler gets to run its `finally` blocks before it is killed."""


class ProcessPool:
    """Grows on demand, but keeps `min_size` children ready so that imports do not use up a job's
    timeout.
    """

    def __init__(
        self,
        setup: messages.Setup,
        min_size: int,
        max_memory: int | None,
        middleware: Sequence[Middleware],
        max_jobs: int | None = None,
    ) -> None:
        self._max_jobs = max_jobs
        self._middleware = middleware
        self._setup = setup
        self._min_size = min_size
        self._max_memory = max_memory
        self._lock = threading.Lock()
        self._children: set[ChildProcess] = set()
        self._idle: list[ChildProcess] = []
        self._closed = False
        # Linux kills a child when the thread that started it exits, so one long-lived thread starts
        # all of them.
        self._spawner = ThreadPoolExecutor(1, "anvilmq-spawner")

    async def start(self) -> None:
        """Start the initial children. Raise HandlerCrashed if they cannot load the app."""
        await asyncio.gather(*(asyncio.to_thread(self._add_idle) for _ in range(self._min_size)))

    def run(self, attempt: Attempt, report: Callable[[AttemptResult], None]) -> None:
        """Run an attempt and report its outcome. Then replace the child if necessary, while the
        slot is still held.
        """
        child, used_bytes = None, None
        try:
            child = self._acquire()
            ending, used_bytes = self._supervise(child, attempt)
        except Exception as error:  # noqa: BLE001 - the attempt needs an outcome whatever went wrong
            replacement = self._notify_killed(attempt, error)
            if attempt.cause:
                ending = settlements.interrupted(attempt)
            elif replacement is None:
                ending = settlements.fail(attempt, error)
            else:
                ending = settlements.from_exception(attempt, replacement)
        report(ending)
        if child is None:
            return
        if used_bytes is None:
            self._discard(child)
        elif self._max_memory is not None and used_bytes > self._max_memory:
            _log.info(
                "handler_process_recycled: the process uses %d MiB of memory", used_bytes >> 20
            )
            self._stop([child])
        elif self._max_jobs is not None and child.job_count >= self._max_jobs:
            self._stop([child])
        else:
            self._release(child)
            return
        if len(self._children) < self._min_size and attempt.cause is not Cause.SHUTDOWN:
            # If this fails, the next attempt tries again and reports the error.
            with contextlib.suppress(errors.AnvilError, OSError):
                self._add_idle()

    def abort(self) -> None:
        """Kill the busy children without waiting, and start no more."""
        with self._lock:
            self._closed = True
            for child in self._children.difference(self._idle):
                child.kill()

    def close(self) -> None:
        """Kill the busy children, and wait for the idle ones to run their shutdown hooks."""
        self.abort()
        with self._lock:
            idle, self._idle = self._idle, []
        self._stop(idle)
        self._spawner.shutdown()

    def _supervise(self, child: ChildProcess, attempt: Attempt) -> tuple[AttemptResult, int | None]:
        """Return the outcome and the child's memory use, which is None if the child must be
        replaced.
        """
        if attempt.cause:  # The attempt was interrupted while the child was starting.
            return settlements.interrupted(attempt), 0
        module = attempt.definition.fn.__module__
        child.send(
            messages.StartJob(attempt.delivery.SerializeToString(), attempt.deadline_ms, module)
        )
        child.job_count += 1
        notified, kill_at = False, math.inf
        sent_grace = messages.RestartGrace(0.0, 0.0, math.inf, attempt.deadline_ms)
        while (cause := attempt.cause) in (None, Cause.SHUTDOWN):
            if time.monotonic() > kill_at:
                error = errors.HandlerCrashed("the handler's process was killed at its time limit")
                error.add_note(child.abort())
                raise error from TimeoutError()
            if cause is not None and not notified:
                notified = True
                child.send(messages.Interrupt(cause, attempt.cause_text))
            grace = messages.RestartGrace(
                attempt.restart_grace_until,
                attempt.outage_until,
                attempt.gives_up_at,
                attempt.deadline_ms,
            )
            has_new_times = grace._replace(deadline_ms=sent_grace.deadline_ms) != sent_grace
            if has_new_times or (grace != sent_grace and not attempt.pending_calls):
                sent_grace = grace
                child.send(grace)
            match child.receive():
                case messages.Progress(attempt.token, progress_json):
                    attempt.reports.report_progress(attempt, progress_json)
                case messages.Blocked(attempt.token, reason, message):
                    attempt.reports.report_blocked(attempt, reason, message)
                case messages.JobLog(attempt.token, level, line):
                    attempt.reports.append_log(attempt, level, line)
                case messages.Calling(attempt.token, is_pending):
                    attempt.set_pending(child, is_pending=is_pending)
                case messages.KillAfter(attempt.token, seconds):
                    kill_at = time.monotonic() + seconds
                case messages.Finished(encoded, is_final, used_bytes):
                    settlement = wire.Settlement.FromString(encoded)
                    settlement.job_id, settlement.lease_token = attempt.job_id, attempt.token
                    return AttemptResult(settlement, len(encoded), is_final=is_final), used_bytes
        self._interrupt(child, attempt, cause)
        return settlements.interrupted(attempt), None

    def _interrupt(self, child: ChildProcess, attempt: Attempt, cause: Cause) -> None:
        """Let the handler clean up. If it does not finish in time, kill its process and raise
        HandlerCrashed.
        """
        child.send(messages.Interrupt(cause, attempt.cause_text))
        deadline, message = time.monotonic() + CLEANUP_S, None
        while (
            not isinstance(message, messages.Stopped | messages.Finished)
            and time.monotonic() < deadline
        ):
            message = child.receive()
        stopped = isinstance(message, messages.Stopped | messages.Finished)
        stack = getattr(message, "stack", "") if stopped else child.abort()
        # A cancelled job is released next, so none of the handler's processes may still be running.
        child.kill()
        _log.warning("handler_process_killed: %s: %s\n%s", logs.attempt_name(attempt), cause, stack)
        if not stopped:
            error = errors.HandlerCrashed(f"the handler's process was killed after {cause}")
            error.add_note(stack)
            raise error

    def _notify_killed(self, attempt: Attempt, error: Exception) -> Exception | None:
        """Call every middleware, and return the first exception that one offers as the outcome."""
        replacements = []
        for middleware in self._middleware:
            try:
                replacements.append(middleware.attempt_killed(Job(attempt), error))
            except Exception:  # noqa: BLE001 - the child must still be replaced
                _log.exception("middleware_failed: %s.attempt_killed", type(middleware).__name__)
        return next((item for item in replacements if isinstance(item, Exception)), None)

    def _acquire(self) -> ChildProcess:
        while True:
            with self._lock:
                child = self._idle.pop() if self._idle and not self._closed else None
            if child is None:
                return self._spawn()
            if child.is_alive:
                return child
            self._discard(child)

    def _add_idle(self) -> None:
        self._release(self._spawn())

    def _spawn(self) -> ChildProcess:
        with self._lock:
            if self._closed:
                raise errors.Closed
            child = self._spawner.submit(ChildProcess).result()
            self._children.add(child)
        try:
            child.send(self._setup)
            deadline = time.monotonic() + START_TIMEOUT_S
            while not isinstance(message := child.receive(), messages.Ready):
                if time.monotonic() > deadline:
                    raise errors.HandlerCrashed(
                        f"a handler process took too long to start:\n{child.abort()}"
                    )
            if message.error:
                raise errors.HandlerCrashed(f"a handler process failed to start:\n{message.error}")
        except BaseException:
            self._discard(child)
            raise
        return child

    def _release(self, child: ChildProcess) -> None:
        with self._lock:
            if not self._closed:
                self._idle.append(child)
                return
        self._discard(child)

    def _stop(self, children: list[ChildProcess]) -> None:
        deadline = time.monotonic() + STOP_TIMEOUT_S
        for child in children:
            child.send(messages.Stop())
        for child in children:
            with contextlib.suppress(errors.HandlerCrashed):
                while time.monotonic() < deadline:
                    child.receive()
            self._discard(child)

    def _discard(self, child: ChildProcess) -> None:
        child.close()
        with self._lock:
            self._children.discard(child)
