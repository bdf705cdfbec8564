"""Detects an async handler that blocks the event loop."""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Final

_log = logging.getLogger("anvilmq.worker")

BLOCKED_AFTER_S: Final = 5.0


class Watchdog:
    """Pings the handler loop through `post`, and logs its `stack` if it does not respond."""

    def __init__(self, post: Callable[[Callable[[], None]], None], stack: Callable[[], str]) -> None:
        self.stalls = 0
        """Number of times the loop has been blocked."""
        self._post = post
        self._stack = stack
        self._pinged_at: float | None = None
        self._reported = False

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
