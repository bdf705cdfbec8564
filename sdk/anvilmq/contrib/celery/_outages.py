"""Decides how long the calls of a running task wait for the broker.

Like any job's calls, they wait while the worker cannot reach the broker. Those of a task with a
time limit wait only for a planned restart. A task's retry and successors always wait, and ignore
the app's timeout, because Celery fails the task permanently if it cannot publish them.
"""

import contextlib
import ctypes
import math
import mmap
import tempfile
import time
from collections.abc import Iterator, Mapping
from contextvars import Token
from pathlib import Path
from typing import Any, Final

import billiard
from celery import signals
from celery.concurrency import prefork
from celery.worker import state as worker_state

from anvilmq import errors
from anvilmq._transport import restarts
from anvilmq.context import Job
from anvilmq.contrib.celery import _messages
from anvilmq.contrib.celery._soft_limits import SoftLimit

_OUTAGE_REASONS: Final = ("", "DRAINING", "NOT_READY")
"""An error with any other reason is a rejection by a broker that is running."""


class _Times(ctypes.Structure):
    """Monotonic times, which mean the same in every process, and the worker's time limits."""

    _fields_ = (
        ("grace_until", ctypes.c_double),
        ("outage_until", ctypes.c_double),
        ("gives_up_at", ctypes.c_double),
        ("hard_limit_s", ctypes.c_double),
        ("soft_limit_s", ctypes.c_double),
    )


class Outages:
    """Shares the worker's state with its tasks.

    Args:
        path: The file that holds the state. Without one, only forked processes share it.
    """

    def __init__(self, address: str, path: str = "") -> None:
        self.address = address
        self.path = path
        if path:
            with Path(path).open("r+b") as file:
                memory = mmap.mmap(file.fileno(), ctypes.sizeof(_Times))
        else:
            memory = mmap.mmap(-1, ctypes.sizeof(_Times))
        self.times = _Times.from_buffer(memory)

    @classmethod
    def create(cls, address: str, consumer: Any) -> Outages:
        """Create the state in the worker's main process, before the pool starts."""
        is_prefork = isinstance(consumer.pool, prefork.TaskPool)
        path = _create_file() if is_prefork and billiard.get_start_method() != "fork" else ""
        if path:
            conf = consumer.app.conf
            conf.include = (*conf.include, f"{__package__}._spawned")
        outages = cls(address, path)
        outages.times.gives_up_at = math.inf
        if is_prefork or consumer.pool.is_green:
            worker = consumer.controller
            outages.set_time_limits(worker.time_limit, worker.soft_time_limit)
        signals.task_prerun.connect(outages.enter_task, dispatch_uid=id(outages))
        signals.task_postrun.connect(cls.leave_task)
        return outages

    def remove_file(self) -> None:
        if self.path:
            with contextlib.suppress(OSError):
                Path(self.path).unlink()

    def set_time_limits(self, hard_limit: object, soft_limit: object) -> None:
        """Store the limits for tasks that have none. Celery gives them only to the pool."""
        self.times.hard_limit_s = _to_seconds(hard_limit)
        self.times.soft_limit_s = _to_seconds(soft_limit)

    def set_restart_grace(self, until: float) -> None:
        self.times.grace_until = until

    def set_outage(self, until: float) -> None:
        self.times.outage_until = until

    def is_restarting(self) -> bool:
        """Return whether a call may still be waiting because of a planned restart."""
        until = self.times.grace_until
        return bool(until and time.monotonic() < until + restarts.RECOVERY_S)

    def give_up_after(self, seconds: float) -> None:
        """Limit the waiting outside a restart grace period, because the worker is shutting down."""
        self.times.gives_up_at = min(self.times.gives_up_at, time.monotonic() + seconds)

    def enter_task(self, task: Any, **_: object) -> None:
        request = task.request
        # A task that is applied eagerly has no job, and belongs to the task that called it.
        if _messages.LEASE in (getattr(request, "properties", None) or {}):
            caller = _Task(self, request, _time_limit_s(task, self.times))
            caller.token = restarts.CALLER.set(caller)

    @staticmethod
    def leave_task(task: Any, **_: object) -> None:
        caller = restarts.CALLER.get()
        if isinstance(caller, _Task) and caller.request is task.request:
            caller.has_ended = True
            restarts.CALLER.reset(caller.token)
            caller.soft_limit.close()


