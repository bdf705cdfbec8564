"""The control protocol between the supervisor and its child processes.

Messages are lines of JSON on a socket pair that the child inherits. The supervisor sends `Start`
first. If the socket closes, the supervisor has exited and the child must stop immediately.
"""

import contextlib
import socket
from typing import Final

import msgspec

from anvilmq_broker.app.settings import Settings
from anvilmq_broker.domain.leadership import ElectionStatus, LastBatch
from anvilmq_broker.domain.messages.demand import Demand
from anvilmq_broker.ipc.reloaded_files import Contents
from anvilmq_broker.ipc.remote import Credentials
from anvilmq_broker.ipc.reporting import (
    DemandSource,
    DiskUser,
    Follower,
    Handler,
    RestartAnnouncer,
    RestartPreparer,
)
from anvilmq_broker.metrics import Snapshot

EXIT_STARTUP_ERROR: Final = 78
_READ_BYTES: Final = 65_536


class Start(msgspec.Struct, frozen=True, tag="start"):
    """The first message to a child, which configures it.

    Attributes:
        role: Either "engine" or "gateway".
        index: The gateway's number, starting at 0.
        engine_socket: The path of the engine's Unix socket.
        grpc_port: The port that the gateways share with SO_REUSEPORT. It is never 0.
        link_port: The port on which the supervisor accepts other replicas, or 0 if there are none.
        valid_files: The last valid version of each reloaded file, for use if it is now invalid.
    """

    role: str
    index: int
    settings: Settings
    engine_socket: str
    grpc_host: str
    grpc_port: int
    link_port: int = 0
    valid_files: dict[str, Contents] = {}
    last_batch: LastBatch | None = None

    @property
    def process(self) -> str:
        """The name of the process in logs and metrics."""
        return self.role if self.role == "engine" else f"{self.role}-{self.index}"


class Ping(msgspec.Struct, frozen=True, tag="ping"):
    """Requests a `Pong` with the same number, and optionally metrics or a queue's demand."""

    number: int
    metrics: bool = False
    demand_queue: str = ""


class PrepareRestart(msgspec.Struct, frozen=True, tag="prepare_restart"):
    """Asks the engine to stop delivering and store a grace period. It returns `RestartGraces`."""

    period_ms: int


class RestartGraces(msgspec.Struct, frozen=True, tag="restart_graces"):
    """The stored grace periods, by worker ID. The supervisor passes them from the engine to the
    gateways.
    """

    periods_ms: dict[str, int]


class Stop(msgspec.Struct, frozen=True, tag="stop"):
    """Asks the child to finish its open requests within the grace period and exit."""

    grace_ms: int


class Ready(msgspec.Struct, frozen=True, tag="ready"):
    """Reports that the child has started. A gateway resends it when it loses or regains its engine
    connection.
    """

    serving: bool = True


class Pong(msgspec.Struct, frozen=True, tag="pong"):
    """The response to a `Ping`."""

    number: int
    metrics: Snapshot = []
    demand: Demand | None = None
    disk_full: bool = False


class LinkFailed(msgspec.Struct, frozen=True, tag="link_failed"):
    """Reports why a gateway cannot connect to the leader on another replica."""

    message: str


class FilesLoaded(msgspec.Struct, frozen=True, tag="files_loaded"):
    """Reports new valid versions of the files that a gateway reloads."""

    files: dict[str, Contents]


class Stopping(msgspec.Struct, frozen=True, tag="stopping"):
    """Reports that the child is shutting down cleanly."""


class Fatal(msgspec.Struct, frozen=True, tag="fatal"):
    """Reports why the child is exiting. `reason` is a snake_case code, and `message` explains how
    to fix it.
    """

    reason: str
    message: str


ToChild = Start | Ping | PrepareRestart | RestartGraces | Stop | ElectionStatus
FromChild = (
    Ready
    | Pong
    | LinkFailed
    | FilesLoaded
    | Stopping
    | Fatal
    | ElectionStatus
    | LastBatch
    | RestartGraces
)


def camel_case(reason: str) -> str:
    """Convert a snake_case reason to the form that Kubernetes conditions use."""
    return "".join(word.capitalize() for word in reason.split("_"))


def link_credentials(settings: Settings) -> Credentials | None:
    """Return the files for connections between replicas, or None if the broker runs alone."""
    if not settings.link_cert_file:
        return None
    return Credentials(settings.link_cert_file, settings.link_key_file, settings.link_ca_file)


