"""A pure-Python transport built on grpclib, for processes in which grpcio does not work."""

import _socket
import asyncio
import contextlib
import encodings.idna  # noqa: F401 - a fork during the first lookup would otherwise inherit the lock of this import
import os
import socket
import ssl
import weakref
from collections.abc import AsyncGenerator, AsyncIterator, Coroutine
from typing import Any, Final

from google.protobuf.message import Message
from google.rpc import code_pb2
from grpclib.client import Channel, Stream
from grpclib.config import Configuration
from grpclib.const import Cardinality, Status
from grpclib.encoding.base import StatusDetailsCodecBase
from grpclib.exceptions import GRPCError, StreamTerminatedError
from grpclib.protocol import Connection, H2Protocol
from h2.exceptions import H2Error

from anvilmq import errors
from anvilmq._transport import Method, base, failures, threads, tls
from anvilmq._transport.settings import Settings

_CONNECT_TIMEOUT_S: Final = 10.0
_POLL_INTERVAL_S: Final = 1.0
_CONNECTION_LOST: Final = (StreamTerminatedError, H2Error, OSError)
_sockets: weakref.WeakKeyDictionary[H2Protocol, tuple[int, os.stat_result]] = (
    weakref.WeakKeyDictionary()
)


class FallbackChannel(base.BaseChannel):
    """A `Transport` that connects on first use.

    Each call runs in its own task. grpclib interrupts a call by cancelling its task, and could
    otherwise swallow a cancellation that was meant for the caller.
    """

    def __init__(self, settings: Settings) -> None:
        super().__init__(settings)
        self._context = tls.load(settings).context if settings.tls else None
        self._channel: Channel | None = None
        self._connection: Connection | None = None
        self._connecting = asyncio.Lock()
        self._unreachable = False
        self._tasks: set[asyncio.Task[Any]] = set()

    async def stream[Req: Message, Resp: Message](
        self, method: Method[Req, Resp], requests: AsyncIterator[Req]
    ) -> AsyncGenerator[Resp]:
        await self._check_version()
        responses: asyncio.Queue[Resp | None] = asyncio.Queue()
        call = self._spawn(self._run_stream(method, requests, responses))
        call.add_done_callback(lambda _: responses.put_nowait(None))
        try:
            while (response := await responses.get()) is not None:
                responses.task_done()
                self._has_reached_broker = True
                yield response
            self._result(call)
        finally:
            await _cancel(call)
            if isinstance(requests, AsyncGenerator):
                await requests.aclose()

    async def wait_reachable(self) -> None:
        if not self._unreachable:
            await asyncio.Event().wait()
        while self._unreachable:
            await asyncio.sleep(_POLL_INTERVAL_S)
            with contextlib.suppress(errors.CallError):
                await self._spawn(self._connect())

    async def close(self) -> None:
        self._closed = True
        await _cancel(*self._tasks)
        if self._channel is not None:
            self._channel.close()

    async def _unary_once[Req: Message, Resp: Message](
        self, method: Method[Req, Resp], request: Req, timeout_s: float
    ) -> Resp:
        call = self._spawn(self._run_unary(method, request, timeout_s))
        try:
            await asyncio.wait([call], timeout=timeout_s)
            if not call.done():
                raise self._deadline_exceeded()
            return self._result(call)
        finally:
            await _cancel(call)

    async def _run_unary[Req: Message, Resp: Message](
        self, method: Method[Req, Resp], request: Req, timeout_s: float
    ) -> Resp:
        async with self._call(method, timeout_s) as stream:
            await stream.send_message(request, end=True)
            response = await stream.recv_message()
        if response is None:
            raise errors.Unavailable(f"{self._settings.address}: the call ended without a response")
        self._has_reached_broker = True
        return response

    async def _run_stream[Req: Message, Resp: Message](
        self,
        method: Method[Req, Resp],
        requests: AsyncIterator[Req],
        responses: asyncio.Queue[Resp | None],
    ) -> None:
        async with self._call(method) as stream:
            await stream.send_request()
            reader, writer = (
                self._spawn(_read(stream, responses)),
                self._spawn(_write(stream, requests)),
            )
            try:
                await asyncio.wait([reader, writer], return_when=asyncio.FIRST_COMPLETED)
                half_closed = writer.done() and writer.result()
                await reader
            finally:
                await _cancel(reader, writer)
            if not half_closed:
                # grpclib replaces this exception with the server's status if that is an error.
                raise StreamTerminatedError

    @contextlib.asynccontextmanager
    async def _call[Req: Message, Resp: Message](
        self, method: Method[Req, Resp], timeout_s: float | None = None
    ) -> AsyncIterator[Stream[Req, Resp]]:
        channel = await self._connect()
        cardinality = Cardinality((method.client_streaming, method.server_streaming))  # type: ignore[call-arg]
        try:
            async with channel.request(
                method.path,
                cardinality,
                method.request,
                method.response,
                timeout=timeout_s,
                metadata=self._metadata(),
            ) as stream:
                yield stream
        except GRPCError as error:
            failure = failures.to_error(
                self._settings.address,
                error.status.value,
                error.message or "",
                error.details,
                has_reached_broker=self._has_reached_broker,
            )
            self._reload_rejected_token(failure)
            raise failure from error
        except TimeoutError as error:
            raise self._deadline_exceeded() from error
        except _CONNECTION_LOST as error:
            raise failures.to_error(
                self._settings.address,
                code_pb2.UNAVAILABLE,
                failures.SOCKET_CLOSED,
                has_reached_broker=self._has_reached_broker,
            ) from error

    async def _connect(self) -> Channel:
        async with self._connecting:
            if self._channel is None or self._connection is None or self._connection.is_closing():
                self._channel = self._new_channel()
                try:
                    async with asyncio.timeout(_CONNECT_TIMEOUT_S):
                        self._connection = (await self._channel.__connect__()).connection
                except OSError as error:
                    self._unreachable = True
                    raise failures.to_error(
                        self._settings.address,
                        code_pb2.UNAVAILABLE,
                        _describe(error),
                        has_reached_broker=self._has_reached_broker,
                    ) from error
                self._unreachable = False
                self._spawn(_close_when_dead(self._channel, self._connection))
            return self._channel

    def _new_channel(self) -> Channel:
        if self._channel is not None:
            self._channel.close()
            if self._settings.ca_file or self._settings.client_cert_file:
                # Keep the previous certificates if the files are in the middle of a rotation.
                with contextlib.suppress(errors.SettingInvalid):
                    self._context = tls.load(self._settings).context
        config = Configuration(
            ssl_target_name_override=self._settings.tls_server_name or None,
            _keepalive_time=base.PING_INTERVAL_S,
            _keepalive_timeout=base.PING_TIMEOUT_S,
            _keepalive_permit_without_calls=True,
            _http2_max_pings_without_data=0,
            _http2_min_sent_ping_interval_without_data=base.PING_INTERVAL_S / 2,
        )
        port = int(self._settings.address.rpartition(":")[2])
        return _ResolvingChannel(
            self._settings.host,
            port,
            ssl=self._context,
            config=config,
            status_details_codec=_RawStatus(),
        )

    def _spawn[T](self, coroutine: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        if self._closed:
            coroutine.close()
            raise errors.Closed
        task = asyncio.create_task(coroutine)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task

    def _result[T](self, call: asyncio.Task[T]) -> T:
        if call.cancelled():
            raise (
                errors.Closed
                if self._closed
                else errors.Unreachable(self._settings.address, "Connection lost")
            )
        return call.result()

    def _deadline_exceeded(self) -> errors.CallError:
        return failures.to_error(
            self._settings.address, code_pb2.DEADLINE_EXCEEDED, "Deadline Exceeded"
        )


class _ResolvingChannel(Channel):
    """Looks up the host in its own thread. Starting uvloop's thread pool would make forked children
    crash on exit.
    """

    async def _create_connection(self) -> H2Protocol:
        # gevent replaces socket.getaddrinfo, but leaves _socket alone.
        lookup = threads.call_in_thread(
            lambda: _socket.getaddrinfo(self._host, self._port, type=socket.SOCK_STREAM)
        )
        *preferred, last = (str(info[4][0]) for info in await asyncio.wrap_future(lookup))
        for address in preferred:
            try:
                return await asyncio.wait_for(self._connect_to(address), _CONNECT_TIMEOUT_S / 4)
            except ssl.SSLError:
                raise
            except OSError:
                continue
        return await self._connect_to(last)

    async def _connect_to(self, address: str) -> H2Protocol:
        assert self._port is not None
        transport, protocol = await self._loop.create_connection(
            self._protocol_factory,
            address,
            self._port,
            ssl=self._ssl,
            server_hostname=(self._config.ssl_target_name_override or self._host)
            if self._ssl
            else None,
        )
        if hasattr(os, "fork") and (connected := transport.get_extra_info("socket")) is not None:
            _sockets[protocol] = (connected.fileno(), os.fstat(connected.fileno()))
        return protocol


class _RawStatus(StatusDetailsCodecBase):
    """Leaves status details serialized, as grpcio does."""

    def encode(self, status: Status, message: str | None, details: bytes) -> bytes:
        return details

    def decode(self, status: Status, message: str | None, data: bytes) -> bytes:
        return data


async def _read[Req: Message, Resp: Message](
    stream: Stream[Req, Resp], responses: asyncio.Queue[Resp | None]
) -> None:
    async for response in stream:
        responses.put_nowait(response)
        await responses.join()


async def _write[Req: Message, Resp: Message](
    stream: Stream[Req, Resp], requests: AsyncIterator[Req]
) -> bool:
    """Send all requests and half-close the call. Return False if the call ended first, which the
    reader reports.
    """
    try:
        async for request in requests:
            await stream.send_message(request)
        await stream.end()
    except _CONNECTION_LOST:
        return False
    return True


async def _close_when_dead(channel: Channel, connection: Connection) -> None:
    """Fail pending calls after an unanswered ping. grpclib would first wait for the dead peer to
    accept unsent data.
    """
    while not connection.is_closing():  # noqa: ASYNC110 - grpclib has no event for this
        await asyncio.sleep(_POLL_INTERVAL_S)
    channel.close()


async def _cancel(*tasks: asyncio.Task[Any]) -> None:
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)


def _describe(error: OSError) -> str:
    if isinstance(error, (ssl.SSLError, socket.gaierror)):
        return (error.strerror or str(error)).partition(" (_ssl.c")[0]
    if isinstance(error, TimeoutError):
        return "Connection timed out"
    return os.strerror(error.errno) if error.errno else str(error) or failures.SOCKET_CLOSED


def _release_inherited_sockets() -> None:
    """Let the broker notice when the parent dies. Each descriptor stays taken, because its owner
    may still close it.
    """
    for descriptor, identity in list(_sockets.values()):
        with contextlib.suppress(OSError), open(os.devnull, "rb") as null:  # noqa: PTH123
            if os.path.samestat(os.fstat(descriptor), identity):
                os.dup2(null.fileno(), descriptor, inheritable=False)


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_release_inherited_sockets)
