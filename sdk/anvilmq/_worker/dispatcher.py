"""Routes deliveries and interrupts from the session to handlers, and coordinates graceful shutdown.

Every method except `ended` runs on the I/O loop.
"""

import asyncio
import contextlib
import logging
from collections.abc import Callable, Sequence
from concurrent import futures
from typing import Final, cast

from anvilmq import errors
from anvilmq._jobs.attempts import Attempt, AttemptResult, Cause
from anvilmq._producer.protocols import RunnableJob
from anvilmq._transport.clock import Timer
from anvilmq._transport.iothread import Io
from anvilmq._worker import failure_callbacks, logs, settlements
from anvilmq._worker.execution import AttemptExecutor
from anvilmq._worker.frames import PendingSettlement
from anvilmq._worker.handler_options import OptionCheck
from anvilmq._worker.handlers import Handlers
from anvilmq._worker.hung import HungHandlers
from anvilmq._worker.isolation.routing import IsolatedJob
from anvilmq._worker.pools import Slots
from anvilmq._worker.recycling import Recycling
from anvilmq._worker.session import Session
from anvilmq._worker.watchdog import Watchdog
from anvilmq_proto.v1 import types_pb2 as types
from anvilmq_proto.v1 import worker_service_pb2 as wire

_log = logging.getLogger("anvilmq.worker")

CHECK_EVERY_S: Final = 1.0
UNKNOWN_DELAY_MS: Final = 5_000
"""Delay before a job without a handler is redelivered. During a rollout, another worker may have
the handler.
"""
MAX_PREFETCH_WAIT_S: Final = 1.0
"""A prefetched job is released after waiting this long, because another worker may have a free
slot.
"""
CLEANUP_S: Final = 5.0
CLEANUP_FRACTION: Final = 1 / 5
"""Cancelled handlers get this fraction of the grace period to clean up, capped at CLEANUP_S."""
SHUTDOWN_REASON: Final = "the worker is shutting down"
REPORT_WAIT_S: Final = 300.0
"""How long a stopping worker waits to report its last outcomes. A longer wait for a broker that has
been deleted would delay the deletion of its namespace.
"""
FINAL_ACK_TIMEOUT_S: Final = 4.0
"""Time after the grace period for the broker to acknowledge the last job outcomes."""


