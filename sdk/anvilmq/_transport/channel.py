"""The grpcio transport. Import this module only when connecting, because grpc is slow to import."""

import asyncio
import atexit
import contextlib
import ctypes
import functools
import ipaddress
import os
import threading
import time
import weakref
from collections.abc import AsyncGenerator, AsyncIterator
from types import ModuleType
from typing import Any, Final, cast

from google.protobuf.message import Message

from anvilmq import errors
from anvilmq._transport import DirectStream, Method, base, failures, threads, tls
from anvilmq._transport.settings import Settings, configure_grpc

# gRPC reads the environment on import, so configure it first.
configure_grpc()

import grpc  # noqa: E402
from grpc import aio  # noqa: E402

MAX_MESSAGE_BYTES: Final = 20 << 20
REBUILD_AFTER_S: Final = 1.0
"""gRPC repeats a failed DNS lookup once within about this time, and then ever more slowly."""
_STATUS_POLL_S: Final = 0.002
_STATUS_POLLS: Final = 50
_DETAILS: Final = "grpc-status-details-bin"
_OPTIONS: Final = (
    ("grpc.max_send_message_length", MAX_MESSAGE_BYTES),
    ("grpc.max_receive_message_length", MAX_MESSAGE_BYTES),
    ("grpc.http2.max_pings_without_data", 0),
    # A broker restarts in about a second, so keep the reconnect backoff short.
    ("grpc.initial_reconnect_backoff_ms", 100),
    ("grpc.max_reconnect_backoff_ms", 1_000),
    # Despite its name, this is the time allowed for each connection attempt, including the
    # handshake.
    ("grpc.min_reconnect_backoff_ms", 4_000),
    # A restarted broker may have a new address. The default is 30 seconds.
    ("grpc.dns_min_time_between_resolutions_ms", 1_000),
    # The SDK handles retries, because gRPC does not know which calls are safe to repeat.
    ("grpc.enable_retries", 0),
)

_live_objects: weakref.WeakSet[object] = weakref.WeakSet()


def _track(grpc_object: object) -> None:
    with threads.process_lock():
        _live_objects.add(grpc_object)


def _leak_live_objects() -> None:
    """Keep channels and streams from being finalized, even closed ones.

    In a forked child, finalizing one makes grpcio abort. At exit, finalizing the last one makes it
    wait for its polling thread, which the interpreter may have killed, so the process would hang.
    """
    for grpc_object in _live_objects:
        ctypes.pythonapi.Py_IncRef(ctypes.py_object(grpc_object))


@atexit.register
def _leak_at_exit() -> None:
    with threads.process_lock():
        _leak_live_objects()


@functools.cache
def _keep_polling_thread() -> None:
    """Keep grpcio from ever stopping its polling thread. It would retain every later event loop."""
    aio.init_grpc_aio()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_leak_live_objects)


