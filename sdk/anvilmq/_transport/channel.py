"""The gRPC transport. Import this module only when connecting, because grpc is slow to import."""

from __future__ import annotations

import asyncio
import contextlib
import ssl
from collections.abc import AsyncGenerator, AsyncIterator
from typing import Any, Final, cast

from google.protobuf.message import DecodeError, Message
from google.rpc import status_pb2

from anvilmq import errors
from anvilmq._settings import Settings, configure_grpc
from anvilmq._transport import Method, Req, Resp
from anvilmq._version import __version__

# gRPC reads the environment on import, so configure it first.
configure_grpc()

import grpc  # noqa: E402
from grpc import aio  # noqa: E402

MAX_MESSAGE_BYTES: Final = 20 << 20
_STATUS_POLL_S: Final = 0.002
_STATUS_POLLS: Final = 50
_DETAILS: Final = "grpc-status-details-bin"
_OPTIONS: Final = (
    ("grpc.max_send_message_length", MAX_MESSAGE_BYTES),
    ("grpc.max_receive_message_length", MAX_MESSAGE_BYTES),
    # Without keepalive pings, it takes TCP many minutes to detect a lost node.
    ("grpc.keepalive_time_ms", 10_000),
    ("grpc.keepalive_timeout_ms", 3_000),
    ("grpc.http2.max_pings_without_data", 0),
    # A broker restarts in about a second, so keep the reconnect backoff short.
    ("grpc.initial_reconnect_backoff_ms", 100),
    ("grpc.min_reconnect_backoff_ms", 1_000),
    ("grpc.max_reconnect_backoff_ms", 1_000),
    # The SDK handles retries, because gRPC does not know which calls are safe to repeat.
    ("grpc.enable_retries", 0),
)


class Channel:
    """A gRPC `Transport` that connects on first use. Create it on the event loop that will use it."""

    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self._callables: dict[str, Any] = {}
        self._client = f"python/{__version__}"
        self._token = settings.token or _read_token(settings)
        self._closed = False
        self._reconnect_watch: asyncio.Task[None] | None = None
        if settings.tls:
            credentials = grpc.ssl_channel_credentials(root_certificates=_read_roots(settings))
            self._channel = aio.secure_channel(settings.address, credentials, options=_OPTIONS)
        else:
            self._channel = aio.insecure_channel(settings.address, options=_OPTIONS)

    async def unary(self, method: Method[Req, Resp], request: Req, *, timeout_s: float) -> Resp:
        token = self._token
        try:
            return await self._unary_once(method, request, timeout_s)
        except errors.Unauthenticated:
            # An unauthenticated call has no effect, so it is safe to retry if the token has changed.
            if self._token == token:
                raise
        return await self._unary_once(method, request, timeout_s)

    async def stream(self, method: Method[Req, Resp], requests: AsyncIterator[Req]) -> AsyncGenerator[Resp, None]:
        call = await self._start(method, requests)
        writer = asyncio.create_task(_write(call, requests)) if method.client_streaming else None
        try:
            while (response := await call.read()) is not aio.EOF:
                yield cast("Resp", response)
        except aio.AioRpcError as error:
            raise self._failure(await _final_status(call, error)) from error
        except asyncio.CancelledError:
            # read() also raises this when the writer cancels the call because `requests` failed.
            if writer is not None and writer.done() and not writer.cancelled() and (failed := writer.exception()):
                raise failed from None
            self._raise_if_closed()
            raise
        finally:
            call.cancel()
            if writer is not None:
                writer.cancel()
                await asyncio.wait([writer])
            if isinstance(requests, AsyncGenerator):
                await requests.aclose()

    async def wait_reachable(self) -> None:
        failing = grpc.ChannelConnectivity.TRANSIENT_FAILURE
        if self._channel.get_state() is not failing:
            await asyncio.Event().wait()
        if self._reconnect_watch is None or self._reconnect_watch.done():
            # Share one watch between all waiters. gRPC cannot cancel a watch, so they would accumulate during an
            # outage.
            self._reconnect_watch = asyncio.create_task(self._channel.wait_for_state_change(failing))
        await asyncio.shield(self._reconnect_watch)

    async def close(self) -> None:
        if not self._closed:
            self._closed = True
            if self._reconnect_watch is not None:
                self._reconnect_watch.cancel()
            await self._channel.close()

    async def _unary_once(self, method: Method[Req, Resp], request: Req, timeout_s: float) -> Resp:
        try:
            response = await self._callable(method)(request, timeout=timeout_s, metadata=self._metadata())
        except aio.AioRpcError as error:
            raise self._failure(error) from error
        except asyncio.CancelledError:
            self._raise_if_closed()
            raise
        return cast("Resp", response)

    def _raise_if_closed(self) -> None:
        """Raise Closed if the call was cancelled because the channel closed."""
        task = asyncio.current_task()
        if self._closed and task is not None and not task.cancelling():
            raise errors.Closed from None

    async def _start(self, method: Method[Req, Resp], requests: AsyncIterator[Req]) -> Any:
        if method.client_streaming:
            return self._callable(method)(metadata=self._metadata())
        request = await anext(aiter(requests))
        return self._callable(method)(request, metadata=self._metadata())

    def _callable(self, method: Method[Req, Resp]) -> Any:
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

    def _metadata(self) -> tuple[tuple[str, str], ...]:
        client_header = ("anvilmq-client", self._client)
        return (("authorization", f"Bearer {self._token}"), client_header) if self._token else (client_header,)

    def _failure(self, error: aio.AioRpcError) -> errors.CallError:
        failure = _read_failure(error, self._settings.address)
        if isinstance(failure, errors.Unauthenticated) and not self._settings.token:
            # The token may have been rotated. If the file is unreadable, report the original authentication error.
            with contextlib.suppress(errors.SettingInvalid):
                self._token = _read_token(self._settings)
        return failure


