"""How the engine and the gateways report to the supervisor. See app/control.py."""

from collections.abc import Callable
from typing import Final, Protocol, runtime_checkable

from anvilmq_broker.domain.leadership import ElectionStatus, LastBatch
from anvilmq_broker.domain.messages.demand import Demand
from anvilmq_broker.ipc.reloaded_files import Contents
from anvilmq_broker.metrics import Snapshot

EXIT_RESTART: Final = 75
"""The exit code of a child that must restart after a failover. It does not count as a crash."""


class Handler(Protocol):
    """Handles requests from the supervisor."""

    def snapshot(self) -> Snapshot:
        """Return the process's current metrics."""

    def stop(self, grace_ms: int) -> None:
        """Begin shutting down without blocking. A grace period of 0 means the supervisor exited."""


@runtime_checkable
class DemandSource(Protocol):
    """The additional request that the engine's handler supports."""

    def demand(self, queue: str) -> Demand:
        """Count the jobs in a queue that need a worker."""


@runtime_checkable
class DiskUser(Protocol):
    """The state that the engine's handler adds to its heartbeats."""

    def is_disk_full(self) -> bool:
        """Return whether a lack of disk space makes the broker refuse new jobs."""


@runtime_checkable
class RestartPreparer(Protocol):
    """The request that the engine's handler supports before a planned restart (rule 1.24)."""

    def prepare_restart(self, period_ms: int, announce: Callable[[dict[str, int]], None]) -> None:
        """Store the workers' grace periods, and then call `announce` with them, by worker ID."""


@runtime_checkable
class RestartAnnouncer(Protocol):
    """The request that a gateway's handler supports before a planned restart."""

    def announce_restart(self, periods_ms: dict[str, int]) -> None:
        """Give these workers their stored grace periods when the gateway stops."""


@runtime_checkable
class Follower(Protocol):
    """The additional request that a gateway's handler supports."""

    def follow(self, status: ElectionStatus) -> None:
        """Send requests to the given leader from now on."""


class Reporter(Protocol):
    """A child process's non-blocking connection to the supervisor.

    Register `fileno()` with a selector or event loop. Call `readable()` when it is readable. While
    `unsent` is true, call `flush()` when it is writable.
    """

    @property
    def unsent(self) -> bool:
        """Whether there is buffered output."""

    def fileno(self) -> int:
        """Return the socket's file descriptor."""

    def serve(self, handler: Handler) -> None:
        """Set the handler for the supervisor's requests."""

    def readable(self) -> None:
        """Read and handle the supervisor's pending requests."""

    def flush(self) -> None:
        """Write as much buffered output as the socket accepts."""

    def ready(self, *, serving: bool = True) -> None:
        """Report that the process has started.

        A gateway calls this again whenever it loses or regains its connection to the engine.
        """

    def election(self, status: ElectionStatus) -> None:
        """Report the engine's role and the current leader."""

    def last_batch(self, batch: LastBatch) -> None:
        """Report the last committed batch, so that the next engine can detect lost writes."""

    def link_failed(self, message: str) -> None:
        """Report why a gateway cannot connect to the leader. The next `ready` clears the error."""

    def files_loaded(self, files: dict[str, Contents]) -> None:
        """Give the supervisor new valid versions of reloaded files."""

    def stopping(self) -> None:
        """Report that the process is shutting down cleanly."""
