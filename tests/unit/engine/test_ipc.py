"""The IPC layer over real sockets: handshake, framing, backpressure and disconnects."""

import asyncio
import contextlib
import socket
import subprocess
import sys
import tempfile
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

from anvilmq_broker.domain import errors
from anvilmq_broker.domain.commands import Notice
from anvilmq_broker.domain.messages.adding import AddedJobs, AddJobs
from anvilmq_broker.domain.messages.attempts import Settle, Settled, Settlement
from anvilmq_broker.domain.messages.common import Done, JobRef
from anvilmq_broker.domain.messages.jobs import CancelJob
from anvilmq_broker.domain.messages.maintenance import GetInfo
from anvilmq_broker.domain.messages.workers import (
    AddCredit,
    DrainWorker,
    GoAway,
    OpenSession,
    SessionEnded,
)
from anvilmq_broker.ipc import link, server
from anvilmq_broker.ipc.client import SocketBroker
from anvilmq_broker.ipc.link import BuildMismatch, EngineLost
from anvilmq_broker.ipc.server import SocketHub
from tests.support import bundles
from tests.support.rules import rule

_HELLO = link.Hello(link.schema_hash(), "here", 1, 1, 1, b"key")


class Echo:
    """A server thread that responds to each AddJobs with its job count, unless `silent` is set."""

    def __init__(self, path: Path, hello: link.Hello = _HELLO) -> None:
        self.hub = SocketHub(path, link.encode(0, hello))
        self.silent = threading.Event()
        self.received: list[link.Message] = []
        self.lost = threading.Event()
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._run)
        self._thread.start()

    def close(self) -> None:
        self._stop.set()
        self._thread.join()
        self.hub.close()

    def _run(self) -> None:
        while not self._stop.is_set():
            self.hub.poll(5)
            if self.hub.lost:
                self.lost.set()
            while not self.silent.is_set() and (taken := self.hub.take()) is not None:
                peer, payload = taken
                call, message = link.decode_message(payload)
                self.received.append(message)
                if isinstance(message, AddJobs):
                    peer.send(link.encode(call, AddedJobs(len(message.jobs), 0)))
                elif call:
                    peer.send(link.encode(call, Done()))
            self.hub.flush()


@pytest.fixture
def path() -> Iterator[Path]:
    """Provide a path that is short enough for a Unix socket."""
    with tempfile.TemporaryDirectory(prefix="anvilmq-") as directory:
        yield Path(directory) / "engine.sock"


@pytest.fixture
def engine(path: Path) -> Iterator[Echo]:
    echo = Echo(path)
    yield echo
    echo.close()


def _add(*data: bytes) -> AddJobs:
    return AddJobs([bundles.new_job(data=each) for each in data])


async def test_engine_sends_hello_on_connect(engine: Echo, path: Path) -> None:
    broker = await SocketBroker.connect(path)
    assert broker.hello == _HELLO
    await broker.close()


async def test_engine_from_a_different_build_is_rejected(path: Path) -> None:
    echo = Echo(path, link.Hello("another", "there", 1, 1, 1, b""))
    try:
        with pytest.raises(BuildMismatch):
            await SocketBroker.connect(path)
    finally:
        echo.close()


async def test_server_with_a_different_protocol_is_rejected(path: Path) -> None:
    left = asyncio.Event()

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(b"HTTP/1.1 400 Bad Request\r\n\r\n")
        with contextlib.suppress(ConnectionError):
            await reader.read()
        writer.close()
        left.set()

    server = await asyncio.start_unix_server(serve, path)
    with pytest.raises(BuildMismatch):
        await SocketBroker.connect(path)
    await left.wait()
    server.close()


async def test_connect_fails_when_nothing_is_listening(path: Path) -> None:
    with pytest.raises(OSError):
        await SocketBroker.connect(path)


async def test_concurrent_calls_each_receive_their_own_response(engine: Echo, path: Path) -> None:
    broker = await SocketBroker.connect(path)
    responses = await asyncio.gather(*(broker.submit(_add(*[b""] * n)) for n in range(1, 50)))
    assert [
        response.first_number for response in responses if isinstance(response, AddedJobs)
    ] == list(range(1, 50))
    await broker.close()


async def test_messages_of_one_connection_keep_their_order(engine: Echo, path: Path) -> None:
    broker = await SocketBroker.connect(path)
    broker.attach(OpenSession(1, bundles.identity(), []), lambda notice: None)
    for number in range(100):
        broker.attach(AddCredit(1, [(1, number)]))
    await broker.submit(_add(b""))
    received = [
        message.credits[0][1] for message in engine.received if isinstance(message, AddCredit)
    ]
    assert received == list(range(100))
    await broker.close()


