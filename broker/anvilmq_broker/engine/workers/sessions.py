"""Tracks connected workers and their pools in memory.

This module neither writes nor sends. Changes that must be stored are returned as commands, and
messages for workers are added to `PendingNotices` to be sent after the commit.
"""

import math
from collections import Counter
from collections.abc import Iterator
from itertools import count
from typing import Final

from anvilmq_broker.clock import Clock
from anvilmq_broker.domain.client_ids import unscoped
from anvilmq_broker.domain.jobs.execution import HANDLER_STOP_MS
from anvilmq_broker.domain.messages import workers as worker_messages
from anvilmq_broker.domain.messages.attempts import Interrupt, LeaseOptions, WorkerIdentity
from anvilmq_broker.domain.messages.common import JobRef, LeaseRef
from anvilmq_broker.domain.messages.maintenance import Handover, Reap
from anvilmq_broker.domain.messages.workers import (
    AddCredit,
    Drained,
    DrainSession,
    DrainWorker,
    GoAway,
    ListWorkers,
    Opened,
    OpenSession,
    SessionEnded,
    WaiveRestartGrace,
    WorkerPage,
    WorkerRecord,
)
from anvilmq_broker.domain.queues import queue_scope
from anvilmq_broker.domain.state import InterruptCause
from anvilmq_broker.engine.iteration import PendingNotices
from anvilmq_broker.engine.workers.dispatch import Dispatcher, Pool
from anvilmq_broker.engine.workers.leases import Lease, Leases
from anvilmq_broker.engine.workers.missing_handlers import MissingHandlers
from anvilmq_broker.engine.workers.pollers import Pollers
from anvilmq_broker.engine.workers.worker_settings import SetbackNotices, SetLimits, WorkerLimits
from anvilmq_broker.ipc.server import Peer
from anvilmq_broker.store import protocol

RUNNER_NAME: Final = "workerpool/anvilmq-runner"
"""The worker name of the operator's runner, which gives each queue its own slots."""


class Session:
    """A worker's streaming connection through one gateway."""

    __slots__ = (
        "backlogged",
        "closed",
        "connected_at_ms",
        "draining",
        "last_seen_at_ms",
        "number",
        "peer",
        "pools",
        "reports_stopped_handlers",
        "reserved",
        "stops_at_ms",
        "supports_restart_grace",
        "unresponsive",
        "worker",
    )

    def __init__(self, peer: Peer, number: int, worker: WorkerIdentity, now_ms: int) -> None:
        self.peer = peer
        self.number = number
        self.worker = worker
        self.pools: dict[int, Pool] = {}
        self.connected_at_ms = now_ms
        self.last_seen_at_ms = now_ms
        self.draining = False
        self.backlogged = False
        self.closed = False
        self.unresponsive = False
        self.reserved = False
        self.supports_restart_grace = False
        self.reports_stopped_handlers = False
        self.stops_at_ms = math.inf
        """The monotonic time by which the worker exits, if it has said so."""