class Dispatcher:
    """Handles session events. The `finished` future resolves when the worker stops or fails."""

    def __init__(
        self,
        *,
        io: Io,
        find: Callable[[str, str], RunnableJob | None],
        pools: Sequence[Slots],
        option_check: OptionCheck,
        recycling: Recycling,
        max_hung: int,
    ) -> None:
        self.finished: futures.Future[None] = futures.Future()
        # Cancelling a waiter must not cancel the future.
        self.finished.set_running_or_notify_cancel()
        self.watchdog: Watchdog
        self.hung: HungHandlers
        self.report_wait_s = REPORT_WAIT_S
        self._io = io
        self._clock = io.clock
        self._find = find
        self._option_check = option_check
        self._recycling = recycling
        self._is_recycling = False
        self._max_hung = max_hung
        self._pools = {slots.pool_id: slots for slots in pools}
        self._unknown: set[tuple[str, str]] = set()
        self._shutdown: asyncio.Task[None] | None = None
        self._wakeup = asyncio.Event()
        self._forced = False
        self._timer: Timer | None = None
        self._session: Session
        self._executor: AttemptExecutor
        self._handlers: Handlers
        self._grace_s = 0.0

    def start(
        self, session: Session, executor: AttemptExecutor, handlers: Handlers, grace_s: float
    ) -> None:
        """Open the session. `grace_s` applies if the broker requests a shutdown."""
        self._session, self._executor, self._handlers, self._grace_s = (
            session,
            executor,
            handlers,
            grace_s,
        )
        self.watchdog = Watchdog(handlers.post, handlers.stack)
        self.hung = HungHandlers(handlers, self.watchdog, self._max_hung)
        session.start()

    def set_pools(self, pools: Sequence[Slots]) -> None:
        """Replace the pools. A pool that has running jobs must remain among them."""
        if self._shutdown is None:
            self._pools = {slots.pool_id: slots for slots in pools}
            self._session.set_pools(pools)

    def on_deliveries(self, deliveries: Sequence[wire.Delivery], now: float) -> None:
        """Start as many jobs as there are free slots, and queue the rest."""
        find, pools = self._find, self._pools
        offered: dict[Slots, list[Attempt]] = {slots: [] for slots in pools.values()}
        for delivery in deliveries:
            slots = pools.get(delivery.pool)
            definition = find(delivery.queue, delivery.name)
            if definition is None or slots is None:
                self._release_unknown(delivery, now)
            elif self._shutdown is None:
                offered[slots].append(self._create_attempt(delivery, definition, slots, now))
            else:
                self._release(
                    self._create_attempt(delivery, definition, slots, now), SHUTDOWN_REASON
                )
        for slots, attempts in offered.items():
            if attempts and (started := slots.offer(attempts)):
                self._handlers.start(started)
        if self._recycling.jobs_left is not None:
            self._recycling.jobs_left -= sum(map(len, offered.values()))
        if self._option_check.is_active:
            self._option_check.inspect(deliveries)
        if self._timer is None:
            self._timer = self._clock.call_later(CHECK_EVERY_S, self._check)

    def on_interrupt(self, attempt: Attempt, cause: Cause, text: str) -> None:
        """Interrupt the handler, or finish the attempt directly if it has not started."""
        if not attempt.interrupt(cause, text):
            return
        # The handler may never return, so log now, unless it can still succeed.
        if not attempt.may_succeed_late:
            # A broken logging handler must not end the session.
            with contextlib.suppress(Exception):
                logs.log_final_interrupt(attempt)
        if attempt.slots.withdraw(attempt):
            self._end_unstarted(attempt, settlements.interrupted(attempt))
        else:
            self._handlers.interrupt(attempt)
            if cause.lease_is_dead and not isinstance(attempt.definition, IsolatedJob):
                self.hung.watch(attempt, self._clock.monotonic())

    def on_timeout_final(self, attempt: Attempt, *, has_succeeded: bool) -> None:
        """Report the failure that the handler's own thread does not report."""
        attempt.is_timeout_final = True
        with contextlib.suppress(Exception):  # A broken logging handler must not end the session.
            logs.log_final_interrupt(attempt, has_succeeded=has_succeeded)
        if has_succeeded and attempt.definition.on_final_failure is not None:
            error = failure_callbacks.final_error(attempt, AttemptResult(None))
            if error is not None:
                self._handlers.announce_failure(attempt, error)

    def on_settlement_rejected(
        self, pending: PendingSettlement, error: types.ItemError
    ) -> tuple[wire.Settlement, int] | None:
        return settlements.replace_rejected(pending, error)

    def on_drain_requested(self, reason: str) -> None:
        _log.info("drain_asked: %s", reason)
        self.shut_down(self._grace_s)

    def on_fatal_error(self, error: Exception) -> None:
        """Interrupt all handlers, because their results can no longer be reported."""
        _log.error("worker_stopped: %s", error)
        try:
            for slots in self._pools.values():
                slots.withdraw_all()
                for attempt in slots.attempts():
                    self.on_interrupt(attempt, Cause.LEASE_LOST, "the worker lost its session")
        finally:
            # Interrupting raises if the handler loop has closed, but the worker must still finish.
            self._finish(error)

    def ended(self) -> None:
        """Send the outcomes of finished attempts to the broker. This method is thread-safe."""
        self._session.flush_outcomes()
        if self._shutdown is not None:
            self._io.call_soon(self._wakeup.set)

    def shut_down(self, grace_s: float) -> asyncio.Task[None]:
        """Start a graceful shutdown, or return the one in progress."""
        if self._shutdown is None:
            self._shutdown = asyncio.create_task(self._shut_down(grace_s), name="anvilmq-leave")
        return self._shutdown

    def force_shutdown(self) -> None:
        """Skip the rest of the grace period and release all running jobs."""
        self._forced = True
        self._wakeup.set()

    @property
    def is_shutting_down(self) -> bool:
        return self._shutdown is not None

    async def kill(self) -> None:
        """Simulate a crash for tests by stopping without reporting any job's outcome."""
        await self._session.close()
        self.on_fatal_error(errors.Cancelled("the worker was killed"))

    async def _shut_down(self, grace_s: float) -> None:
        if self.finished.done():
            return
        end_at = self._clock.monotonic() + grace_s
        # Stop accepting jobs and release the prefetched ones.
        self._session.announce_stop(end_at + FINAL_ACK_TIMEOUT_S)
        for slots in self._pools.values():
            for attempt in slots.withdraw_all():
                self._release(attempt, SHUTDOWN_REASON)
        # Give running handlers time to finish.
        await self._wait_idle(end_at - min(CLEANUP_S, grace_s * CLEANUP_FRACTION))
        # Cancel the remaining handlers and give them time to clean up.
        for attempt in self.running():
            self.on_interrupt(attempt, Cause.SHUTDOWN, SHUTDOWN_REASON)
        await self._wait_idle(end_at)
        # Release the jobs of handlers that ignored cancellation. Their eventual results are
        # discarded.
        for attempt in self.running():
            self._session.end(
                attempt,
                settlements.release(attempt, "the worker shut down before the handler finished"),
            )
        self._session.schedule_flush()
        await self._wait_settled(min(end_at, self._clock.monotonic() + self.report_wait_s))
        # A restarting broker may have promised to keep the leases for longer.
        await self._wait_settled(min(end_at, self._session.restart_grace.until))
        await self._wait_acknowledged()
        await self._session.close()
        if unreported := len(self._session.leases):
            _log.error(
                "outcomes_not_reported: the broker will treat %d jobs as if this worker had died",
                unreported,
            )
        self._finish(None)

    def running(self) -> list[Attempt]:
        return [attempt for slots in self._pools.values() for attempt in slots.attempts()]

    async def _wait_idle(self, until: float) -> None:
        """Wait until no handler is running, the deadline passes or shutdown is forced."""
        await self._wait_while(lambda: bool(self.running()), until)

    async def _wait_settled(self, until: float) -> None:
        """Wait for the broker to acknowledge every outcome, even if the session appears open.

        It can appear open for a while after the broker has died.
        """
        settled = asyncio.create_task(self._session.wait_settled())
        settled.add_done_callback(lambda _: self._wakeup.set())
        try:
            # Let the task start. Otherwise, cancelling it under OpenTelemetry logs a warning.
            await asyncio.sleep(0)
            await self._wait_while(lambda: not settled.done() and not self.finished.done(), until)
        finally:
            settled.cancel()

    async def _wait_while(self, is_busy: Callable[[], bool], until: float) -> None:
        timer = self._clock.call_later(until - self._clock.monotonic(), self._wakeup.set)
        while is_busy() and not self._forced and self._clock.monotonic() < until:
            self._wakeup.clear()
            await self._wakeup.wait()
        timer.cancel()

    async def _wait_acknowledged(self) -> None:
        """Wait briefly for the broker to acknowledge the shutdown notice and all job outcomes."""

        async def acknowledged() -> None:
            await self._session.wait_drained()
            await self._session.wait_settled()

        waiting = asyncio.create_task(acknowledged())
        timer = self._clock.call_later(FINAL_ACK_TIMEOUT_S, waiting.cancel)
        await asyncio.wait([waiting])
        timer.cancel()

    def _create_attempt(
        self, delivery: wire.Delivery, definition: RunnableJob, slots: Slots, now: float
    ) -> Attempt:
        timeout_ms = delivery.attempt_timeout_ms
        deadline_ms = self._clock.now_ms() + timeout_ms if timeout_ms else 0
        session = self._session
        # Positional arguments are twice as fast as keywords here.
        attempt = Attempt(
            delivery,
            definition,
            slots,
            session,
            delivery.job_id,
            delivery.lease_token,
            now,
            deadline_ms,
        )
        session.leases.add(
            attempt.job_id, attempt.token, delivery.lease_ms, timeout_ms, attempt, now
        )
        return attempt

    def _release(self, attempt: Attempt, reason: str) -> None:
        self._end_unstarted(attempt, settlements.release(attempt, reason))

    def _end_unstarted(self, attempt: Attempt, ending: AttemptResult) -> None:
        self._executor.end_unstarted(attempt, ending)
        self.ended()

    def _release_unknown(self, delivery: wire.Delivery, now: float) -> None:
        """Release a job that has no handler, logging once per job name."""
        # Any pool will do, because the job never takes a slot.
        slots = next(iter(self._pools.values()))
        attempt = self._create_attempt(delivery, cast("RunnableJob", None), slots, now)
        reason = "the worker has no handler for this job"
        self._end_unstarted(
            attempt,
            settlements.release(attempt, reason, delay_ms=UNKNOWN_DELAY_MS, no_handler=True),
        )
        name = (delivery.queue, delivery.name)
        if name not in self._unknown:
            self._unknown.add(name)
            _log.warning(
                "job_not_known: no handler for %s/%s, returning the job to the queue", *name
            )

    def _check(self) -> None:
        """Check for hung handlers, prefetched jobs that have waited too long, and `max_jobs` or
        `max_memory`.

        This runs periodically while jobs are active.
        """
        self._timer = None
        now = self._clock.monotonic()
        self.hung.check(now)
        self._recycle_if_due()
        # A handler that blocks the loop must not delay the outcomes of jobs that have already
        # finished.
        self._session.schedule_flush()
        if not self.running() and not self.hung.count() and not self._is_recycling:
            return
        if self._handlers.loop is not self._io.loop:
            self.watchdog.check(now)
        for slots in self._pools.values():
            if slots.waiting:
                for attempt in slots.withdraw_older(now - MAX_PREFETCH_WAIT_S):
                    self._release(attempt, "the worker had no free slot for this prefetched job")
        self._timer = self._clock.call_later(CHECK_EVERY_S, self._check)

    def _recycle_if_due(self) -> None:
        if not self._is_recycling and (reason := self._recycling.reason()):
            _log.info(
                "worker_recycling: %s. It will exit when its running jobs have finished.", reason
            )
            self._is_recycling = True
            self._session.drain()
        # Start the grace period only once the worker is idle, so that reaching `max_jobs` or
        # `max_memory` never interrupts a long job.
        if self._is_recycling and not len(self._session.leases):
            self.shut_down(self._grace_s)

    def _finish(self, error: Exception | None) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        self._handlers.stop()
        self._option_check.stop()
        self._wakeup.set()
        if self.finished.done():
            return
        if error is not None:
            self.finished.set_exception(error)
        else:
            self.finished.set_result(None)
