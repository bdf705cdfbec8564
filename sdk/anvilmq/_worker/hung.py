"""Detects handlers that keep running after a timeout or a lost lease, and lets other jobs run in
their place.
"""

import logging
from typing import Final

from anvilmq._jobs.attempts import Attempt
from anvilmq._worker import logs
from anvilmq._worker.handlers import Handlers
from anvilmq._worker.watchdog import Watchdog

_log = logging.getLogger("anvilmq.worker")

HUNG_AFTER_S: Final = 5.0
"""Time that a handler gets to return after its attempt has timed out or its lease has been lost."""


class HungHandlers:
    """Tracks hung handlers and frees their concurrency slots.

    It runs on the I/O loop. Each hung handler leaks a thread or task, so at most `limit` have their
    slots freed at a time.
    """

    def __init__(self, handlers: Handlers, watchdog: Watchdog, limit: int) -> None:
        self._handlers = handlers
        self._watchdog = watchdog
        self._limit = limit
        self._deadlines: dict[Attempt, float] = {}
        self._hung: list[Attempt] = []
        self._replaced: set[Attempt] = set()

    def watch(self, attempt: Attempt, now: float) -> None:
        self._deadlines[attempt] = now + HUNG_AFTER_S

    def count(self) -> int:
        return sum(not attempt.finished for attempt in self._hung)

    def problem(self) -> str:
        """Return the reason why the worker needs a restart, or an empty string."""
        if (count := self.count()) > self._limit:
            return f"{count} handlers are hung, which exceeds the limit of {self._limit}"
        if self._watchdog.is_blocked and any(attempt.definition.is_async for attempt in self._hung):
            return "a hung handler is blocking the event loop"
        return ""

    def check(self, now: float) -> None:
        """Forget the hung handlers that have finished, find new ones, and free their slots."""
        self._hung = [attempt for attempt in self._hung if not attempt.finished]
        self._replaced.intersection_update(self._hung)
        self._find_newly_hung(now)
        self._free_slots()

    def _find_newly_hung(self, now: float) -> None:
        """Record and log as hung each watched attempt that is still running at its deadline."""
        finished_or_overdue = [
            attempt
            for attempt, deadline in self._deadlines.items()
            if attempt.finished or deadline <= now
        ]
        for attempt in finished_or_overdue:
            del self._deadlines[attempt]
            if not attempt.finished:
                self._hung.append(attempt)
                self._report(attempt)

    def _free_slots(self) -> None:
        """Free the slots of the first `limit` hung handlers, and start waiting jobs in them."""
        for attempt in self._hung[: self._limit]:
            if attempt in self._replaced:
                continue  # Its slot has already been freed.
            # Do not free the slot while the event loop is blocked, because the next job could not
            # run either.
            if attempt.definition.is_async and self._watchdog.is_blocked:
                continue
            self._replaced.add(attempt)
            if successor := attempt.slots.free(attempt, run_s=None):
                self._handlers.start([successor])

    def _report(self, attempt: Attempt) -> None:
        _log.error(
            'handler_hung: %s is still running after %s. Add a timeout to the blocking call, call job.check() in a loop, or use isolation="process"'
            " so that the worker can stop it. Stack:\n%s",
            logs.attempt_name(attempt),
            attempt.cause,
            self._handlers.stack_of(attempt),
            extra=logs.attempt_fields(attempt),
        )
        if problem := self.problem():
            _log.error("worker_unhealthy: %s. /healthz is failing. Restart the worker.", problem)
