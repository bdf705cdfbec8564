"""Runs a suspect's last start alone on its worker, so that another job's crash cannot fail it (rule
1.14).

The worker is reserved, which stops its deliveries. The suspect starts once the worker's other jobs
have ended, and the reservation ends with the suspect. Both waits are limited, because a job can run
for hours or wait for another one.
"""

from collections.abc import Sequence
from typing import Final

import msgspec

from anvilmq_broker.clock import Clock
from anvilmq_broker.engine.metrics.telemetry import Telemetry
from anvilmq_broker.engine.workers.dispatch import Dispatcher, Pool
from anvilmq_broker.engine.workers.leases import Leases
from anvilmq_broker.engine.workers.sessions import Session, Sessions
from anvilmq_broker.store import protocol
from anvilmq_broker.store.batch import SqlBatch

RESERVE_MS: Final = 30_000
"""The longest wait for the worker's other jobs, and then for the suspect."""


class _Reservation(msgspec.Struct):
    queue: str
    pool: Pool
    until_ms: float
    has_started: bool = False


class LastStarts:
    """Tracks the workers that are reserved for a suspect."""

    def __init__(
        self,
        dispatcher: Dispatcher,
        sessions: Sessions,
        leases: Leases,
        clock: Clock,
        telemetry: Telemetry,
    ) -> None:
        self._dispatcher, self._sessions, self._leases = dispatcher, sessions, leases
        self._clock, self._telemetry = clock, telemetry
        self._reserved: dict[Session, _Reservation] = {}
        self._starting: _Reservation | None = None
        self._overdue: set[str] = set()
        """Queues whose reserved worker could start no job, perhaps because of a limit. Their next
        suspect takes any slot.
        """

    def admit(self, queue: str, slots: Sequence[protocol.Slot]) -> bool:
        """Implement `protocol.AdmitLastStart`."""
        if self._starting is not None:
            self._starting.has_started = True
            return True
        # A caller of ClaimJobs has no session, and decides for itself how many jobs it runs.
        if queue in self._overdue or self._sessions.by_handle(slots[0].handle) is None:
            self._overdue.discard(queue)
            return True
        if not any(one.queue == queue and not one.has_started for one in self._reserved.values()):
            for slot in sorted(slots, key=lambda slot: self._leases.count_held_by(slot.worker_id)):
                session, pool = (
                    self._sessions.by_handle(slot.handle),
                    self._dispatcher.find(slot.handle),
                )
                if session is not None and pool is not None and session not in self._reserved:
                    self._reserved[session] = _Reservation(
                        queue, pool, self._clock.monotonic_ms() + RESERVE_MS
                    )
                    self._sessions.reserve(session, is_reserved=True)
                    self._telemetry.worker_reserved(slot.worker_id, queue)
                    break
        return False

    def next_ms(self) -> float | None:
        """Return the monotonic time at which the next wait ends."""
        return min(one.until_ms for one in self._reserved.values()) if self._reserved else None

    def is_due(self) -> bool:
        """Return whether a wait is over."""
        return bool(self._reserved and self._due())

    def _due(self) -> list[Session]:
        return [
            session
            for session, one in self._reserved.items()
            if session.closed
            or one.until_ms <= self._clock.monotonic_ms()
            or (
                not self._leases.count_held_by(session.worker.worker_id)
                and (one.has_started or one.pool.credit)
            )
        ]

    def advance(self, batch: SqlBatch, effects: list[protocol.Effect]) -> None:
        """Start the suspects whose workers are ready, and end other reservations that are due."""
        for session in self._due():
            reservation = self._reserved[session]
            if (
                reservation.has_started
                or session.closed
                or not self._start(batch, session, reservation, effects)
            ):
                del self._reserved[session]
                self._sessions.reserve(session, is_reserved=False)

    def _start(
        self,
        batch: SqlBatch,
        session: Session,
        reservation: _Reservation,
        effects: list[protocol.Effect],
    ) -> bool:
        """Start the queue's next job on the worker. Return whether that was a last start."""
        pool, started = reservation.pool, []
        if pool.credit and not (session.unresponsive or self._dispatcher.suspended):
            self._starting = reservation
            try:
                started = batch.claim(reservation.queue, [pool.slot])
            finally:
                self._starting = None
        if not started:
            self._overdue.add(reservation.queue)
        effects += started
        pool.credit -= len(started)
        reservation.until_ms = self._clock.monotonic_ms() + RESERVE_MS
        return reservation.has_started
