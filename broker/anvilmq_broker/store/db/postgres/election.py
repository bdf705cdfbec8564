"""Elects the engine that writes to a schema.

The leader is the session that holds the schema's advisory lock. Standbys watch that session in
pg_stat_activity and terminate (evict) it if its client stops sending statements. See
engine/FAILOVER.md for the whole protocol.
"""

# ruff: noqa: S608 - statements interpolate only constants, integers and quoted literals

import secrets
from contextlib import suppress
from typing import Any, Final, NamedTuple

import msgspec
import structlog
from psycopg.sql import quote

from anvilmq_broker.clock import Clock
from anvilmq_broker.domain.errors import Busy, Fenced, StartupError
from anvilmq_broker.domain.leadership import Candidate, Leader
from anvilmq_broker.store.db import migrations
from anvilmq_broker.store.db.postgres import origin
from anvilmq_broker.store.db.postgres.database import LOCK_CLASS, PostgresDatabase

log: Final = structlog.get_logger("anvilmq.election")

STARTUP_TIMEOUT_FACTOR: Final = 10
"""An engine that is still loading its state may be silent for this many failover timeouts."""
_MAX_TIMEOUT_DOUBLINGS: Final = 2
_STABLE_TERM_MS: Final = 60_000
"""A leader that lasts this long ends a series of evictions."""
_HANDOVER_TTL_MS: Final = 3_000
_CANDIDATE_LOCK_CLASS: Final = LOCK_CLASS + 1
"""Engines share this lock, which distinguishes them from other holders of the schema lock, such as
a migration.
"""

_SCHEMA: Final = "quote_ident(current_schema())::regnamespace::oid"
_TAKE_CANDIDATE_LOCK: Final = (
    f"SELECT pg_advisory_lock_shared({_CANDIDATE_LOCK_CLASS}, {_SCHEMA}::integer)"
)
_NOW_MS: Final = "ceil(extract(epoch FROM clock_timestamp()) * 1000)::bigint"
_LAST_ACTIVE_MS: Final = "(extract(epoch FROM state_change) * 1000)::bigint"
_WAITING_FOR_CLIENT: Final = "(wait_event_type = 'Client' AND state_change IS NOT NULL)"
_IS_STUCK: Final = "state_change < clock_timestamp() - interval '3 seconds'"
_REPLICATION_STALLED: Final = f"(wait_event = 'SyncRep' AND {_IS_STUCK})"
_WAITING_FOR_LOCK: Final = f"(wait_event_type = 'Lock' AND {_IS_STUCK})"
_CAN_EVICT: Final = "(backend_start IS NOT NULL AND (pg_has_role(usesysid, 'USAGE') OR pg_has_role('pg_signal_backend', 'USAGE')))"
_ROLES: Final = ("", "SET LOCAL ROLE NONE; ")
"""Prefixes that run a statement as the current role or as the login role. A session belongs to its
login role.
"""
_ENGINE_HOLDING_LOCK: Final = f"""
    SELECT pid FROM pg_locks
    WHERE locktype = 'advisory' AND granted AND classid IN ({LOCK_CLASS}, {_CANDIDATE_LOCK_CLASS}) AND objid = {_SCHEMA}
    AND database = (SELECT oid FROM pg_database WHERE datname = current_database())
    GROUP BY pid HAVING count(*) = 2
"""
_HANDOVER_REQUEST: Final = f"""
    SELECT value FROM meta WHERE CASE WHEN key = 'handover' THEN (value::json ->> 'expires_ms')::bigint > {_NOW_MS} END
"""


class _HandoverRequest(msgspec.Struct, frozen=True):
    candidate: Candidate
    expires_ms: int


class _Session(NamedTuple):
    pid: int
    last_active_ms: int | None
    waiting_for_client: bool | None
    replication_stalled: bool | None
    waiting_for_lock: bool | None
    can_evict: bool
    role: str


