"""Handles the storage RPCs and maintenance mode (rule 8.3)."""

from collections.abc import Callable
from typing import Final, Protocol

from msgspec.structs import replace

from anvilmq_broker.domain.commands import QueryResult
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.messages import storage
from anvilmq_broker.domain.messages.common import Done
from anvilmq_broker.domain.state import WaitReason
from anvilmq_broker.engine.metrics.telemetry import Telemetry
from anvilmq_broker.engine.workers.dispatch import Dispatcher
from anvilmq_broker.ipc import link
from anvilmq_broker.ipc.server import Hub, Peer
from anvilmq_broker.metrics import Snapshot
from anvilmq_broker.store.store import SqlStore

_MAINTENANCE_REQUIRED: Final = Rejection(
    "MAINTENANCE_REQUIRED",
    "compaction requires maintenance mode; run `anvilmq admin compact`, which turns it on",
)


class FileTasks(Protocol):
    """Runs the backups and compactions of a file database."""

    @property
    def blocks_writes(self) -> bool:
        """Whether the engine must postpone all writes until the current task ends."""

    def request(self, query: storage.FileQuery, respond: Callable[[QueryResult], None]) -> None:
        """Start a task, and call `respond` when it ends."""

    def step(self, wrote: bool) -> None:
        """Start and finish tasks. The engine calls this in every iteration, and reports whether it
        committed.
        """

    def wait_ms(self, longest_ms: float) -> float:
        """Return how long the engine can wait before calling `step`."""

    def describe(self, info: storage.StorageInfo) -> storage.StorageInfo:
        """Add disk usage and the state of backups to the row counts in `info`."""

    def snapshot(self) -> Snapshot:
        """Return the backup metrics."""

    def close(self) -> None:
        """Cancel the running task."""


class NoFileTasks:
    """Implements FileTasks for a store that has no database file."""

    blocks_writes = False

    def __init__(self, store: str = "memory") -> None:
        self._store = store

    def request(self, query: storage.FileQuery, respond: Callable[[QueryResult], None]) -> None:
        if self._store != "postgres":
            message = (
                "the memory store has no database file; start the broker with ANVILMQ_STORE=libsql"
            )
        elif not isinstance(query, storage.CompactStorage):
            message = "the broker does not back up PostgreSQL; use pg_dump, pg_basebackup or your provider's backups"
        else:
            message = (
                "the broker does not compact PostgreSQL; rely on autovacuum, or use VACUUM FULL"
            )
        respond(Rejection("STORE_UNSUPPORTED", message))

    def step(self, wrote: bool) -> None:
        pass

    def wait_ms(self, longest_ms: float) -> float:
        return longest_ms

    def describe(self, info: storage.StorageInfo) -> storage.StorageInfo:
        return info

    def snapshot(self) -> Snapshot:
        return []

    def close(self) -> None:
        pass


class StorageService:
    """Executes storage queries between batches.

    Attributes:
        maintenance_reason: The administrator's reason, which can be empty, or None outside
            maintenance mode.
    """

    def __init__(
        self,
        store: SqlStore,
        tasks: FileTasks,
        hub: Hub,
        dispatcher: Dispatcher,
        telemetry: Telemetry,
        is_disk_full: Callable[[], bool],
    ) -> None:
        self._is_disk_full = is_disk_full
        self._store = store
        self._tasks = tasks
        self._hub = hub
        self._dispatcher = dispatcher
        self._telemetry = telemetry
        self.maintenance_reason: str | None = None

    def execute(self, peer: Peer, call: int, query: storage.StorageQuery, now_ms: int) -> None:
        """Execute a query. The response to a backup or compaction is sent when it ends."""

        def respond(result: QueryResult) -> None:
            peer.send(link.encode_response(call, result))
            self._hub.flush()

        match query:
            case storage.GetStorageInfo():
                counts = self._store.query(query, now_ms)
                assert isinstance(counts, storage.StorageInfo)
                respond(replace(self._tasks.describe(counts), disk_full=self._is_disk_full()))
            case storage.SetMaintenance(enabled, reason):
                self.maintenance_reason = reason if enabled else None
                suspended = self._dispatcher.suspended
                (suspended.add if enabled else suspended.discard)(WaitReason.MAINTENANCE)
                self._telemetry.maintenance_changed(enabled, reason)
                respond(Done())
            case storage.CompactStorage() if (
                self.maintenance_reason is None and self._store.sizes() is not None
            ):
                respond(_MAINTENANCE_REQUIRED)
            case _:
                self._tasks.request(query, respond)

    def accepts_jobs(self) -> bool:
        """Return whether new jobs have space, and there is no maintenance mode or restore hold."""
        return not self._dispatcher.suspended and self._store.accepts_adds()