class Sessions:
    """The registry of connected workers."""

    def __init__(
        self, dispatcher: Dispatcher, leases: Leases, clock: Clock, set_limits: SetLimits
    ) -> None:
        self.pollers = Pollers(leases, clock)
        self.missing_handlers = MissingHandlers(leases, clock, self._connected_workers)
        self.setbacks = SetbackNotices()
        self.is_restarting = False
        """Whether the broker is about to restart. Sessions then get no credit and cannot open."""
        self._worker_limits = WorkerLimits(dispatcher, set_limits)
        self._dispatcher = dispatcher
        self._leases = leases
        self._clock = clock
        self._handles = count(1)
        self._by_key: dict[tuple[int, int], Session] = {}
        self._by_worker: dict[str, Session] = {}
        self._by_handle: dict[int, Session] = {}

    def __len__(self) -> int:
        return len(self._by_key)

    def open(self, peer: Peer, message: OpenSession, notices: PendingNotices) -> Reap | None:
        """Open a session, replacing any earlier session of the same worker.

        The worker lists the jobs that it is still running. This returns a command to release any
        other jobs that were sent to its earlier sessions.
        """
        if self.is_restarting:
            # Confirming a session would end the grace period that its worker has just been given.
            notices.after.append((peer, SessionEnded(message.session, "NOT_READY")))
            return None
        worker_id = message.worker.worker_id
        earlier = self._by_worker.get(worker_id)
        if earlier is not None:
            self._end(earlier)
            notices.after.append((earlier.peer, SessionEnded(earlier.number, "SESSION_REPLACED")))
        # Also close any session that has the same number on this connection.
        self.close(peer, message.session)
        session = Session(peer, message.session, message.worker, self._clock.wall_ms())
        session.supports_restart_grace = message.supports_restart_grace
        session.reports_stopped_handlers = message.reports_stopped_handlers
        for pool in message.pools:
            self._open_pool(session, pool)
        self._by_key[peer.id, message.session] = session
        self._by_worker[worker_id] = session
        self._restore_lease_options(message)
        # Renew the leases of the running jobs. An interrupt tells the worker to stop a job.
        interrupts = [
            interrupt
            for ref in message.resume
            if (interrupt := self.renew(ref, worker_id)) is not None
        ]
        notices.before.append((peer, Opened(message.session, interrupts)))
        abandoned = self._abandoned_leases(message)
        return self._release(abandoned) if abandoned else None

    def _release(self, leases: list[Lease]) -> Reap:
        """Return the command that ends the attempts which a reconnecting worker no longer runs."""
        now_ms = self._clock.monotonic_ms()
        abandoned, timed_out = [], []
        for lease in leases:
            # During a restart grace period, it is the worker that enforces the attempt's timeout.
            if lease.restart_grace_ms and lease.overdue_ms <= now_ms:
                timed_out.append(lease.ref)
            else:
                abandoned.append(lease.ref)
        return Reap(timed_out=timed_out, abandoned=abandoned)

    def _restore_lease_options(self, message: OpenSession) -> None:
        """Apply a reconnecting worker's lease options to the jobs that it is still running.

        A restart of the engine loses them, except for a lease that is longer than the default.
        """
        options_by_queue = {
            queue: pool.leases for pool in message.pools if pool.leases for queue in pool.queues
        }
        if not options_by_queue:
            return
        for ref in message.resume:
            lease = self._leases.find(ref.token)
            if lease is not None and lease.queue in options_by_queue:
                lease.adopt(options_by_queue[lease.queue])

    def _abandoned_leases(self, message: OpenSession) -> list[Lease]:
        """Return the leases that a reconnecting worker holds but does not list as running."""
        worker_id = message.worker.worker_id
        running_tokens = {ref.token for ref in message.resume}
        leases = list(self._leases.held_by(worker_id))
        # The gateway appends an identity tag to an authenticated worker's ID. Leases from before
        # authentication was enabled are stored without the tag.
        plain_id = unscoped(worker_id)
        if plain_id != worker_id:
            # A lease stored under the plain ID may belong to another client with the same ID.
            # Count it as this worker's only if the worker serves its queue.
            queues = {queue for pool in message.pools for queue in pool.queues}
            leases += [lease for lease in self._leases.held_by(plain_id) if lease.queue in queues]
        # A lease with a claim ID came from a ClaimJobs call, so it belongs to no session.
        return [
            lease for lease in leases if not lease.claim_id and lease.token not in running_tokens
        ]

    def add_credit(self, peer: Peer, message: AddCredit) -> Reap | None:
        """Allow more jobs to be sent to a session's worker pools. Unknown pools are ignored.

        This returns a command to requeue the jobs that these pools should try next.
        """
        handed_over: list[Handover] = []
        session = self._by_key.get((peer.id, message.session))
        if session is not None and not self.is_restarting:
            self._mark_responsive(session)
            for pool_id, jobs in message.credits:
                if (pool := session.pools.get(pool_id)) is not None:
                    pool.prefetch = message.prefetch.get(pool_id, 0)
                    self._dispatcher.add_credit(pool, jobs)
                    if self.missing_handlers.handovers and (job := self._hand_over(pool)):
                        handed_over.append(job)
        return Reap(handed_over=handed_over) if handed_over else None

    def _hand_over(self, pool: Pool) -> Handover | None:
        """Give the pool's next slot to a job for which another worker has no handler (rule 1.7)."""
        if pool.had_handover or not pool.credit:
            pool.had_handover = False  # Its other jobs get every second turn.
            return None
        handover = self.missing_handlers.take_handover(pool.slot.worker_id, pool.queues)
        if handover is None:
            return None
        queue, job = handover
        pool.had_handover = True
        self._dispatcher.serve_next(pool, queue)
        return job

    def drain(self, peer: Peer, message: DrainSession, notices: PendingNotices) -> None:
        """Stop assigning jobs to the pools. The `Drained` notice follows any pending deliveries."""
        session = self._by_key.get((peer.id, message.session))
        if session is None:
            return
        ids = (
            [pool_id for pool_id in message.pools if pool_id in session.pools]
            if message.pools
            else list(session.pools)
        )
        for pool_id in ids:
            self._dispatcher.revoke_credit(session.pools[pool_id])
        session.draining = session.draining or not message.pools
        if message.stops_in_ms:
            session.stops_at_ms = self._clock.monotonic_ms() + message.stops_in_ms
        notices.after.append((peer, Drained(session.number, ids)))

    def waive_restart_grace(self, peer: Peer, message: WaiveRestartGrace) -> None:
        """Exclude some of a worker's own leases from the periods of a planned restart."""
        session = self._by_key.get((peer.id, message.session))
        if session is None:
            return
        for token in message.tokens:
            lease = self._leases.find(token)
            if lease is not None and lease.worker_id == session.worker.worker_id:
                lease.waives_restart_grace = True

    def prepare_restart(self, period_ms: int) -> dict[str, int]:
        """Stop all deliveries, and return the grace period of each worker that can have one."""
        self.is_restarting = True
        now_ms = self._clock.monotonic_ms()
        periods_ms = {}
        for worker_id, session in self._by_worker.items():
            for pool in session.pools.values():
                self._dispatcher.revoke_credit(pool)
            remaining_ms = session.stops_at_ms - now_ms
            if session.supports_restart_grace and remaining_ms > 0:
                periods_ms[worker_id] = math.ceil(min(period_ms, remaining_ms))
        return periods_ms

    def close(self, peer: Peer, number: int) -> None:
        """Close a session and discard its credit. Its leases remain for the worker to resume."""
        session = self._by_key.get((peer.id, number))
        if session is not None:
            self._leases.await_reports(self._leases.held_by(session.worker.worker_id))
            self._end(session)

    def seen(self, peer: Peer, number: int) -> None:
        """Record that the gateway received a message from the worker."""
        session = self._by_key.get((peer.id, number))
        if session is not None:
            session.last_seen_at_ms = self._clock.wall_ms()
            self._mark_responsive(session)

    def mark_unresponsive(self, lease: Lease) -> None:
        """Pause deliveries to the holder of an expired lease until it sends another message.

        The worker may be frozen with its stream still open. Redelivering the job to it would stall
        repeatedly and eventually fail the job.
        """
        session = self.by_lease(lease)
        if session is not None:
            session.unresponsive = True
            self._update_paused(session)

    def backlog(self, peer: Peer, number: int, *, full: bool) -> None:
        """Pause deliveries while the worker's send buffer is full, and resume them when it catches
        up.
        """
        session = self._by_key.get((peer.id, number))
        if session is not None:
            session.backlogged = full
            self._update_paused(session)

    def reserve(self, session: Session, *, is_reserved: bool) -> None:
        """Pause or resume deliveries to a worker that is to run one job alone."""
        session.reserved = is_reserved
        self._update_paused(session)

    def drop_peer(self, peer: Peer) -> None:
        """Close all sessions of a disconnected gateway."""
        for session in [session for session in self._by_key.values() if session.peer is peer]:
            self._end(session)

    def request_drain(self, message: DrainWorker, notices: PendingNotices) -> bool:
        """Ask a worker to finish its jobs and disconnect. Return False if it has no session."""
        session = self._by_worker.get(message.worker_id)
        if session is None:
            return False
        notices.after.append((session.peer, GoAway(session.number, message.reason, True)))
        return True

    def renew(self, ref: LeaseRef, worker_id: str) -> Interrupt | None:
        """Renew a lease. Return an interrupt if it is lost, the attempt timed out, or the job is
        being cancelled.
        """
        if (session := self._by_worker.get(worker_id)) is not None:
            self._mark_responsive(session)
        lease = self._leases.renew(ref, worker_id, self._clock.monotonic_ms())
        if lease is None:
            return Interrupt(ref.number, ref.created_ms, ref.token, InterruptCause.LEASE_LOST)
        # The attempt has timed out, and keeps its lease only until its handler stops.
        if lease.is_stopping:
            if lease.blocks_group and self._reports_stop(lease):
                self._leases.await_stop(lease, self._clock.monotonic_ms() + HANDLER_STOP_MS)
            return Interrupt(ref.number, ref.created_ms, ref.token, InterruptCause.ATTEMPT_TIMEOUT)
        if lease.cancel is None:
            return None
        return Interrupt(
            ref.number, ref.created_ms, ref.token, InterruptCause.CANCEL_REQUESTED, lease.cancel
        )

    def stoppable(self, timed_out: list[Lease]) -> list[str]:
        """Return the tokens of the newly timed-out attempts whose handlers can be waited for."""
        return [
            lease.token
            for lease in timed_out
            if not lease.is_stopping and self._reports_stop(lease)
        ]

    def disconnected(self, timed_out: list[Lease]) -> dict[str, int]:
        """Return the time left on the newly timed-out leases whose workers may still reconnect."""
        now_ms = self._clock.monotonic_ms()
        return {
            lease.token: math.ceil(lease.expires_ms - now_ms)
            for lease in timed_out
            if not (lease.is_stopping or lease.claim_id or lease.worker_id in self._by_worker)
            and lease.expires_ms > now_ms
        }

    def _reports_stop(self, lease: Lease) -> bool:
        session = self._by_worker.get(lease.worker_id)
        return session is not None and session.reports_stopped_handlers and not lease.claim_id

    def slot(
        self, worker: WorkerIdentity, claim_id: str = "", leases: LeaseOptions | None = None
    ) -> protocol.Slot:
        """Create a `Slot` with a unique `handle`, which routes started jobs back to the worker."""
        return protocol.Slot(
            worker.worker_id, claim_id, next(self._handles), leases, worker.supports_patches
        )

    def by_handle(self, handle: int) -> Session | None:
        """Return the open session that has a worker pool with this `Slot.handle`, if any."""
        return self._by_handle.get(handle)

    def by_lease(self, lease: Lease) -> Session | None:
        """Return the session of the lease's holder, if it has one."""
        return None if lease.claim_id else self._by_worker.get(lease.worker_id)

    def is_served(self, queue: str) -> bool:
        """Return whether the queue has a worker, with or without a session (rule 1.25)."""
        return bool(self._dispatcher.pools(queue)) or any(self.pollers.serving(queue))

    def available_workers(self, queue: str) -> Iterator[str]:
        """Yield the workers that get the queue's jobs when they have a free slot. A worker may be
        repeated.
        """
        for pool in self._dispatcher.pools(queue):
            session = self._by_handle.get(pool.slot.handle)
            if not (pool.paused or pool.peer.congested or (session and session.draining)):
                yield pool.slot.worker_id
        yield from self.pollers.serving(queue)

    def _connected_workers(self, queue: str) -> Iterator[str]:
        """Yield the queue's workers, including the busy ones. A worker may be repeated."""
        for pool in self._dispatcher.pools(queue):
            session = self._by_handle.get(pool.slot.handle)
            if session is None or not session.draining:
                yield pool.slot.worker_id
        yield from self.pollers.serving(queue)

    def share_holders(self, queue: str) -> tuple[JobRef, ...]:
        """Return the three oldest running jobs of a queue that has used up its share of the
        operator's runner.
        """
        held: list[tuple[int, int]] = []
        for pool in self._dispatcher.pools(queue):
            session = self._by_handle.get(pool.slot.handle)
            if pool.credit or session is None or session.worker.name != RUNNER_NAME:
                return ()
            leases = self._leases.held_by(pool.slot.worker_id)
            held += [(lease.number, lease.created_ms) for lease in leases if lease.queue == queue]
        return tuple(JobRef(*job) for job in sorted(held)[:3])

    def worker_counts(self) -> Counter[str]:
        """Count the workers that serve each queue."""
        return Counter(queue for queue, _ in self.by_queue())

    def by_queue(self) -> Iterator[tuple[str, bool]]:
        """Yield (queue, whether the worker is draining) once for each queue of each worker."""
        is_draining = dict.fromkeys(self.pollers.by_queue(), False)
        for session in self._by_key.values():
            for pool in session.pools.values():
                for queue in pool.queues:
                    is_draining[queue, session.worker.worker_id] = session.draining
        for (queue, _), draining in is_draining.items():
            yield queue, draining

    def credit_by_queue(self) -> Iterator[tuple[str, int]]:
        """Yield a (queue, unused credit) pair for each queue of each pool."""
        for session in self._by_key.values():
            for pool in session.pools.values():
                for queue in pool.queues:
                    yield queue, pool.credit

    def list_workers(self, query: ListWorkers) -> WorkerPage:
        """Return a page of the workers, with or without a session, ordered by worker ID."""
        records = self.pollers.records()
        records |= {
            session.worker.worker_id: self._record(session) for session in self._by_key.values()
        }
        names = sorted(
            name
            for name, record in records.items()
            if name > query.after and _is_listed(record, query)
        )
        page = names[: query.limit]
        return WorkerPage(
            [records[name] for name in page], page[-1] if len(names) > len(page) else ""
        )

    def _open_pool(self, session: Session, pool: worker_messages.Pool) -> None:
        opened = Pool(
            pool.id, session.peer, pool.queues, self.slot(session.worker, leases=pool.leases)
        )
        opened.concurrency = pool.concurrency
        session.pools[pool.id] = opened
        self._by_handle[opened.slot.handle] = session
        self._dispatcher.open(opened, pool.handlers)
        self._worker_limits.open(opened, pool.rate_limit)
        if pool.report_failures:
            self.setbacks.open(opened, session.number)

    def _mark_responsive(self, session: Session) -> None:
        if session.unresponsive:
            session.unresponsive = False
            self._update_paused(session)

    def _update_paused(self, session: Session) -> None:
        is_paused = session.unresponsive or session.backlogged or session.reserved
        update = self._dispatcher.pause if is_paused else self._dispatcher.resume
        for pool in session.pools.values():
            update(pool)

    def _end(self, session: Session) -> None:
        session.closed = True
        self._by_key.pop((session.peer.id, session.number), None)
        if self._by_worker.get(session.worker.worker_id) is session:
            del self._by_worker[session.worker.worker_id]
            self.missing_handlers.forget(session.worker.worker_id)
        for pool in session.pools.values():
            self._by_handle.pop(pool.slot.handle, None)
            self._dispatcher.close(pool)
            self._worker_limits.close(pool)
            self.setbacks.close(pool)

    def _record(self, session: Session) -> WorkerRecord:
        pools = session.pools.values()
        return WorkerRecord(
            session.worker,
            [worker_messages.Pool(pool.id, pool.queues, pool.concurrency) for pool in pools],
            self._leases.count_held_by(session.worker.worker_id),
            sum(pool.credit for pool in pools),
            session.connected_at_ms,
            session.last_seen_at_ms,
            session.draining,
            True,
        )


def _is_listed(record: WorkerRecord, query: ListWorkers) -> bool:
    queues = [queue for pool in record.pools for queue in pool.queues]
    return (not query.queue or query.queue in queues) and (
        query.allowed is None or any(queue_scope.allowed(queue, query.allowed) for queue in queues)
    )