class Channel(base.BaseChannel):
    """A gRPC `Transport` that connects on first use. Create it on the event loop that will use
    it.
    """

    def __init__(self, settings: Settings) -> None:
        super().__init__(settings)
        self._callables: dict[str, Any] = {}
        self._reconnect_watch: asyncio.Task[None] | None = None
        self._active_calls = 0
        self._failed_at: float | None = None
        self._channel: aio.Channel = _new_channel(aio, settings)
        if not threading.main_thread().is_alive():
            # This may be an exit handler, in which case `_leak_at_exit` will not see the channel.
            _keep_polling_thread()

    async def stream[Req: Message, Resp: Message](
        self, method: Method[Req, Resp], requests: AsyncIterator[Req]
    ) -> AsyncGenerator[Resp]:
        await self._check_version()
        await self._rebuild_if_failing()
        call = await self._start(method, requests)
        _track(call)
        self._active_calls += 1
        writer = asyncio.create_task(_write(call, requests)) if method.client_streaming else None
        try:
            while (response := await call.read()) is not aio.EOF:
                self._has_reached_broker = True
                yield cast("Resp", response)
        except aio.AioRpcError as error:
            _release_call(error)
            raise self._failure(await _final_status(call, error)) from error
        except asyncio.CancelledError as error:
            _release_call(error)
            # read() also raises this when the writer cancels the call because `requests` failed.
            if (
                writer is not None
                and writer.done()
                and not writer.cancelled()
                and (failed := writer.exception())
            ):
                raise failed from None
            self._raise_if_closed()
            raise
        finally:
            self._active_calls -= 1
            call.cancel()
            if writer is not None:
                writer.cancel()
                await asyncio.wait([writer])
                await _end_requests(call)
            del call, writer  # An error's traceback keeps this frame. See _release_call.
            if isinstance(requests, AsyncGenerator):
                await requests.aclose()

    def open_direct[Req: Message, Resp: Message](
        self, method: Method[Req, Resp]
    ) -> DirectStream[Req, Resp]:
        # Import here, so that a change in grpcio's internals affects only this optional path.
        from anvilmq._transport.direct import GrpcioDirectStream

        stream = GrpcioDirectStream(_new_channel(grpc, self._settings), method, self._metadata())
        _track(stream)
        return stream

    async def wait_reachable(self) -> None:
        failing = grpc.ChannelConnectivity.TRANSIENT_FAILURE
        if self._channel.get_state() is not failing:
            await asyncio.Event().wait()
        if self._reconnect_watch is None or self._reconnect_watch.done():
            # All callers share one wait for a channel state change. gRPC cannot cancel such waits,
            # so they would accumulate during an outage.
            self._reconnect_watch = asyncio.create_task(
                self._channel.wait_for_state_change(failing)
            )
        await asyncio.wait([self._reconnect_watch])

    async def close(self) -> None:
        if not self._closed:
            self._closed = True
            await self._dispose(self._channel)

    async def _dispose(self, channel: aio.Channel) -> None:
        if self._reconnect_watch is not None:
            self._reconnect_watch.cancel()
        await channel.close()

    async def _rebuild_if_failing(self) -> None:
        """Replace a channel that keeps failing to connect.

        A new channel reads the certificates and looks up the address at once. An existing one never
        reloads its certificates, and waits up to two minutes to repeat a failed DNS lookup.
        """
        if (
            self._failed_at is None
            or self._active_calls
            or time.monotonic() - self._failed_at < REBUILD_AFTER_S
        ):
            return
        self._failed_at = None
        if not self._closed and self._channel.get_state() is not grpc.ChannelConnectivity.READY:
            # Keep the previous certificates if the files are in the middle of a rotation.
            with contextlib.suppress(errors.SettingInvalid):
                previous, self._channel = self._channel, _new_channel(aio, self._settings)
                self._callables.clear()
                await self._dispose(previous)

    async def _unary_once[Req: Message, Resp: Message](
        self, method: Method[Req, Resp], request: Req, timeout_s: float
    ) -> Resp:
        await self._rebuild_if_failing()
        self._active_calls += 1
        try:
            response = await self._callable(method)(
                request, timeout=timeout_s, metadata=self._metadata()
            )
        except aio.AioRpcError as error:
            _release_call(error)
            raise self._failure(error) from error
        except asyncio.CancelledError as error:
            _release_call(error)
            self._raise_if_closed()
            raise
        finally:
            self._active_calls -= 1
        self._has_reached_broker = True
        return cast("Resp", response)

    def _raise_if_closed(self) -> None:
        """Raise Closed if the call was cancelled because the channel closed."""
        task = asyncio.current_task()
        if self._closed and task is not None and not task.cancelling():
            raise errors.Closed from None

    async def _start[Req: Message, Resp: Message](
        self, method: Method[Req, Resp], requests: AsyncIterator[Req]
    ) -> Any:
        if method.client_streaming:
            return self._callable(method)(metadata=self._metadata())
        request = await anext(aiter(requests))
        return self._callable(method)(request, metadata=self._metadata())

    def _callable[Req: Message, Resp: Message](self, method: Method[Req, Resp]) -> Any:
        if self._closed:
            raise errors.Closed
        stub = self._callables.get(method.path)
        if stub is None:
            factory: Any = {
                (False, False): self._channel.unary_unary,
                (False, True): self._channel.unary_stream,
                (True, True): self._channel.stream_stream,
            }[method.client_streaming, method.server_streaming]
            stub = self._callables[method.path] = factory(
                method.path,
                request_serializer=method.request.SerializeToString,
                response_deserializer=method.response.FromString,
            )
        return stub

    def _failure(self, error: aio.AioRpcError) -> errors.CallError:
        failure = _read_failure(
            error, self._settings.address, has_reached_broker=self._has_reached_broker
        )
        self._reload_rejected_token(failure)
        if self._failed_at is None and isinstance(failure, errors.Unavailable):
            self._failed_at = time.monotonic()
        return failure


