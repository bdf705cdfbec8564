"""The engine's side of the gateway connections.

A hub buffers incoming frames, hands them to the engine round robin, and sends the responses once
per loop iteration. It never decodes them. `SocketHub` uses a Unix socket, and `InprocHub` serves
clients in the same process.

A peer is one gateway connection, and a hub is the set of all peers.
"""

import contextlib
import os
import selectors
import socket
import struct
import sys
from collections import deque
from collections.abc import Callable
from pathlib import Path
from typing import Final

from anvilmq_broker.ipc import link
from anvilmq_broker.ipc.reporting import Reporter

READ_BYTES: Final = 1 << 20
"""Maximum size of one read, so that a single peer cannot monopolize the loop."""
MAX_BUFFERED_BYTES: Final = link.MAX_IN_FLIGHT_BYTES
"""Maximum buffered input per peer. Further input stays in the socket."""
CONGESTED_BYTES: Final = 8 << 20
"""A peer's workers receive no more jobs while its buffered output exceeds this size."""
SATURATED_BYTES: Final = 20 << 20
"""A peer's requests wait while its buffered output exceeds this size, because their responses would
add to it.
"""
_UCRED: Final = struct.Struct("3i")


class Peer:
    """The buffers for one gateway connection. Complete frames can still be read after it closes."""

    __slots__ = ("_buffered", "_claimed", "_out", "_unsent", "closed", "frames", "id")

    def __init__(self, id: int) -> None:
        self.id = id
        self.frames: deque[bytes] = deque()
        self.closed = False
        self._buffered = 0
        self._out: list[bytes] = []
        self._unsent = 0
        self._claimed = 0

    @property
    def congested(self) -> bool:
        """Whether the output buffer is over its limit."""
        return self._unsent > CONGESTED_BYTES

    @property
    def saturated(self) -> bool:
        """Whether the output buffer is too full for more responses."""
        return self._unsent > SATURATED_BYTES and not self.closed

    @property
    def full(self) -> bool:
        """Whether the input buffer has reached its limit."""
        return self._buffered >= MAX_BUFFERED_BYTES

    @property
    def unsent_claim_bytes(self) -> int:
        """An estimate of the claimed payloads in the output. Any write lowers it, so queries cannot
        starve claims.
        """
        return min(self._claimed, self._unsent)

    def record_claim(self, size: int) -> None:
        """Record that a response with `size` bytes of claimed payloads is about to be queued."""
        self._claimed += size

    def hold(self, payload: bytes) -> None:
        """Buffer a received frame."""
        self.frames.append(payload)
        self._buffered += len(payload)

    def pop(self) -> bytes:
        """Remove and return the oldest received frame."""
        payload = self.frames.popleft()
        self._buffered -= len(payload)
        return payload

    def send(self, frame: bytes) -> None:
        """Queue a frame to be sent when the hub is flushed."""
        if not self.closed:
            self._out.append(frame)
            self._unsent += len(frame)

    def gather(self) -> bytes:
        """Remove the queued frames and return them as one byte string."""
        out = self._out
        data = out[0] if len(out) == 1 else b"".join(out)
        out.clear()
        return data

    @property
    def queued(self) -> bool:
        """Whether any frames have been queued since the last call to `gather`."""
        return bool(self._out)

    def sent(self, count: int) -> None:
        """Record that `count` bytes have been written to the connection."""
        self._unsent -= count
        if self._claimed:
            self._claimed = max(0, self._claimed - count)


