"""The state of one job attempt, shared by the worker and the `Job` object that its handler
receives.
"""

from __future__ import annotations

import asyncio
import contextlib
import enum
import math
from collections.abc import Callable, Coroutine, Iterator
from typing import Any, Final, Protocol

import msgspec

from anvilmq import errors
from anvilmq._durable.branches import Branches
from anvilmq._durable.replay import Replay
from anvilmq._jobs.waiting_time import WaitingTime
from anvilmq._producer.protocols import RunnableJob
from anvilmq._transport import restarts
from anvilmq._transport.iothread import Reply
from anvilmq_proto.v1 import worker_service_pb2 as wire


class Cause(enum.StrEnum):
    """The reason why an attempt was interrupted."""

    CANCEL_REQUESTED = "cancel_requested"
    SHUTDOWN = "shutdown"
    LEASE_LOST = "lease_lost"
    ATTEMPT_TIMEOUT = "attempt_timeout"
    CHILD_FAILED = "child_failed"
    REMOVED = "removed"

    @property
    def lease_is_dead(self) -> bool:
        """Whether the lease is gone, in which case the worker reports at most a late success."""
        return self not in (Cause.CANCEL_REQUESTED, Cause.SHUTDOWN)


class Reports(Protocol):
    """Receives progress updates, log lines and step results. Methods are thread-safe and never
    block.
    """

    def report_progress(self, attempt: Attempt, progress_json: str) -> None: ...

    def report_blocked(self, attempt: Attempt, reason: str, message: str) -> None: ...

    def append_log(self, attempt: Attempt, level: str, line: str) -> None: ...

    def save_step(self, attempt: Attempt, step: wire.StepResult) -> Reply[int]:
        """Save an outcome. The result is the backoff in milliseconds if it is a failed try."""


class SlotPool(Protocol):
    """The pool of concurrency slots that an attempt runs in."""

    def free(self, attempt: Attempt, run_s: float | None) -> Attempt | None: ...

    def withdraw(self, attempt: Attempt) -> bool: ...


