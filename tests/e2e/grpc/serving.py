"""Serves an in-process broker over gRPC on a loopback port."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import grpc
from google.protobuf.message import Message
from google.rpc import error_details_pb2, status_pb2

from anvilmq_broker.app.inproc import Inproc
from anvilmq_broker.clock import SystemClock
from anvilmq_broker.engine.inproc import InprocEngine
from anvilmq_broker.engine.random_source import SystemRandomSource
from anvilmq_broker.gateway.auth.tls import TlsFiles
from anvilmq_broker.gateway.methods import METHODS
from anvilmq_broker.gateway.server import Binding, Server
from anvilmq_broker.store.memory import MemoryStore

TIMEOUT_S = 20.0


class Serving:
    """A running server and its address."""

    def __init__(self, broker: Inproc, server: Server, port: int) -> None:
        self.broker = broker
        self.server = server
        self.address = f"localhost:{port}"

    def channel(self, credentials: grpc.ChannelCredentials | None = None) -> grpc.aio.Channel:
        """Open a new channel. Use it as an async context manager."""
        # A local subchannel pool prevents connections from being shared between tests or
        # certificates.
        options = [("grpc.use_local_subchannel_pool", 1)]
        if credentials is None:
            return grpc.aio.insecure_channel(self.address, options=options)
        return grpc.aio.secure_channel(self.address, credentials, options=options)


@asynccontextmanager
async def serving(
    files: TlsFiles | None = None,
    *,
    reflection: bool = True,
    keepalive_ms=10_000,
    engine=None,
    **options: Any,
) -> AsyncIterator[Serving]:
    """Run a broker with an in-memory store on a free port."""
    broker = Inproc(
        engine or InprocEngine(MemoryStore(rng=SystemRandomSource()), SystemClock()), **options
    )
    await broker.start()
    server = Server(broker.gateway, Binding("127.0.0.1", 0, files, reflection, keepalive_ms))
    try:
        port = await server.start()
        await server.serving(True)
        yield Serving(broker, server, port)
    finally:
        await server.stop(0)
        await broker.stop()


async def call(
    channel: grpc.aio.Channel, name: str, request: Message | bytes, **options: Any
) -> Any:
    """Make a unary call such as "JobService/AddJob". A bytes request is sent unchanged."""
    path = f"/anvilmq.v1.{name}"
    data = request if isinstance(request, bytes) else request.SerializeToString()
    calling: Any = channel.unary_unary(path)
    response = await calling(data, **{"timeout": TIMEOUT_S, **options})
    return METHODS[path].response.FromString(response)


def stream(channel: grpc.aio.Channel, name: str, **options: Any) -> Any:
    """Open a bidirectional stream."""
    method = METHODS[f"/anvilmq.v1.{name}"]
    return channel.stream_stream(
        method.path,
        request_serializer=method.request.SerializeToString,
        response_deserializer=method.response.FromString,
    )(timeout=TIMEOUT_S, **options)


def reason_of(error: grpc.aio.AioRpcError) -> str:
    """Return the reason from the error details of a failed call."""
    details = dict(error.trailing_metadata())["grpc-status-details-bin"]
    assert isinstance(details, bytes)
    status = status_pb2.Status.FromString(details)
    assert (status.code, status.message) == (error.code().value[0], error.details())
    info = error_details_pb2.ErrorInfo()
    assert status.details[0].Unpack(info)
    return str(info.reason)