async def test_sixteen_mebibyte_frame_is_accepted(engine: Echo, path: Path) -> None:
    broker = await SocketBroker.connect(path)
    response = await broker.submit(_add(*[bytes(1 << 20)] * 16))
    assert response == AddedJobs(16, 0)
    await broker.close()


async def test_oversized_request_is_rejected_without_being_sent(engine: Echo, path: Path) -> None:
    broker = await SocketBroker.connect(path)
    response = await broker.submit(_add(*[bytes(1 << 20)] * 21))
    assert isinstance(response, errors.Rejection)
    assert response.reason == "BATCH_TOO_LARGE"
    assert await broker.submit(_add(b"")) == AddedJobs(1, 0)
    await broker.close()


@rule("7")
async def test_overload_rejects_adds_before_other_calls_and_never_rejects_settlements(
    engine: Echo, path: Path
) -> None:
    engine.silent.set()
    broker = await SocketBroker.connect(path)
    open_calls = [asyncio.ensure_future(broker.submit(_add(bytes(1 << 20)))) for _ in range(5)]
    await asyncio.sleep(0)
    rejection = await broker.submit(_add(bytes(1 << 20)))
    assert isinstance(rejection, errors.Rejection)
    assert (rejection.reason, rejection.retry_after_ms) == ("OVERLOADED", 200)
    one_mebibyte = CancelJob(JobRef(1, 1), "x" * (1 << 20))
    open_calls += [asyncio.ensure_future(broker.submit(one_mebibyte)) for _ in range(2)]
    await asyncio.sleep(0)
    rejection = await broker.submit(one_mebibyte)
    assert isinstance(rejection, errors.Rejection)
    settlement = Settlement(1, 1, "t", 1, bytes(1 << 20))
    open_calls += [asyncio.ensure_future(broker.submit(Settle([settlement]))) for _ in range(4)]
    await asyncio.sleep(0)
    engine.silent.clear()
    assert not any(
        isinstance(response, errors.Rejection) for response in await asyncio.gather(*open_calls)
    )
    assert isinstance(await broker.submit(_add(b"")), AddedJobs)
    await broker.close()


@rule("7")
async def test_only_the_flooding_producer_is_overloaded(engine: Echo, path: Path) -> None:
    engine.silent.set()
    broker = await SocketBroker.connect(path)
    flood = [asyncio.ensure_future(broker.submit(_add(bytes(1 << 20)), "flood")) for _ in range(20)]
    others = [
        asyncio.ensure_future(broker.submit(_add(bytes(1 << 20)), f"other-{n}")) for n in range(5)
    ]
    await asyncio.sleep(0)
    engine.silent.clear()
    assert [type(each) for each in await asyncio.gather(*others)] == [AddedJobs] * 5
    rejection = [
        each for each in await asyncio.gather(*flood) if isinstance(each, errors.Rejection)
    ]
    assert {each.reason for each in rejection} == {"OVERLOADED"}
    await broker.close()


async def test_request_over_the_limit_is_sent_when_none_of_its_kind_is_in_flight(
    engine: Echo, path: Path
) -> None:
    engine.silent.set()
    broker = await SocketBroker.connect(path)
    large = asyncio.ensure_future(broker.submit(_add(*[bytes(1 << 20)] * 10)))
    await asyncio.sleep(0)
    assert isinstance(await broker.submit(_add(b"")), errors.Rejection)
    engine.silent.clear()
    assert await large == AddedJobs(10, 0)
    await broker.close()


async def test_losing_the_engine_fails_open_calls_and_ends_sessions(
    engine: Echo, path: Path
) -> None:
    engine.silent.set()
    broker = await SocketBroker.connect(path)
    notices: list[Notice] = []
    broker.attach(OpenSession(7, bundles.identity(), []), notices.append)
    call = asyncio.ensure_future(broker.submit(_add(b"")))
    await asyncio.sleep(0)
    engine.close()
    with pytest.raises(EngineLost):
        await call
    assert notices == [SessionEnded(7, "NOT_READY")]
    assert broker.lost.done()
    with pytest.raises(EngineLost):
        await broker.query(GetInfo())
    broker.attach(OpenSession(8, bundles.identity(), []), notices.append)
    await asyncio.sleep(0)
    assert notices[-1] == SessionEnded(8, "NOT_READY")


async def test_engine_detects_a_gateway_disconnect(engine: Echo, path: Path) -> None:
    broker = await SocketBroker.connect(path)
    await broker.close()
    assert await asyncio.to_thread(engine.lost.wait, 10)


