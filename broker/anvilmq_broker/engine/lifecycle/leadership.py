"""Takes an engine on PostgreSQL from standby to leader, and keeps checking that it still leads. See
FAILOVER.md.
"""

import math
import time
from typing import Final

import structlog
from msgspec.structs import replace

from anvilmq_broker.clock import Clock
from anvilmq_broker.domain.errors import Busy, StartupError, StoreError
from anvilmq_broker.domain.leadership import Candidate, ElectionStatus, LastBatch, LostWrites
from anvilmq_broker.engine.loop import Engine
from anvilmq_broker.ipc.link import Hello
from anvilmq_broker.ipc.reporting import Reporter
from anvilmq_broker.metrics import Snapshot
from anvilmq_broker.store.db.postgres import origin
from anvilmq_broker.store.db.postgres.database import PostgresDatabase
from anvilmq_broker.store.db.postgres.election import Election
from anvilmq_broker.store.protocol import Opening
from anvilmq_broker.store.store import SqlStore

log: Final = structlog.get_logger("anvilmq.election")

CONFIRM_INTERVAL_MS: Final = 500
"""The leader handles a request only if its last confirmation began less than this long before the
request arrived.
"""
TAKEOVER_GRACE_MS: Final = 2_000
"""Extra lease time after a takeover. It covers renewals that the previous leader granted after it
lost the lock.
"""
_POLL_S: Final = 0.25
_LEADERLESS_POLL_S: Final = 0.05
_RECONNECT_S: Final = 1.0
_MIN_LOCK_WAIT_MS: Final = 1_000
_TRANSIENT_REASONS: Final = frozenset({"database_unreachable", "database_read_only"})
_STARTING: Final = ElectionStatus(
    "starting",
    message="the engine is opening the database; if this does not finish, check whether PostgreSQL is waiting for a "
    "lock or a synchronous standby",
)
_REPLICATION_STALLED: Final = ElectionStatus(
    reason="database_replication_stalled",
    message="PostgreSQL cannot commit because no synchronous standby is responding: restore a standby, or correct "
    "synchronous_standby_names",
)
_CANNOT_EVICT: Final = (
    "this replica cannot replace a frozen leader, because its PostgreSQL role cannot see or end the leader's session: "
    "give every replica the same login, or grant it pg_read_all_stats and pg_signal_backend"
)