class Hub:
    """The engine's set of gateway connections. Disconnected peers are added to `lost` for the
    engine to clean up.
    """

    def __init__(self) -> None:
        self._peers: deque[Peer] = deque()
        self._next_id = 0
        self._open_peers = 0
        self.lost: list[Peer] = []

    def poll(self, wait_ms: float | None) -> None:
        raise NotImplementedError

    def flush(self) -> None:
        """Send all queued frames."""
        raise NotImplementedError

    def drop(self, peer: Peer) -> None:
        raise NotImplementedError

    def close(self) -> None:
        raise NotImplementedError

    @property
    def connected(self) -> bool:
        """Whether at least one gateway is connected."""
        return self._open_peers > 0

    def peers(self) -> list[Peer]:
        """Return the connected gateways."""
        return [peer for peer in self._peers if not peer.closed]

    def pending(self) -> bool:
        """Return whether any peer has a complete frame that can be processed."""
        return any(peer.frames and not peer.saturated for peer in self._peers)

    def take(self) -> tuple[Peer, bytes] | None:
        """Return the next frame and its sender in round-robin order, or None if there is none."""
        peers = self._peers
        for _ in range(len(peers)):
            peer = peers[0]
            peers.rotate(-1)
            if peer.frames and not peer.saturated:
                return peer, peer.pop()
            if peer.closed:
                peers.remove(peer)
        return None

    def _admit(self, peer: Peer) -> None:
        self._peers.append(peer)
        self._open_peers += 1

    def _id(self) -> int:
        self._next_id += 1
        return self._next_id

    def _mark_lost(self, peer: Peer) -> None:
        if not peer.closed:
            peer.closed = True
            self._open_peers -= 1
            self.lost.append(peer)


class _SocketPeer(Peer):
    """A peer connected by a socket. `unwritten` is the output that the socket has yet to accept."""

    __slots__ = ("events", "sock", "splitter", "unwritten")

    def __init__(self, id: int, sock: socket.socket) -> None:
        super().__init__(id)
        self.sock = sock
        self.splitter = link.Splitter()
        self.unwritten: deque[memoryview] = deque()
        self.events = selectors.EVENT_READ


class SocketHub(Hub):
    """Accepts connections on a Unix socket from processes of the same user.

    Args:
        path: The socket's path, in a directory that only the current user can access.
        hello: The frame to send to each new peer.
        reporter: The connection to the supervisor, which is polled together with the peers.

    Raises:
        OSError: The socket cannot be bound.
    """

    def __init__(self, path: Path, hello: bytes, reporter: Reporter | None = None) -> None:
        super().__init__()
        self._hello = hello
        self._reporter = reporter
        self._reporter_events = selectors.EVENT_READ
        self._path = path
        self._listener = _listen(path)
        self._selector = selectors.DefaultSelector()
        self._selector.register(self._listener, selectors.EVENT_READ, None)
        if reporter is not None:
            self._selector.register(reporter.fileno(), selectors.EVENT_READ, reporter)
        self._sockets: dict[int, _SocketPeer] = {}
        self._buffer = memoryview(bytearray(READ_BYTES))

    def poll(self, wait_ms: float | None) -> None:
        """Wait up to `wait_ms` for input and buffer it. None waits indefinitely."""
        self._rearm()
        for key, events in self._selector.select(None if wait_ms is None else wait_ms / 1000):
            target = key.data
            if isinstance(target, _SocketPeer):
                if events & selectors.EVENT_WRITE:
                    self._write(target)
                if events & selectors.EVENT_READ and not target.closed:
                    self._read(target)
            elif target is None:
                self._accept()
            else:
                self._serve(target, events)

    def flush(self) -> None:
        """Send all queued frames, using one write per peer."""
        for peer in list(self._sockets.values()):
            if peer.queued:
                self._send(peer)

    def drop(self, peer: Peer) -> None:
        assert isinstance(peer, _SocketPeer)
        if self._sockets.pop(peer.id, None) is not None:
            if peer.events:
                self._selector.unregister(peer.sock)
            peer.sock.close()
        self._mark_lost(peer)

    def close(self) -> None:
        """Close all connections and remove the socket file. This is idempotent."""
        for peer in list(self._sockets.values()):
            self.drop(peer)
        with contextlib.suppress(KeyError, ValueError):
            self._selector.unregister(self._listener)
        self._listener.close()
        self._selector.close()
        self._path.unlink(missing_ok=True)

    def _accept(self) -> None:
        with contextlib.suppress(BlockingIOError, ConnectionError):
            sock, _ = self._listener.accept()
            if not _same_user(sock):
                sock.close()
                return
            sock.setblocking(False)
            peer = _SocketPeer(self._id(), sock)
            self._sockets[peer.id] = peer
            self._selector.register(sock, peer.events, peer)
            self._admit(peer)
            peer.send(self._hello)
            self._send(peer)

    def _read(self, peer: _SocketPeer) -> None:
        try:
            count = peer.sock.recv_into(self._buffer)
            payloads = peer.splitter.feed(self._buffer[:count])
        except BlockingIOError:
            return
        except OSError, link.ProtocolError:
            count, payloads = 0, []
        for payload in payloads:
            peer.hold(payload)
        if not count:
            self.drop(peer)

    def _send(self, peer: _SocketPeer) -> None:
        peer.unwritten.append(memoryview(peer.gather()))
        if len(peer.unwritten) == 1:
            self._write(peer)

    def _write(self, peer: _SocketPeer) -> None:
        unwritten = peer.unwritten
        try:
            while unwritten:
                count = peer.sock.send(unwritten[0])
                peer.sent(count)
                if count < len(unwritten[0]):
                    unwritten[0] = unwritten[0][count:]
                    return
                unwritten.popleft()
        except BlockingIOError:
            return
        except OSError:
            self.drop(peer)

    def _rearm(self) -> None:
        """Make the selector read from peers with buffer space, and write to those with output."""
        for peer in self._sockets.values():
            wanted = (0 if peer.full else selectors.EVENT_READ) | (
                selectors.EVENT_WRITE if peer.unwritten else 0
            )
            if wanted != peer.events:
                _change(self._selector, peer.sock, peer.events, wanted, peer)
                peer.events = wanted
        reporter = self._reporter
        if reporter is not None:
            wanted = selectors.EVENT_READ | (selectors.EVENT_WRITE if reporter.unsent else 0)
            if wanted != self._reporter_events:
                self._selector.modify(reporter.fileno(), wanted, reporter)
                self._reporter_events = wanted

    def _serve(self, reporter: Reporter, events: int) -> None:
        if events & selectors.EVENT_WRITE:
            reporter.flush()
        if events & selectors.EVENT_READ:
            reporter.readable()


