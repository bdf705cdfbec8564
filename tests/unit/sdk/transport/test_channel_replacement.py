"""A gRPC channel that cannot connect is replaced, so that it looks up the broker's name again."""

import asyncio
import contextlib
import socket
import struct
from types import SimpleNamespace

import grpc
import pytest
from grpc import aio

from anvilmq import errors
from anvilmq._transport import channel as channel_module
from anvilmq._transport import method_returning
from anvilmq._transport.channel import Channel
from anvilmq._transport.settings import Settings
from anvilmq_proto.v1.system_service_pb2 import GetServerInfoRequest, GetServerInfoResponse

DNS_HEADER_BYTES = 12
DNS_TYPE_A = b"\0\1"


class NameServer(asyncio.DatagramProtocol):
    """Knows no name until `has_address` is set, and then resolves each to 127.0.0.1."""

    has_address = False

    def connection_made(self, transport):
        self._transport = transport

    def datagram_received(self, query, sender):
        name_end = query.index(b"\0", DNS_HEADER_BYTES) + 1
        question = query[DNS_HEADER_BYTES : name_end + 4]
        record = b""
        if self.has_address and query[name_end : name_end + 2] == DNS_TYPE_A:
            record = question + struct.pack("!IH", 0, 4) + socket.inet_aton("127.0.0.1")
        flags = 0x8180 if self.has_address else 0x8183
        header = query[:2] + struct.pack("!5H", flags, 1, bool(record), 0, 0)
        self._transport.sendto(header + question + record, sender)


@pytest.fixture
async def port():
    async def respond(_request, _context):
        return b""

    handlers = {"GetServerInfo": grpc.unary_unary_rpc_method_handler(respond)}
    service = grpc.method_handlers_generic_handler("anvilmq.v1.SystemService", handlers)
    server = aio.server(handlers=[service])
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    yield port
    await server.stop(None)


@pytest.fixture
def clock(monkeypatch):
    clock = SimpleNamespace(now=0.0, monotonic=lambda: clock.now)
    monkeypatch.setattr(channel_module, "time", clock)
    return clock


async def call(channel):
    method = method_returning(GetServerInfoResponse)
    return await channel.unary(method, GetServerInfoRequest(), timeout_s=60)


async def test_failed_lookup_is_repeated_after_a_second(port, clock, monkeypatch):
    monkeypatch.setenv("no_grpc_proxy", "broker.test")
    loop = asyncio.get_running_loop()
    endpoint, names = await loop.create_datagram_endpoint(NameServer, local_addr=("127.0.0.1", 0))
    name_port = endpoint.get_extra_info("sockname")[1]
    channel = Channel(Settings(address=f"dns://127.0.0.1:{name_port}/broker.test:{port}"))
    try:
        with pytest.raises(errors.Unreachable):
            await call(channel)
        names.has_address = True
        clock.now += 1
        assert await call(channel) == GetServerInfoResponse()
    finally:
        await channel.close()
        endpoint.close()


async def test_replacement_lets_a_slow_handshake_finish(port, clock):
    is_refusing = True
    relays = []

    async def forward(reader, writer):
        with contextlib.closing(writer), contextlib.suppress(ConnectionError):
            while data := await reader.read(4096):
                writer.write(data)

    async def relay(reader, writer):
        relays.append(asyncio.current_task())
        if is_refusing:
            writer.close()
            return
        await asyncio.sleep(0.5)
        upstream_reader, upstream_writer = await asyncio.open_connection("127.0.0.1", port)
        await asyncio.gather(forward(reader, upstream_writer), forward(upstream_reader, writer))

    async with await asyncio.start_server(relay, "127.0.0.1", 0) as proxy:
        channel = Channel(Settings(address=f"127.0.0.1:{proxy.sockets[0].getsockname()[1]}"))
        with pytest.raises(errors.Unavailable):
            await call(channel)
        is_refusing = False
        response = None
        async with asyncio.timeout(60):
            while response is None:
                clock.now += 1  # Every try may replace the channel.
                await asyncio.sleep(0.05)
                with contextlib.suppress(errors.Unavailable):
                    response = await call(channel)
        await channel.close()
        await asyncio.wait(relays, timeout=60)
    assert response == GetServerInfoResponse()