class Leadership:
    """One term as leader. Call `acquire`, start the engine, call `announce`, and then call `step`
    in a loop.
    """

    def __init__(
        self,
        store: SqlStore,
        candidate: Candidate,
        reporter: Reporter,
        clock: Clock,
        timeout_ms: int,
        last_batch: LastBatch | None = None,
    ) -> None:
        assert isinstance(store.database, PostgresDatabase)
        self._store = store
        self._database = store.database
        self._candidate = candidate
        self._reporter = reporter
        self._clock = clock
        self._election = Election(store.database, candidate, timeout_ms, clock)
        self._status: ElectionStatus | None = None
        self._confirm_at_ms = -math.inf
        self._last_batch = last_batch or LastBatch()
        self._page_token_key = b""
        self.superseded = False
        """Whether a newer replica has requested a handover."""

    def acquire(self, lock_wait_ms: int, *, always_check: bool = False) -> Opening:
        """Wait for the database, wait to be elected, and start the store.

        Args:
            lock_wait_ms: How long a standalone broker waits for the database's current leader to
                stop, before it gives up. A replica waits indefinitely as a standby.
            always_check: Whether to recompute the counters and check the stored data, which scans
                tables. By default, the data is checked only if there was no earlier leader.

        Raises:
            StartupError: The database cannot be used, and waiting would not help.
        """
        self._reporter.serve(_StandbyControl())
        while True:
            try:
                self._stand_by(max(lock_wait_ms, _MIN_LOCK_WAIT_MS))
                self._report(_STARTING)
                opening = self._store.start(
                    check=always_check or self._election.last_leader is None, recount=always_check
                )
                self._check_for_lost_writes(self._store.cache.seq)
                if origin.was_restored_in_place(self._database):
                    self._store.finish_restore(opening, self._clock.wall_ms(), hold=True)
                    log.warning("database_restored", requeued_jobs=len(opening.leases))
                    opening = self._store.start()
                origin.record(self._database)
                self._page_token_key = self._election.page_token_key()
            except StoreError as error:
                self._wait_out(self._store.database.startup_error(error))
            except StartupError as error:
                self._wait_out(error)
            else:
                return opening

    def describe(self, hello: Hello) -> Hello:
        """Add the details of this term to the engine's first message."""
        return replace(
            hello,
            page_token_key=self._page_token_key,
            leader=self._candidate.name,
            epoch=self._store.cache.epoch,
        )

    def announce(self, engine: Engine) -> None:
        """Direct the gateways of every replica to this engine."""
        engine.memory.leases.postpone(TAKEOVER_GRACE_MS)
        engine.confirm_leadership = self._confirm
        self._election.announce(self._store.cache.epoch, self._store.cache.seq)
        self._report(ElectionStatus("leader", self._election.leader))

    def step(self, engine: Engine) -> None:
        """Run one loop iteration, waking up in time for the next confirmation."""
        try:
            engine.step(engine.wait_ms(max(0.0, self._confirm_at_ms - self._clock.monotonic_ms())))
        except StoreError:
            self._remember(self._store.cache.seq)
            raise

    def _remember(self, number: int) -> None:
        if (batch := LastBatch(self._candidate.instance_id, number)) != self._last_batch:
            self._last_batch = batch
            self._reporter.last_batch(batch)

    def _check_for_lost_writes(self, first_batch: int) -> None:
        """Report a new leader that began behind the last batch of this replica's previous
        engine.
        """
        if (lost := self._last_batch.number - first_batch) > 0:
            text = "PostgreSQL has lost acknowledged writes in a failover or a restore; jobs may be missing or run again"
            log.error("writes_lost", transactions=lost, text=text)
            self._database.write_meta("lost_writes", LostWrites(self._clock.wall_ms(), lost))
        self._remember(0)

    def _confirm(self) -> None:
        if (now_ms := self._clock.monotonic_ms()) >= self._confirm_at_ms:
            self._remember(self._store.cache.seq)
            if not self._election.confirm(self._store.cache.seq):
                self.superseded = True
                log.info("leader_handing_over")
            self._confirm_at_ms = now_ms + CONFIRM_INTERVAL_MS

    def _stand_by(self, lock_wait_ms: int) -> None:
        election = self._election
        election.join()
        deadline_ms = self._clock.monotonic_ms() + lock_wait_ms
        while not election.poll():
            leader = election.leader
            if (
                leader
                and leader.first_batch is not None
                and leader.candidate.instance_id != self._last_batch.instance_id
            ):
                self._check_for_lost_writes(leader.first_batch)
            status = self._standby_status()
            if not status.database_available:
                # The blocked session may belong to this broker's previous engine. It ends when its
                # statement returns.
                deadline_ms = self._clock.monotonic_ms() + lock_wait_ms
            if (
                not (self._candidate.host or election.awaits_handover)
                and self._clock.monotonic_ms() > deadline_ms
            ):
                in_use = self._store.database.startup_error(Busy("the schema is locked"))
                remedy = "To run several replicas, give each one a link certificate (ANVILMQ_LINK_CERT_FILE)"
                raise StartupError(in_use.reason, f"{in_use.message}. {remedy}")
            self._report(status)
            time.sleep(_POLL_S if election.leader else _LEADERLESS_POLL_S)
            self._reporter.readable()

    def _standby_status(self) -> ElectionStatus:
        election = self._election
        if election.replication_stalled:
            return _REPLICATION_STALLED
        if election.blocking_lock:
            return ElectionStatus(
                reason="database_locked",
                message=f"the leader is waiting for {election.blocking_lock} in PostgreSQL: let that session's "
                "transaction finish, or end it with pg_terminate_backend",
            )
        return ElectionStatus(
            "standby", election.leader, message=_CANNOT_EVICT if election.cannot_evict else ""
        )

    def _wait_out(self, error: StartupError) -> None:
        self._store.stop()
        if error.reason not in _TRANSIENT_REASONS:
            raise error
        self._report(ElectionStatus(reason=error.reason, message=error.message))
        time.sleep(_RECONNECT_S)
        self._reporter.readable()

    def _report(self, status: ElectionStatus) -> None:
        """Send even an unchanged status, because it is a standby's heartbeat to the supervisor."""
        self._reporter.election(status)
        if status == self._status:
            return
        self._status = status
        if not status.database_available:
            log.error("database_unavailable", reason=status.reason, text=status.message)
        elif (leader := status.leader) is not None:
            log.info(
                "leader_elected", role=status.role, leader=leader.candidate.name, epoch=leader.epoch
            )
            if status.message:
                log.warning("failover_limited", text=status.message)


class _StandbyControl:
    """Handles the supervisor's requests until the engine is elected."""

    def snapshot(self) -> Snapshot:
        return []

    def stop(self, grace_ms: int) -> None:
        raise SystemExit(0)
