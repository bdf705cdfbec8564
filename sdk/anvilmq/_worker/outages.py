"""Tells running jobs when their worker is cut off from the broker, so that their calls wait."""

import math
from collections.abc import Callable
from typing import Final

from anvilmq._jobs.attempts import Attempt
from anvilmq._worker.leases import LeaseTable

FALLBACK_S: Final = 5.0
"""In an unplanned outage, calls stop waiting this long before their job's lease would expire.

A call notices within about two seconds, and a handler that catches the error then continues.
"""
MIN_OUTAGE_S: Final = 1.0
"""A quicker reconnection does not count as an outage.

A proxy may end each stream after a fixed time, which must not extend a call's wait again and again.
"""


class OutageTracker:
    """Keeps each attempt's `outage_until` and `gives_up_at` up to date, in monotonic seconds.

    Attributes:
        until: When the latest outage ended. It is infinite during one, and 0 before the first.
        on_change: Receives each new value of `until`.
    """

    def __init__(self, leases: LeaseTable[Attempt], on_begin: Callable[[float], None]) -> None:
        self._on_begin = on_begin
        self.until = 0.0
        self.on_change: Callable[[float], None] = lambda _: None
        self._leases = leases
        self._began_at = 0.0
        self._previous_until = 0.0

    @property
    def is_active(self) -> bool:
        return self.until == math.inf

    def begin(self, now: float) -> None:
        """Record that an open session has ended or stopped responding."""
        if not self.is_active:
            self._began_at = now
            self._previous_until = self.until
        self._set(math.inf)
        self._on_begin(now)

    def end(self, now: float) -> None:
        """Record that a session has opened or responded again."""
        if self.is_active:
            was_brief = now - self._began_at < MIN_OUTAGE_S
            self._set(self._previous_until if was_brief else now)

    def _set(self, until: float) -> None:
        self.until = until
        for lease in self._leases.held():
            lease.owner.gives_up_at = lease.expires_at - FALLBACK_S if self.is_active else math.inf
            lease.owner.outage_until = until
        self.on_change(until)