class Attempt(msgspec.Struct, eq=False):
    """A delivered job and its execution state.

    Attributes:
        received_at: Monotonic time of delivery.
        deadline_ms: Unix time at which the attempt times out, or 0 for no limit.
        started_at: Monotonic time at which the handler started, or 0 if it has not.
        cause: Why the attempt was interrupted, if it was. The I/O thread sets this. The handler can
            safely read a stale value, because the I/O thread decides whether the outcome is sent.
        first_task: The task in which an async handler starts. Until the handler first awaits, it
            shares that task with other jobs, and `task` is not set.
        codec_error: An error that a retry cannot fix, such as one from encoding the result.
        payload_error: Why the payload could not be decoded. The job is retried even if
            `retry_on` omits the error, because a worker with newer code may accept the payload.
        thread_id: The thread that runs a sync handler.
        has_seen_interrupt: Whether the handler knows the cause, and so may have returned early.
        is_timeout_final: Whether the broker has stopped waiting for a timed-out handler.
        has_logged_interrupt: Whether the log already says that the interrupt has failed the job.
        coroutine: The coroutine of a suspended async handler.
        replay: Together with `run`, the state of the handler's steps and waits, once it has used
            one.
        branches: The tasks that the handler has created, if any.
        restart_grace_until: Monotonic time at which the latest restart grace period ends or ended.
        outage_until: Monotonic time at which the worker's latest outage ended. It is infinite
            during an outage, and 0 if there has been none.
        gives_up_at: Monotonic time from which an unplanned outage no longer makes calls wait.
        pending_calls: One item for each call that is waiting for the broker. Unlike a counter, a
            set needs no lock.
        on_calls_changed: Called after each change of `pending_calls`.
        waiting_time: Set once a step with a timeout has started.
    """

    delivery: wire.Delivery
    definition: RunnableJob
    slots: SlotPool
    reports: Reports
    job_id: str
    token: str
    received_at: float
    deadline_ms: int = 0
    started_at: float = 0.0
    cause: Cause | None = None
    cause_text: str = ""
    task: asyncio.Task[None] | None = None
    first_task: asyncio.Task[None] | None = None
    codec_error: BaseException | None = None
    payload_error: BaseException | None = None
    thread_id: int = 0
    coroutine: Coroutine[Any, Any, Any] | None = None
    finished: bool = False
    replay: Replay | None = None
    run: Any = None
    branches: Branches | None = None
    restart_grace_until: float = 0.0
    outage_until: float = 0.0
    gives_up_at: float = math.inf
    pending_calls: set[object] = msgspec.field(default_factory=set)
    on_calls_changed: Callable[[Attempt], None] | None = None
    waiting_time: WaitingTime | None = None
    has_seen_interrupt: bool = False
    is_timeout_final: bool = False
    has_logged_interrupt: bool = False

    @property
    def may_succeed_late(self) -> bool:
        """Whether the attempt has timed out, but its success would still count (rule 1.4)."""
        is_decided = self.has_seen_interrupt or self.is_timeout_final
        return self.cause is Cause.ATTEMPT_TIMEOUT and not is_decided

    @property
    def can_succeed(self) -> bool:
        """Whether the worker would report the handler's success."""
        return self.cause is None or not self.cause.lease_is_dead or self.may_succeed_late

    @property
    def failed_by_interrupt(self) -> bool:
        """Whether the interrupt means that the broker has failed the job permanently."""
        is_last = self.delivery.attempt >= self.delivery.max_attempts
        return self.cause is Cause.CHILD_FAILED or (self.cause is Cause.ATTEMPT_TIMEOUT and is_last)

    def waits_after(self, error: errors.CallError, sent_at: float, now: float) -> bool:
        """Return whether one of the handler's calls must wait for the broker."""
        if self.cause is not None or self.finished:
            return False
        until = self.restart_grace_until
        if now < self.gives_up_at:
            until = max(until, self.outage_until)
        return restarts.is_excused(until, error, sent_at, now)

    def repeats_writes_after(self, error: errors.CallError, sent_at: float, now: float) -> bool:
        """Return whether a planned restart explains the error of one of the handler's calls."""
        if self.cause is not None or self.finished:
            return False
        return restarts.is_excused(self.restart_grace_until, error, sent_at, now)

    @property
    def away_until(self) -> float:
        """When the latest restart grace period or outage ends or ended, or 0 if there was none."""
        return max(self.restart_grace_until, self.outage_until)

    @contextlib.contextmanager
    def calling(self) -> Iterator[None]:
        """Mark the attempt as waiting for the broker, which pauses its limits during an outage."""
        call = object()
        self.set_pending(call, is_pending=True)
        try:
            yield
        finally:
            self.set_pending(call, is_pending=False)

    def measure_waiting(self) -> WaitingTime:
        """Start to measure how long the calls wait for the broker, unless that has begun."""
        if self.waiting_time is None:
            clock = self.definition.app.client.clock
            self.waiting_time = WaitingTime(clock.monotonic, lambda: self.away_until)
        return self.waiting_time

    def set_pending(self, call: object, *, is_pending: bool) -> None:
        """Add an item to `pending_calls`, or remove it."""
        if is_pending:
            self.pending_calls.add(call)
        else:
            self.pending_calls.discard(call)
        if self.waiting_time is not None:
            self.waiting_time.set_pending(call, is_pending=is_pending)
        if self.on_calls_changed is not None:
            self.on_calls_changed(self)

    def run_call[T](self, work: Callable[[], Coroutine[Any, Any, T]]) -> Reply[T]:
        """Run one of the job's own calls on the I/O loop, even from outside its context."""

        async def run() -> T:
            with restarts.CALLER.set(self):
                return await work()

        return self.definition.app.client.io.run(run)

    def cancel_task(self) -> None:
        """Cancel a suspended async handler. An attempt that has not started checks for an interrupt
        when it does.
        """
        if self.task is not None and not self.task.done():
            self.has_seen_interrupt = True
            self.task.cancel(self.cause_text or self.cause)

    def interrupt(self, cause: Cause, text: str) -> bool:
        """Record the cause and return whether it changed. Only the loss of the lease overrides an
        earlier cause.
        """
        if self.cause is not None and (self.cause.lease_is_dead or not cause.lease_is_dead):
            return False
        self.cause, self.cause_text = cause, text
        return True


class AttemptResult(msgspec.Struct, frozen=True, eq=False):
    """The outcome of an attempt.

    Attributes:
        settlement: The message to send to the broker, or None if the lease was lost.
        size: Size of the settlement's payload in bytes.
        error: The exception that the handler raised, if any.
        is_final: Whether the job will not run again.
    """

    settlement: wire.Settlement | None
    size: int = 0
    error: BaseException | None = None
    is_final: bool = False

    @property
    def is_success(self) -> bool:
        settlement = self.settlement
        return settlement is not None and settlement.outcome == wire.SETTLE_OUTCOME_COMPLETE


COMPLETED: Final = wire.Settlement(outcome=wire.SETTLE_OUTCOME_COMPLETE)
"""Shared by all attempts that complete without a result. Do not modify it.

The outbox recognizes it by identity and fills in the job ID and lease token.
"""

DONE: Final = AttemptResult(COMPLETED, is_final=True)