async def _write(call: Any, requests: AsyncIterator[Message]) -> None:
    try:
        # Connect before reading a request, so that callers know nothing was sent if the broker is unreachable.
        await call.wait_for_connection()
        async for request in requests:
            await call.write(request)
        await call.done_writing()
    except (aio.AioRpcError, asyncio.InvalidStateError):
        # The call has ended, and the reader reports the error.
        return
    except Exception:
        call.cancel()
        raise


async def _final_status(call: Any, error: aio.AioRpcError) -> aio.AioRpcError:
    """Recover the real status of a failed stream.

    If a write races with the server ending the call, gRPC first reports a generic internal error. The real status, such
    as a rejected token, arrives about a millisecond later.
    """
    if error.details() != "Internal error from Core":
        return error
    for _ in range(_STATUS_POLLS):
        await asyncio.sleep(_STATUS_POLL_S)
        if await call.code() is not grpc.StatusCode.INTERNAL:
            break
    return aio.AioRpcError(
        await call.code(), await call.initial_metadata(), await call.trailing_metadata(), await call.details()
    )


def _read_failure(error: aio.AioRpcError, address: str) -> errors.CallError:
    for key, value in error.trailing_metadata() or ():
        if key == _DETAILS:
            with contextlib.suppress(DecodeError):
                return errors.from_status(status_pb2.Status.FromString(cast("bytes", value)))
    # There are no status details, so the error came from gRPC itself or from a server that is not a broker.
    code, details = error.code(), error.details() or ""
    if code is grpc.StatusCode.UNIMPLEMENTED:
        details = f"unknown RPC ({details}). The server is not an AnvilMQ broker, or runs a different version"
    if fault := _describe_tls_error(details):
        return errors.from_code(code.value[0], f"{address}: {fault}")
    if code is grpc.StatusCode.UNAVAILABLE:
        # gRPC reports a chain of errors that ends with the root cause.
        cause = details.removesuffix(": OK").rstrip("]").rpartition(": ")[2] or "unavailable"
        return errors.Unreachable(address, cause)
    return errors.from_code(code.value[0], f"{address}: {details}")


def _describe_tls_error(details: str) -> str:
    """Translate a gRPC TLS error into a message with a remedy. Return an empty string for other errors."""
    cause = details.removesuffix(": OK").rpartition(": ")[2]
    if "CERTIFICATE_VERIFY_FAILED" in details:
        return f"the certificate is not trusted ({cause}). Set ANVILMQ_CA_FILE to the CA certificate that signed it"
    if "Hostname Verification Check failed" in details:
        return "the certificate does not match the host name. Connect with a name listed in the certificate"
    if "WRONG_VERSION_NUMBER" in details:
        return "the server does not use TLS. Use anvilmq:// instead of anvilmqs://"
    if cause == "Socket closed":
        return "the server closed the connection. If it requires TLS, use anvilmqs://"
    return ""


def _read_roots(settings: Settings) -> bytes | None:
    if settings.ca_file is None:
        return None
    try:
        roots = settings.ca_file.read_bytes()
        # gRPC accepts an invalid file and then fails every connection without explanation, so validate it here.
        ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).load_verify_locations(cadata=roots.decode("ascii", "replace"))
    except ssl.SSLError as error:
        raise errors.SettingInvalid(
            "ANVILMQ_CA_FILE", f"{settings.ca_file} does not contain a PEM certificate"
        ) from error
    except OSError as error:
        raise errors.SettingInvalid("ANVILMQ_CA_FILE", f"cannot be read: {error}") from error
    return roots


def _read_token(settings: Settings) -> str:
    if settings.token_file is None:
        return ""
    try:
        return settings.token_file.read_text(encoding="utf-8").strip()
    except (OSError, UnicodeDecodeError) as error:
        raise errors.SettingInvalid("ANVILMQ_TOKEN_FILE", f"cannot be read: {error}") from error