class _Task:
    """The `Caller` for a task's own calls."""

    token: Token[restarts.Caller | None]

    def __init__(self, outages: Outages, request: Any, time_limit_s: float) -> None:
        self.times = outages.times
        self._has_time_limit = time_limit_s < math.inf
        self.request = request
        self.has_ended = False
        self.soft_limit = SoftLimit(outages.is_restarting)
        # Celery removes the next task from the chain before it publishes that task.
        next_in_chain = (request.chain or [])[-1:]
        self._successors = [next_in_chain, request.callbacks, request.errbacks, request.chord]

    @property
    def is_running(self) -> bool:
        return not self.has_ended and worker_state.should_terminate is None

    def waits_after(self, error: errors.CallError, sent_at: float, now: float) -> bool:
        if self.repeats_writes_after(error, sent_at, now):
            return True
        # Celery counts a wait toward the limit, which could then kill a task that has a fallback.
        if self._has_time_limit or not self.is_running or now >= self.times.gives_up_at:
            return False
        return restarts.is_excused(self.times.outage_until, error, sent_at, now)

    def repeats_writes_after(self, error: errors.CallError, sent_at: float, now: float) -> bool:
        return self.is_running and restarts.is_excused(self.times.grace_until, error, sent_at, now)

    def calling(self) -> contextlib.AbstractContextManager[None]:
        return self.soft_limit.postponed()

    def is_followed_by(self, headers: Mapping[str, Any]) -> bool:
        """Return whether a message is this task's retry, replacement or successor."""
        if headers["id"] == self.request.id:
            return True
        if (headers.get("replaced_task_nesting") or 0) > (self.request.replaced_task_nesting or 0):
            return True
        # A callback has no ID until it is published, so compare the names.
        return headers["task"] in {"celery.chord_unlock", *_task_names(self._successors)}


class _Continuation:
    """The `Caller` for a task's retry and successors."""

    def __init__(self, task: _Task) -> None:
        self._task = task

    def waits_after(self, error: errors.CallError, sent_at: float, now: float) -> bool:
        task = self._task
        if task.waits_after(error, sent_at, now):
            return True
        return task.is_running and error.reason in _OUTAGE_REASONS and now < task.times.gives_up_at

    # Failing the task would lose its successor, which is worse than the risk of a repeat.
    repeats_writes_after = waits_after

    def calling(self) -> contextlib.AbstractContextManager[None]:
        return self._task.calling()


class HeldJob:
    """The `Caller` for the error callbacks that a job's handler sends. It outlasts any outage."""

    def __init__(self, job: Job) -> None:
        self._job = job

    def waits_after(self, error: errors.CallError, sent_at: float, now: float) -> bool:
        return self._job.cause is None and error.reason in _OUTAGE_REASONS

    repeats_writes_after = waits_after

    def calling(self) -> contextlib.AbstractContextManager[None]:
        return contextlib.nullcontext()


@contextlib.contextmanager
def publishing(headers: Mapping[str, Any]) -> Iterator[bool]:
    """Yield whether a message continues the running task. If so, the block outlasts any outage."""
    task = restarts.CALLER.get()
    if not isinstance(task, _Task):
        yield False
        return
    continues_task = task.is_followed_by(headers)
    caller = _Continuation(task) if continues_task else task
    with restarts.CALLER.set(caller), task.calling():
        yield continues_task


def _time_limit_s(task: Any, times: _Times) -> float:
    """Return the shorter of a running task's time limits, or infinity if it has none."""
    hard_limit, soft_limit = task.request.timelimit or (None, None)
    hard_s = _to_seconds(hard_limit or task.time_limit or times.hard_limit_s)
    soft_s = _to_seconds(soft_limit or task.soft_time_limit or times.soft_limit_s)
    return min(hard_s, soft_s)


def _to_seconds(limit: object) -> float:
    """Return a time limit, or infinity if it is not set."""
    # A pool that ignores time limits also accepts values that are not numbers.
    return limit if limit and isinstance(limit, int | float) else math.inf


def _create_file() -> str:
    """Return the path of a new file for `_Times`, or an empty string if none can be written."""
    try:
        with tempfile.NamedTemporaryFile(prefix="anvilmq-celery-", delete=False) as file:
            file.write(bytes(_Times()))
    except OSError:
        return ""
    return file.name


def _task_names(signatures: Any) -> Iterator[str]:
    """Yield the names in nested lists of signatures, including those in a chain, group or chord."""
    if isinstance(signatures, list | tuple):
        for signature in signatures:
            yield from _task_names(signature)
    elif isinstance(signatures, Mapping):
        yield signatures["task"]
        if signatures.get("subtask_type"):
            parts = signatures["kwargs"]
            yield from _task_names([parts.get(name) for name in ("tasks", "header", "body")])