class ControlChannel:
    """The child's end of the socket, which implements `Reporter`. Only `receive_start` and `fatal`
    block.
    """

    def __init__(self, sock: socket.socket) -> None:
        self._sock = sock
        self._received = b""
        self._unsent = bytearray()
        self._handler: Handler | None = None
        self._decoder = msgspec.json.Decoder(ToChild)
        self._encoder = msgspec.json.Encoder()

    @classmethod
    def inherited(cls, descriptor: int) -> ControlChannel:
        """Create a channel from an inherited file descriptor."""
        return cls(socket.socket(fileno=descriptor))

    @property
    def unsent(self) -> bool:
        return bool(self._unsent)

    def fileno(self) -> int:
        return self._sock.fileno()

    def receive_start(self) -> Start:
        """Wait for the Start message. Raises EOFError if the supervisor has exited."""
        while b"\n" not in self._received:
            data = self._sock.recv(_READ_BYTES)
            if not data:
                raise EOFError("the supervisor has exited")
            self._received += data
        line, self._received = self._received.split(b"\n", 1)
        self._sock.setblocking(False)
        start = self._decoder.decode(line)
        assert isinstance(start, Start), start
        return start

    def serve(self, handler: Handler) -> None:
        """Set the handler, and process any requests that arrived with the Start message."""
        self._handler = handler
        self._respond(b"")

    def readable(self) -> None:
        assert self._handler is not None, "call serve() first"
        try:
            data = self._sock.recv(_READ_BYTES)
        except BlockingIOError:
            return
        except OSError:
            data = b""
        if data:
            self._respond(data)
        else:
            self._handler.stop(0)

    def _respond(self, data: bytes) -> None:
        assert self._handler is not None
        *lines, self._received = (self._received + data).split(b"\n")
        for line in lines:
            match self._decoder.decode(line):
                case Ping() as ping if ping.demand_queue and isinstance(
                    self._handler, DemandSource
                ):
                    self._send(Pong(ping.number, demand=self._handler.demand(ping.demand_queue)))
                case Ping() as ping:
                    metrics = self._handler.snapshot() if ping.metrics else []
                    disk_full = isinstance(self._handler, DiskUser) and self._handler.is_disk_full()
                    self._send(Pong(ping.number, metrics, disk_full=disk_full))
                case PrepareRestart(period_ms) if isinstance(self._handler, RestartPreparer):
                    self._handler.prepare_restart(period_ms, self._restart_prepared)
                case RestartGraces(periods_ms) if isinstance(self._handler, RestartAnnouncer):
                    self._handler.announce_restart(periods_ms)
                case Stop() as stop:
                    self._handler.stop(stop.grace_ms)
                case ElectionStatus() as status if isinstance(self._handler, Follower):
                    self._handler.follow(status)
                case Start():
                    pass

    def _restart_prepared(self, periods_ms: dict[str, int]) -> None:
        self._send(RestartGraces(periods_ms))

    def ready(self, *, serving: bool = True) -> None:
        self._send(Ready(serving))

    def election(self, status: ElectionStatus) -> None:
        self._send(status)

    def last_batch(self, batch: LastBatch) -> None:
        self._send(batch)

    def link_failed(self, message: str) -> None:
        self._send(LinkFailed(message))

    def files_loaded(self, files: dict[str, Contents]) -> None:
        self._send(FilesLoaded(files))

    def stopping(self) -> None:
        self._send(Stopping())

    def _send(self, message: FromChild) -> None:
        self._unsent += self._encoder.encode(message) + b"\n"
        self.flush()

    def flush(self) -> None:
        """Write as much buffered output as possible. A closed socket is detected by the next
        `readable` call.
        """
        try:
            while self._unsent:
                del self._unsent[: self._sock.send(self._unsent)]
        except BlockingIOError:
            pass
        except OSError:
            self._unsent.clear()

    def fatal(self, reason: str, message: str) -> None:
        """Report a fatal error, waiting up to one second for it to be sent."""
        self._sock.settimeout(1.0)
        self._unsent += self._encoder.encode(Fatal(reason, message)) + b"\n"
        with contextlib.suppress(OSError):
            self._sock.sendall(self._unsent)
        self._unsent.clear()

    def close(self) -> None:
        """Close the connection. This is idempotent."""
        self._sock.close()
