"""A worker's side of the restart grace period (rule 1.24). Times are monotonic seconds."""

import logging
from collections.abc import Callable

from anvilmq._jobs.attempts import Attempt
from anvilmq._worker.leases import LeaseTable

_log = logging.getLogger("anvilmq.session")


class RestartGrace:
    """Keeps the leases during a restart.

    Attributes:
        until: When the latest period ends or ended, or 0 if there has been none.
        on_change: Receives each new value of `until`.
    """

    def __init__(self, leases: LeaseTable[Attempt]) -> None:
        self.until = 0.0
        self.on_change: Callable[[float], None] = lambda _: None
        self._leases = leases
        self._awaits_session = False

    def begin(self, period_s: float, now: float) -> None:
        """Start the period that the broker has announced."""
        self.until = now + period_s
        self._awaits_session = True
        kept = self._leases.begin_restart_grace(self.until, now)
        for lease in kept:
            lease.owner.restart_grace_until = self.until
        self.on_change(self.until)
        if kept:
            _log.info("broker_restarting: keeping %d jobs for up to %.0f s", len(kept), period_s)

    def end(self, open_sent_at: float, now: float) -> None:
        """End any period, because a new session has opened."""
        if not self._awaits_session:
            return
        self._awaits_session = False
        self.until = min(self.until, now)
        self._leases.end_restart_grace(open_sent_at, now)
        for lease in self._leases.held():
            lease.owner.restart_grace_until = min(lease.owner.restart_grace_until, now)
        self.on_change(self.until)
