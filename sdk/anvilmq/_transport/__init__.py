"""The interface through which the SDK calls a broker.

`channel.Channel` implements it with grpcio, `fallback.FallbackChannel` with grpclib, and
`loopback.Loopback` for an in-process broker.
"""

from collections.abc import AsyncGenerator, AsyncIterator, Callable
from typing import Any, Literal, Protocol, runtime_checkable

import msgspec
from google.protobuf.message import Message
from google.protobuf.message_factory import GetMessageClass


class Method[Req: Message, Resp: Message](msgspec.Struct, frozen=True):
    """An RPC. `path` is its full name, such as "/anvilmq.v1.JobService/AddJob"."""

    path: str
    request: type[Req]
    response: type[Resp]
    client_streaming: bool
    server_streaming: bool


def method_returning[Resp: Message](response: type[Resp]) -> Method[Any, Resp]:
    """Look up an RPC by its response type. Every RPC has its own, named after the RPC."""
    (service,) = response.DESCRIPTOR.file.services_by_name.values()
    rpc: Any = service.methods_by_name[response.DESCRIPTOR.name.removesuffix("Response")]
    return Method(
        path=f"/{service.full_name}/{rpc.name}",
        request=GetMessageClass(rpc.input_type),
        response=response,
        client_streaming=rpc.client_streaming,
        server_streaming=rpc.server_streaming,
    )


class Transport(Protocol):
    """A connection to one broker. Call all methods on the I/O loop.

    Failures are raised as `AnvilError` subclasses. The transport reloads the token file before it
    raises Unauthenticated. It retries unary calls with the new token itself, but callers must
    reopen streams.
    """

    async def unary[Req: Message, Resp: Message](
        self, method: Method[Req, Resp], request: Req, *, timeout_s: float
    ) -> Resp:
        """Send a request and wait up to `timeout_s` for the response."""

    def stream[Req: Message, Resp: Message](
        self, method: Method[Req, Resp], requests: AsyncIterator[Req]
    ) -> AsyncGenerator[Resp]:
        """Start a streaming call and yield its responses.

        Requests are read one at a time, and only once a connection exists. When `requests` ends,
        the call is half-closed. Closing the returned generator cancels the call.
        """

    async def wait_reachable(self) -> None:
        """Wait until an unreachable broker becomes reachable.

        This waits for a change from failed to connected, so it never returns if the connection has
        not failed. Callers race it against a timer. It may raise after the transport is closed.
        """

    async def close(self) -> None:
        """Cancel all calls and close the connection. This method is idempotent."""


@runtime_checkable
class NetworkTransport(Protocol):
    """A transport whose packets can be dropped silently, unlike one to an in-process broker."""

    crosses_network: Literal[True]


class DirectStream[Req: Message, Resp: Message](Protocol):
    """A thread-safe stream with one response per request. It does not report why it ended."""

    is_ready: bool
    """Whether the stream is connected and has not ended."""
    has_ended: bool
    is_broken: bool
    """Whether the stream ended with an error that a new stream would repeat."""

    def send(self, request: Req, on_response: Callable[[Resp | None], None]) -> None:
        """Send a request, after the previous response. The callback receives None if the stream
        ends first.
        """

    def close(self) -> None:
        """End the stream, and wait for any pending callback. Do not call this from a callback."""


@runtime_checkable
class DirectTransport(Protocol):
    """A transport that can also open a `DirectStream`."""

    def open_direct[Req: Message, Resp: Message](
        self, method: Method[Req, Resp]
    ) -> DirectStream[Req, Resp]:
        """Start to open a stream on a connection of its own."""