class InprocPeer(Peer):
    """A peer in the same process. `receive` is called with the engine's output."""

    __slots__ = ("receive", "splitter")

    def __init__(self, id: int, receive: Callable[[bytes], None]) -> None:
        super().__init__(id)
        self.receive = receive
        self.splitter = link.Splitter()


class InprocHub(Hub):
    """Exchanges frames in memory. `wake` is called when input arrives, so the engine can run."""

    def __init__(self, hello: bytes, wake: Callable[[], None]) -> None:
        super().__init__()
        self._hello = hello
        self._wake = wake
        self._inproc: dict[int, InprocPeer] = {}

    def connect(self, receive: Callable[[bytes], None]) -> InprocPeer:
        """Add a peer and send it the Hello frame."""
        peer = InprocPeer(self._id(), receive)
        self._inproc[peer.id] = peer
        self._admit(peer)
        receive(self._hello)
        return peer

    def feed(self, peer: InprocPeer, data: bytes) -> None:
        """Buffer input from a peer and wake the engine."""
        for payload in peer.splitter.feed(data):
            peer.hold(payload)
        self._wake()

    def poll(self, wait_ms: float | None) -> None:
        """Do nothing, because input arrives through `feed`."""

    def flush(self) -> None:
        for peer in list(self._inproc.values()):
            if peer.queued:
                data = peer.gather()
                peer.sent(len(data))
                peer.receive(data)

    def drop(self, peer: Peer) -> None:
        """Close a peer's connection."""
        assert isinstance(peer, InprocPeer)
        if self._inproc.pop(peer.id, None) is not None:
            peer.receive(b"")
        self._mark_lost(peer)

    def close(self) -> None:
        """Close all connections. This is idempotent."""
        for peer in list(self._inproc.values()):
            self.drop(peer)


def _listen(path: Path) -> socket.socket:
    path.unlink(missing_ok=True)
    listener = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    listener.bind(os.fspath(path))
    listener.setblocking(False)
    listener.listen(64)
    return listener


def _same_user(sock: socket.socket) -> bool:
    """Check the peer's user ID on Linux. Other systems rely on the permissions of the socket's
    directory.
    """
    if sys.platform != "linux":
        return True
    _, uid, _ = _UCRED.unpack(sock.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _UCRED.size))
    return bool(uid == os.getuid())


def _change(
    selector: selectors.BaseSelector,
    sock: socket.socket,
    before: int,
    wanted: int,
    peer: _SocketPeer,
) -> None:
    if not before:
        selector.register(sock, wanted, peer)
    elif not wanted:
        selector.unregister(sock)
    else:
        selector.modify(sock, wanted, peer)