class Election:
    """One candidate's part in the election, on the connection that it will write through.

    Call `join`, then `poll` until it returns True. Then start the store, call `announce`, and call
    `confirm` regularly. Any method can raise StoreError.
    """

    def __init__(
        self, database: PostgresDatabase, candidate: Candidate, timeout_ms: int, clock: Clock
    ) -> None:
        self._db = database
        self._candidate = candidate
        self._timeout_ms = timeout_ms
        self._clock = clock
        self._supported_version = migrations.load("postgres")[-1].version
        self._version = 0
        self._requester: Candidate | None = None
        self._watched: _Session | None = None
        self._silent_since_ms = 0.0
        self._evictions = 0
        self._table_oid = 0
        self.last_leader: Leader | None = None
        """The most recently announced leader, which may have stopped since."""
        self.leader: Leader | None = None
        """The current leader, if there is one."""
        self.replication_stalled = False
        """Whether the lock holder's commit is stuck waiting for a synchronous database standby."""
        self.blocking_lock = ""
        """A description of any lock that the lock holder's statement is stuck waiting for."""
        self.cannot_evict = False
        """Whether this replica's role lacks the privileges to watch or terminate the lock holder's
        session.
        """

    def join(self) -> None:
        """Connect as a standby. Raises StartupError if the server is unreachable or unsuitable."""
        self._db.connect()
        if self._candidate.host and self._value("SHOW track_activities") == "off":
            raise StartupError(
                "database_unsupported",
                "PostgreSQL has track_activities=off, so replicas cannot detect a frozen leader: turn it on",
            )
        self._db.execute(_TAKE_CANDIDATE_LOCK)
        # A leader that freezes during a schema migration holds table locks, which must not block
        # its eviction.
        self._db.execute("SET lock_timeout = 200")

    def poll(self) -> bool:
        """Try to take the lock and return whether this succeeded. Otherwise, check on the session
        that holds it.

        Raises:
            StartupError: The schema is too new for this build, and there is no compatible leader to
                forward to.
        """
        with suppress(Busy):
            self._read_records()
        # Do not take the lock if the schema is too new for this build, or if a newer replica has
        # asked to become the leader.
        may_lead = self._version <= self._supported_version and not self._is_superseded()
        if may_lead and self._try_lock():
            return True
        holder = self._find_holder()
        self._record_holder_problems(holder)
        if self.leader is None or not self._candidate.is_compatible(self.leader.candidate):
            migrations.check_version(self._version, self._supported_version)
        if not may_lead:
            return False
        if self.awaits_handover:
            # Ask the older leader to step down.
            with suppress(Busy):
                request = _HandoverRequest(self._candidate, self._now_ms() + _HANDOVER_TTL_MS)
                self._db.write_meta("handover", request)
        # A candidate without a host is a standalone broker, which never evicts a leader.
        if holder is not None and holder.can_evict and self._candidate.host:
            self._evict_if_silent(holder)
        return False

    def _try_lock(self) -> bool:
        """Try to take the schema's lock, and return False if another session holds it."""
        # The result is NULL if the schema does not exist. That counts as success, so that the store
        # starts and reports the problem.
        acquired = self._value(f"SELECT pg_try_advisory_lock({LOCK_CLASS}, {_SCHEMA}::integer)")
        if acquired is False:
            return False
        # Each engine also holds a shared lock, taken in `join`, that marks its session as an
        # engine. That lock's key depends on the schema, which a restore may have replaced, so take
        # it again.
        self._db.execute(f"RESET lock_timeout; {_TAKE_CANDIDATE_LOCK}")
        return True

    def _record_holder_problems(self, holder: _Session | None) -> None:
        """Record whether the session that holds the lock is stuck, or cannot be evicted."""
        self.replication_stalled = bool(holder and holder.replication_stalled)
        if holder and holder.waiting_for_lock:
            self.blocking_lock = self._describe_lock(holder.pid)
        else:
            self.blocking_lock = ""
        # A candidate without a host is a standalone broker, which never needs to evict a leader.
        self.cannot_evict = bool(holder and self._candidate.host and not holder.can_evict)

    @property
    def awaits_handover(self) -> bool:
        """Whether the leader is an older, incompatible replica."""
        return self.leader is not None and self._candidate.supersedes(self.leader.candidate)

    def page_token_key(self) -> bytes:
        """Return the key that signs page tokens. It is stored so that they survive a failover."""
        key = quote(secrets.token_hex(32))
        self._db.execute(
            f"INSERT INTO meta (key, value) VALUES ('page_token_key', {key}) ON CONFLICT DO NOTHING"
        )
        return bytes.fromhex(self._value("SELECT value FROM meta WHERE key = 'page_token_key'"))

    def announce(self, epoch: int, first_batch: int | None = None) -> None:
        """Publish this candidate's address, so that the other replicas forward to it."""
        ((backend_pid, self._table_oid),) = self._db.execute(
            f"SELECT pg_backend_pid(), {origin.TABLE_OID}"
        )
        self.leader = Leader(
            self._candidate, epoch, backend_pid, self._now_ms(), self._evictions, first_batch
        )
        self._db.write_meta("leader", self.leader)

    def confirm(self, seq: int) -> bool:
        """Prove that this engine still leads, or raise Fenced. Return False if it should hand over.

        The proof is a write, because a read would still succeed on an old PostgreSQL primary after
        a database failover. A write cannot commit there, since its synchronous standby has been
        promoted. `seq` is the number of the last batch that this engine committed.
        """
        assert self.leader is not None
        rows = self._db.execute(
            f"UPDATE engine SET seq = seq WHERE id = 1 AND epoch = {self.leader.epoch} AND seq = {seq} "
            f"AND tableoid = {self._table_oid} RETURNING ({_HANDOVER_REQUEST})"
        )
        if not rows:
            raise Fenced("another replica has become the leader, or the database was restored")
        ((request,),) = rows
        self._requester = _parse_requester(request)
        return not self._is_superseded()

    def _is_superseded(self) -> bool:
        return self._requester is not None and self._requester.supersedes(self._candidate)

    def _read_records(self) -> None:
        if self._version or self._db.schema_version():
            ((self._version, leader, request),) = self._db.execute(
                f"SELECT version, (SELECT value FROM meta WHERE key = 'leader'), ({_HANDOVER_REQUEST}) "
                "FROM anvilmq_schema"
            )
            self.last_leader = msgspec.json.decode(leader, type=Leader) if leader else None
            self._requester = _parse_requester(request)

    def _find_holder(self) -> _Session | None:
        """Return the session of the engine that holds the lock, and update `leader`."""
        self.leader = None
        if (announced := self.last_leader) is not None:
            # Try this first, because reading pg_locks is expensive. The start time rules out a
            # reused process ID.
            reused = f"backend_start > to_timestamp({announced.elected_ms} / 1000.0)"
            if session := self._find_session(announced.backend_pid, f"({reused}) IS NOT TRUE"):
                self.leader = announced
                return session
        pid = self._value(f"SELECT ({_ENGINE_HOLDING_LOCK})")
        return None if pid is None else self._find_session(pid)

    def _find_session(self, pid: int, condition: str = "true") -> _Session | None:
        views = []
        for role in _ROLES:
            rows = self._db.execute(
                f"{role}SELECT pid, {_LAST_ACTIVE_MS}, {_WAITING_FOR_CLIENT}, {_REPLICATION_STALLED}, "
                f"{_WAITING_FOR_LOCK}, {_CAN_EVICT} IS TRUE, {quote(role)} "
                f"FROM pg_stat_get_activity({pid}) WHERE {condition}"
            )
            if not rows:
                return None
            if (session := _Session(*rows[0])).can_evict:
                return session
            views.append(session)
        return max(views, key=lambda view: view.last_active_ms is not None)

    def _describe_lock(self, pid: int) -> str:
        rows = self._db.execute(
            "SELECT coalesce(relation::regclass::text, 'a row'), (pg_blocking_pids(pid))[1] FROM pg_locks "
            f"WHERE pid = {pid} AND NOT granted"
        )
        return next(
            (
                f"a lock on {target} that process {other} holds"
                for target, other in rows
                if other is not None
            ),
            "",
        )

    def _evict_if_silent(self, holder: _Session) -> None:
        # An evicted session also stops waiting while it exits, so only a new statement shows that
        # it is alive.
        watched = self._watched
        if watched is None or (holder.pid, holder.last_active_ms) != (
            watched.pid,
            watched.last_active_ms,
        ):
            self._evictions = 0
        # Time that the server spends on a statement does not count, because another leader would be
        # no faster.
        if holder != watched or not holder.waiting_for_client:
            self._watched, self._silent_since_ms = holder, self._clock.monotonic_ms()
        silent_ms = self._clock.monotonic_ms() - self._silent_since_ms
        evictions, factor = 0, STARTUP_TIMEOUT_FACTOR
        if self.leader is not None:
            if (holder.last_active_ms or 0) - self.leader.elected_ms < _STABLE_TERM_MS:
                evictions = self.leader.evictions
            # A retried command that stalls every leader must eventually get enough time to finish.
            factor = 1 << min(max(evictions - 1, 0), _MAX_TIMEOUT_DOUBLINGS)
        timeout_ms = factor * self._timeout_ms
        # Count the eviction early, because another standby may perform it and this one may still
        # win the lock.
        if silent_ms > timeout_ms * 0.6:
            self._evictions = evictions + 1
        # Look for the lock separately, because the login role may not have access to the schema.
        if silent_ms < timeout_ms or self._value(f"SELECT ({_ENGINE_HOLDING_LOCK})") != holder.pid:
            return
        if self._db.execute(
            f"{holder.role}SELECT pg_terminate_backend(pid) FROM pg_stat_get_activity({holder.pid}) "
            f"WHERE {_LAST_ACTIVE_MS} = {holder.last_active_ms}"
        ):
            name = self.leader.candidate.name if self.leader else ""
            log.warning("leader_evicted", leader=name, silent_ms=round(silent_ms))
            self.leader = None

    def _now_ms(self) -> int:
        return int(self._value(f"SELECT {_NOW_MS}"))

    def _value(self, sql: str) -> Any:
        return self._db.execute(sql)[0][0]


def _parse_requester(request: str | None) -> Candidate | None:
    return msgspec.json.decode(request, type=_HandoverRequest).candidate if request else None