async def test_invalid_frame_length_disconnects_the_gateway(engine: Echo, path: Path) -> None:
    reader, writer = await asyncio.open_unix_connection(path)
    writer.write(b"\xff\xff\xff\xff")
    await reader.read()
    assert await asyncio.to_thread(engine.lost.wait, 10)
    writer.close()


def test_peer_that_does_not_read_becomes_congested_without_blocking_others(path: Path) -> None:
    hub = SocketHub(path, link.encode(0, _HELLO))
    slow, quick = socket.socket(socket.AF_UNIX), socket.socket(socket.AF_UNIX)
    with slow, quick:
        for sock in (slow, quick):
            sock.connect(str(path))
            hub.poll(1_000)
        peers = list(hub._peers)
        peers[0].send(bytes(server.CONGESTED_BYTES + (1 << 20)))
        peers[1].send(b"x")
        hub.flush()
        assert peers[0].congested
        assert not peers[1].congested
        handshake = len(link.encode(0, _HELLO))
        assert len(quick.recv(handshake + 1, socket.MSG_WAITALL)) == handshake + 1
        slow.setblocking(False)
        while peers[0].congested:
            slow.recv(1 << 20)
            hub.poll(0)
        hub.close()


def test_peers_are_read_round_robin_with_bounded_input_buffers(path: Path) -> None:
    hub = SocketHub(path, link.encode(0, _HELLO))
    busy, quiet = socket.socket(socket.AF_UNIX), socket.socket(socket.AF_UNIX)
    with busy, quiet:
        for sock in (busy, quiet):
            sock.connect(str(path))
            hub.poll(1_000)
        frame = link.encode(1, _add(bytes(1 << 20)))
        busy.setblocking(False)
        sent = 0
        for _ in range(400):
            with contextlib.suppress(BlockingIOError):
                sent += busy.send((frame * 2)[sent % len(frame) :])
            hub.poll(0)
        first = hub._peers[0]
        assert first.full
        assert first._buffered < server.MAX_BUFFERED_BYTES + 2 * len(frame)
        quiet.sendall(link.encode(2, _add(b"")))
        hub.poll(1_000)
        taken = [hub.take() for _ in range(3)]
        calls = [link.decode_message(payload)[0] for _, payload in filter(None, taken)]
        assert calls == [1, 2, 1]
        hub.close()


def test_frames_are_reassembled_from_arbitrary_chunks() -> None:
    frames = [link.encode(n, _add(bytes(n))) for n in range(1, 30)]
    stream = b"".join(frames)
    for size in (1, 3, 7, 100, len(stream)):
        splitter = link.Splitter()
        payloads = [
            p for at in range(0, len(stream), size) for p in splitter.feed(stream[at : at + size])
        ]
        assert [link.decode_message(payload)[0] for payload in payloads] == list(range(1, 30))


@pytest.mark.parametrize("payload", [b"", b"\xc1", b"\x92\x01\x02", b"\x92\x01\x91\x7f"])
def test_invalid_message_raises_protocol_error(payload: bytes) -> None:
    with pytest.raises(link.ProtocolError):
        link.decode_message(payload)


def test_messages_and_replies_round_trip() -> None:
    add = AddJobs(
        [bundles.new_job(key="k", headers={"a": "b"}, policy=bundles.policy(max_attempts=5))]
    )
    for message in (
        add,
        GetInfo(),
        AddCredit(1, [(1, 2)]),
        link.Forget(5),
        DrainWorker("w"),
    ):
        assert link.decode_message(link.encode(3, message)[4:]) == (3, message)
    rejection = errors.Rejection("OVERLOADED", "later", retry_after_ms=5)
    for reply in (
        rejection,
        Done(),
        Settled(b"\x05", [rejection]),
        GoAway(1, "x", True),
        _HELLO,
    ):
        assert link.decode_reply(link.encode(0, reply)[4:]) == (0, reply)


def test_oversized_response_is_replaced_by_a_rejection() -> None:
    huge = AddedJobs(1, 2, states=b"x" * (link.MAX_FRAME_BYTES + 1))
    call, response = link.decode_reply(link.encode_response(7, huge)[4:])
    assert isinstance(response, errors.Rejection)
    assert (call, response.reason) == (7, "BATCH_TOO_LARGE")


def test_schema_hash_is_stable_across_processes() -> None:
    code = "from anvilmq_broker.ipc import link; print(link.schema_hash())"
    out = subprocess.run(
        [sys.executable, "-c", code], capture_output=True, text=True, check=True
    ).stdout
    assert out.strip() == link.schema_hash()
