"""Prepares the engine for a planned restart, so that workers can keep their jobs (rule 1.24)."""

from collections.abc import Callable

from anvilmq_broker.domain.messages.maintenance import StoreRestartGraces
from anvilmq_broker.engine.metrics.telemetry import Telemetry
from anvilmq_broker.engine.workers.leases import Leases
from anvilmq_broker.engine.workers.sessions import Sessions

Announce = Callable[[dict[str, int]], None]
"""Receives the period that each worker can rely on, in milliseconds by worker ID."""


class PlannedRestart:
    """Chooses the grace periods, and releases them for announcement only once they are stored."""

    def __init__(self, sessions: Sessions, leases: Leases, telemetry: Telemetry) -> None:
        self.command: StoreRestartGraces | None = None
        """The command for the next batch, if there is one. The loop takes it."""
        self._sessions = sessions
        self._leases = leases
        self._telemetry = telemetry
        self._announce: Announce | None = None
        self._by_worker: dict[str, int] = {}
        self._lease_count = 0

    def prepare(self, period_ms: int, announce: Announce) -> None:
        """Stop delivering to sessions, and have the next batch store the periods.

        Call this between batches. Another call replaces the periods, so none of them may have
        reached a worker by then.
        """
        periods_ms = self._sessions.prepare_restart(period_ms)
        self._leases.freeze()
        self._by_worker = {}
        by_token = {}
        for lease in self._leases:
            # A worker that has not renewed since the last restart may still rely on that period.
            stored_ms = lease.restart_grace_ms
            granted_ms = periods_ms.get(lease.worker_id)
            if granted_ms and not (lease.claim_id or lease.waives_restart_grace):
                self._by_worker[lease.worker_id] = granted_ms
                # The period never shortens a lease, even one that an earlier release did not store.
                stored_ms = max(stored_ms, granted_ms, lease.lease_ms)
            if stored_ms:
                by_token[lease.token] = stored_ms
        self._lease_count = len(by_token)
        self._announce = announce
        self.command = StoreRestartGraces(by_token)

    def stored(self) -> None:
        """Announce the periods, now that their batch has committed."""
        if self._announce is not None:
            self._telemetry.restart_graces_stored(self._lease_count, len(self._by_worker))
            self._announce(self._by_worker)
