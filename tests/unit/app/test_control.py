"""The control protocol between the supervisor and a child, over a real socket pair."""

import socket
from collections.abc import Iterator

import msgspec
import pytest

from anvilmq_broker.app import settings as app_settings
from anvilmq_broker.app.control import (
    ControlChannel,
    Fatal,
    FromChild,
    Ping,
    Pong,
    Ready,
    Start,
    Stop,
    Stopping,
    ToChild,
)
from anvilmq_broker.metrics import Counter, Snapshot


class Supervisor:
    """The supervisor's end of the socket, with blocking I/O."""

    def __init__(self, sock: socket.socket) -> None:
        self._sock = sock
        self._file = sock.makefile("rb")
        self._decoder = msgspec.json.Decoder(FromChild)

    def send(self, *messages: ToChild) -> None:
        """Send the messages in a single write."""
        self._sock.sendall(b"".join(msgspec.json.encode(message) + b"\n" for message in messages))

    def receive(self) -> FromChild:
        """Return the next message."""
        replies: FromChild = self._decoder.decode(self._file.readline())
        return replies

    def close(self) -> None:
        self._file.close()
        self._sock.close()


class Child:
    """A handler that records stop requests."""

    def __init__(self, snapshot: Snapshot) -> None:
        self._snapshot = snapshot
        self.stops: list[int] = []

    def snapshot(self) -> Snapshot:
        return self._snapshot

    def stop(self, grace_ms: int) -> None:
        self.stops.append(grace_ms)


@pytest.fixture
def ends() -> Iterator[tuple[Supervisor, ControlChannel]]:
    """Provide both ends of a control channel."""
    parent_socket, child_socket = socket.socketpair()
    supervisor, channel = Supervisor(parent_socket), ControlChannel(child_socket)
    yield supervisor, channel
    supervisor.close()
    channel.close()


def _start() -> Start:
    settings = app_settings.read([], {"ANVILMQ_AUTH": "none", "ANVILMQ_GATEWAYS": "2"})
    return Start("gateway", 1, settings, "/tmp/engine.sock", "127.0.0.1", 50051)


def test_a_child_is_started_with_all_settings(ends: tuple[Supervisor, ControlChannel]) -> None:
    supervisor, channel = ends
    supervisor.send(_start(), Ping(1))
    assert channel.receive_start() == _start()
    assert _start().process == "gateway-1"


def test_requests_sent_together_with_start_are_handled(
    ends: tuple[Supervisor, ControlChannel],
) -> None:
    supervisor, channel = ends
    supervisor.send(_start(), Ping(1), Stop(5_000))
    channel.receive_start()
    child = Child([])
    channel.serve(child)
    assert supervisor.receive() == Pong(1)
    assert child.stops == [5_000]


def test_child_reports_its_status_and_metrics(ends: tuple[Supervisor, ControlChannel]) -> None:
    supervisor, channel = ends
    supervisor.send(_start())
    channel.receive_start()
    counter = Counter("c_total", "Counts.", "queue")
    counter.add(("mail",), 3)
    channel.serve(Child([counter.family()]))
    channel.ready()
    channel.ready(serving=False)
    supervisor.send(Ping(1), Ping(2, metrics=True))
    channel.readable()
    channel.stopping()
    assert [supervisor.receive() for _ in range(5)] == [
        Ready(),
        Ready(serving=False),
        Pong(1),
        Pong(2, [counter.family()]),
        Stopping(),
    ]


def test_large_message_is_sent_as_the_socket_drains(
    ends: tuple[Supervisor, ControlChannel],
) -> None:
    supervisor, channel = ends
    supervisor.send(_start())
    channel.receive_start()
    channel.link_failed("x" * 5_000_000)
    assert channel.unsent
    supervisor._sock.setblocking(False)
    received = b""
    while channel.unsent or not received.endswith(b"\n"):
        received += supervisor._sock.recv(1 << 20)
        channel.flush()
    assert len(received) > 5_000_000


def test_fatal_error_reaches_the_supervisor(ends: tuple[Supervisor, ControlChannel]) -> None:
    supervisor, channel = ends
    supervisor.send(_start())
    channel.receive_start()
    channel.fatal("lock_held", "another broker holds the directory")
    channel.close()
    assert supervisor.receive() == Fatal("lock_held", "another broker holds the directory")


def test_child_stops_immediately_when_the_supervisor_exits(
    ends: tuple[Supervisor, ControlChannel],
) -> None:
    supervisor, channel = ends
    supervisor.send(_start())
    channel.receive_start()
    child = Child([])
    channel.serve(child)
    supervisor.close()
    channel.readable()
    channel.ready()
    assert child.stops == [0]


def test_a_child_without_a_supervisor_does_not_start(
    ends: tuple[Supervisor, ControlChannel],
) -> None:
    supervisor, channel = ends
    supervisor.close()
    with pytest.raises(EOFError):
        channel.receive_start()
