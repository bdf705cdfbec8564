"""Notices dropped packets before a running job's call times out.

A connection takes about 15 seconds to fail, and longer behind a proxy, but most calls time out
after five. A worker that holds a job therefore pings a quiet stream, and an outage begins if the
broker does not respond. The stream stays open, because the link may only be slow.
"""

from collections.abc import Callable
from typing import Final

from anvilmq._transport.clock import Clock, Timer
from anvilmq._worker.outages import OutageTracker

PING_AFTER_S: Final = 3.0
RESPONSE_S: Final = 1.0


class QuietStreamWatch:
    """Watches one open stream. Call its methods on the I/O loop."""

    def __init__(
        self,
        clock: Clock,
        outage: OutageTracker,
        *,
        holds_jobs: Callable[[], bool],
        ping: Callable[[], None],
    ) -> None:
        self._clock = clock
        self._outage = outage
        self._holds_jobs = holds_jobs
        self._ping = ping
        self._responded_at = 0.0
        self._awaits_response = False
        self._timer: Timer | None = None

    def responded(self, now: float) -> None:
        """Record a response of any kind, which ends an outage."""
        self._responded_at = now
        if self._awaits_response:
            self._awaits_response = False
            self._outage.end(now)
        # The timer is left running after a response, so a busy stream rarely has to set one.
        if self._timer is None:
            self._timer = self._clock.call_later(PING_AFTER_S, self._on_timer)

    def stop(self) -> None:
        """Stop watching, because the stream has ended."""
        if self._timer is not None:
            self._timer.cancel()

    def _on_timer(self) -> None:
        self._timer = None
        now = self._clock.monotonic()
        remaining_s = self._responded_at + PING_AFTER_S - now
        if self._awaits_response:
            self._outage.begin(now)
        elif remaining_s >= 0.001:
            self._timer = self._clock.call_later(remaining_s, self._on_timer)
        elif self._holds_jobs():
            self._awaits_response = True
            self._ping()
            self._timer = self._clock.call_later(RESPONSE_S, self._on_timer)
