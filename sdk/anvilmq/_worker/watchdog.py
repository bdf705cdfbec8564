"""Detects handlers that block the event loop or the whole process."""

import logging
from collections.abc import Callable
from typing import Final

from anvilmq._jobs.attempts import Attempt
from anvilmq._worker import logs
from anvilmq._worker.leases import RENEW_AT, Lease

_log = logging.getLogger("anvilmq.worker")

BLOCKED_AFTER_S: Final = 5.0
MIN_PAUSE_S: Final = 0.3


class Watchdog:
    """Pings the handler loop through `post`, and logs its `stack` if it does not respond."""

    def __init__(
        self, post: Callable[[Callable[[], None]], None], stack: Callable[[], str]
    ) -> None:
        self.stalls = 0
        """Number of times the loop has been blocked."""
        self._post = post
        self._stack = stack
        self._pinged_at: float | None = None
        self._reported = False

    @property
    def is_blocked(self) -> bool:
        return self._reported

    def check(self, now: float) -> None:
        """Check the loop. Call this about once per second. Each blockage is logged once."""
        if self._pinged_at is None:
            self._pinged_at = now
            self._post(self._pong)
        elif now - self._pinged_at >= BLOCKED_AFTER_S and not self._reported:
            self._reported = True
            self.stalls += 1
            _log.error(
                "handler_loop_blocked: the event loop has been blocked for %.0f s. Leases are still renewed. Stack:\n%s",
                now - self._pinged_at,
                self._stack(),
            )

    def _pong(self) -> None:
        self._pinged_at, self._reported = None, False


class Pauses:
    """Remembers the latest period in which the I/O thread could not run, to explain the leases lost
    during it.
    """

    def __init__(self) -> None:
        self._duration_s = 0.0
        self._ended_at = 0.0

    def record(self, timer_due_at: float, now: float) -> None:
        if now - timer_due_at > MIN_PAUSE_S:
            self._duration_s, self._ended_at = now - timer_due_at, now

    def explain_loss(self, lease: Lease[Attempt]) -> None:
        renewed_at = lease.expires_at - lease.lease_s
        if self._ended_at >= renewed_at and self._duration_s > lease.lease_s * RENEW_AT:
            _log.error(
                "lease_renewal_blocked: %s lost its lease because the worker could not run for at least %.1f s. If a"
                ' handler holds the GIL in a long C call, set isolation="process" on it, or use a longer lease.',
                logs.attempt_name(lease.owner),
                self._duration_s,
                extra=logs.attempt_fields(lease.owner),
            )