def _new_channel(api: ModuleType, settings: Settings) -> Any:
    """Create a channel with `api`, which is either `grpc` or `grpc.aio`."""
    options = (
        *_OPTIONS,
        ("grpc.keepalive_time_ms", int(base.PING_INTERVAL_S * 1_000)),
        ("grpc.keepalive_timeout_ms", int(base.PING_TIMEOUT_S * 1_000)),
        # This separate timeout applies when the peer still acknowledges TCP packets. The default is
        # one minute.
        ("grpc.http2.ping_timeout_ms", int(base.PING_TIMEOUT_S * 1_000)),
        ("grpc.enable_http_proxy", int(not is_local(settings.host))),
    )
    if settings.tls:
        pem = tls.load(settings)
        credentials = grpc.ssl_channel_credentials(pem.roots, pem.key, pem.certificate)
        name = (
            [("grpc.ssl_target_name_override", settings.tls_server_name)]
            if settings.tls_server_name
            else []
        )
        channel = api.secure_channel(settings.address, credentials, options=[*options, *name])
    else:
        channel = api.insecure_channel(settings.address, options=options)
    _track(channel)
    return channel


def is_local(host: str) -> bool:
    """Return whether a host is this machine or a Kubernetes Service, which an HTTP proxy cannot
    reach.
    """
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return f".{host.lower().rstrip('.')}".endswith((".localhost", ".svc", ".cluster.local"))


async def _write(call: Any, requests: AsyncIterator[Message]) -> None:
    try:
        # Connect before reading a request, so that callers know nothing was sent if the broker is
        # unreachable.
        await call.wait_for_connection()
        async for request in requests:
            await call.write(request)
        await call.done_writing()
    except aio.AioRpcError, asyncio.InvalidStateError:
        # The call has ended, and the reader reports the error.
        return
    except Exception:
        call.cancel()
        raise


async def _end_requests(call: Any) -> None:
    """End the task that forwards the requests of a call that has an interceptor, as injected
    instrumentation adds. It outlives a failed call otherwise.
    """
    with contextlib.suppress(aio.AioRpcError, asyncio.InvalidStateError):
        await call.done_writing()


def _release_call(error: BaseException) -> None:
    """Drop an error's references to its call, because a closed channel keeps reconnecting while any
    call exists.
    """
    error.__traceback__ = error.__context__ = None


async def _final_status(call: Any, error: aio.AioRpcError) -> aio.AioRpcError:
    """Recover the real status of a failed stream.

    If a write races with the server ending the call, gRPC reports a generic internal error. The
    real status, such as a rejected token, replaces it about a millisecond later. A status that
    arrived before the write failed is lost.
    """
    if error.details() != failures.WRITE_FAILED:
        return error
    for _ in range(_STATUS_POLLS):
        await asyncio.sleep(_STATUS_POLL_S)
        if await call.details() != failures.WRITE_FAILED:
            break
    return aio.AioRpcError(
        await call.code(),
        await call.initial_metadata(),
        await call.trailing_metadata(),
        await call.details(),
    )


def _read_failure(
    error: aio.AioRpcError, address: str, *, has_reached_broker: bool = False
) -> errors.CallError:
    status = next(
        (value for key, value in error.trailing_metadata() or () if key == _DETAILS), None
    )
    return failures.to_error(
        address,
        error.code().value[0],
        error.details() or "",
        cast("bytes | None", status),
        has_reached_broker=has_reached_broker,
    )
