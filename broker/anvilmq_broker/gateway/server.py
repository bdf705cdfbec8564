"""The gRPC server, including health checks, keepalive settings and graceful shutdown."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any, Final, NoReturn

import grpc
import msgspec
from google.protobuf.message import DecodeError
from grpc_health.v1 import health, health_pb2

from anvilmq_broker.gateway import limits, reflection, status
from anvilmq_broker.gateway.auth import tls
from anvilmq_broker.gateway.context import LoopTimers
from anvilmq_broker.gateway.errors import Rejected, drop_tracebacks, malformed
from anvilmq_broker.gateway.grpc_wire import Context, GrpcWire
from anvilmq_broker.gateway.methods import METHODS, SERVICES, Method
from anvilmq_broker.gateway.overload.intake import Intake, Lane
from anvilmq_broker.gateway.overload.usage import Usage
from anvilmq_broker.gateway.rpc import Gateway
from anvilmq_broker.gateway.status import Failure
from anvilmq_broker.gateway.streams.wire import Broken
from anvilmq_broker.ipc.reloaded_files import ReloadedFiles

DETAILS_KEY: Final = "grpc-status-details-bin"
STREAMS_END_MS: Final = 1_000
"""How long streams may stay open during shutdown. Leases remain valid after a stream closes."""
_LANES: Final = {
    "JobService/AddJobBulk": Lane.BULK,
    "JobService/AddJobStream": Lane.ADD_STREAM,
    "FlowService/AddFlow": Lane.BULK,
    "FlowService/AddFlowBulk": Lane.BULK,
    "FlowService/AddFlowMerge": Lane.BULK,
    "FlowTemplateService/UpsertFlowTemplate": Lane.BULK,
    "WorkerService/Work": Lane.SESSION,
    "WorkerService/ClaimJobs": Lane.WORKER,
    "WorkerService/SettleJobs": Lane.WORKER,
    "WorkerService/SaveSteps": Lane.WORKER,
    "WorkerService/RenewLeases": Lane.WORKER,
}
_LARGE_RESPONSES: Final = ("Get", "BatchGet", "List", "RunFlowTemplate")
"""Name prefixes of the RPCs for which a small request can return megabytes."""
_READ_ONLY: Final = ("Get", "BatchGet", "List", "Wait", "Watch")
_LONG_POLLS: Final = ("ClaimJobs", "WaitJob", "ReadBroadcasts")
_CODES: Final = {code.value[0]: code for code in grpc.StatusCode}
_SERVING: Final = health_pb2.HealthCheckResponse.SERVING
_NOT_SERVING: Final = health_pb2.HealthCheckResponse.NOT_SERVING
_NO_RESPONSES: Final[tuple[bytes, ...]] = ()

Requests = AsyncIterator[bytes]

OPTIONS: Final[tuple[tuple[str, Any], ...]] = (
    ("grpc.so_reuseport", 1),
    ("grpc.max_receive_message_length", limits.MAX_MESSAGE_BYTES),
    ("grpc.max_send_message_length", limits.MAX_MESSAGE_BYTES),
    # With probing, gRPC raises the flow control window and buffers megabytes for each call that is
    # not being read.
    ("grpc.http2.bdp_probe", 0),
    ("grpc.http2.lookahead_bytes", 256 * limits.KIB),
    # Clients ping every 10 seconds, even when idle, to detect a dead node.
    ("grpc.http2.min_ping_interval_without_data_ms", 5_000),
    ("grpc.http2.min_recv_ping_interval_without_data_ms", 5_000),
    ("grpc.http2.max_ping_strikes", 0),
    ("grpc.keepalive_permit_without_calls", 1),
)
# gRPC applies the last of these, one minute by default, while TCP still acknowledges the unanswered
# ping.
_KEEPALIVE_OPTIONS: Final = (
    "grpc.keepalive_time_ms",
    "grpc.keepalive_timeout_ms",
    "grpc.http2.ping_timeout_ms",
)


def _capacity_options(usage: Usage) -> tuple[tuple[str, int], ...]:
    return (
        ("grpc.max_allowed_incoming_connections", usage.max_connections),
        # Further calls on a connection wait at the client. This is above the limit on long polls,
        # so that they cannot block the connection, and below the limit on all calls, so that one
        # client's burst is not rejected.
        ("grpc.max_concurrent_streams", usage.max_calls * 7 // 8),
        # Otherwise gRPC also counts finished calls until they are freed, and refuses calls that are
        # within the limit.
        ("grpc.http.overload_protection", 0),
        # gRPC cancels calls without an error message if this many are waiting for their handler to
        # start.
        ("grpc.server.max_pending_requests", usage.max_calls),
        ("grpc.server.max_pending_requests_hard_limit", usage.max_calls),
    )


class Binding(msgspec.Struct, frozen=True):
    """The address to listen on. Port 0 picks a free port. TLS is disabled if `files` is None."""

    host: str = "127.0.0.1"
    port: int = 0
    files: tls.TlsFiles | None = None
    reflection: bool = True
    keepalive_ms: int = 10_000

    @property
    def address(self) -> str:
        """The address as host:port, with an IPv6 host in brackets."""
        bare = ":" in self.host and not self.host.startswith("[")
        return f"[{self.host}]:{self.port}" if bare else f"{self.host}:{self.port}"


class BindFailed(Exception):
    """The server cannot listen on its address."""


class Server:
    """Serves a gateway over gRPC."""

    def __init__(
        self, gateway: Gateway, binding: Binding, reloaded: ReloadedFiles | None = None
    ) -> None:
        self._gateway = gateway
        self._reloaded = reloaded
        self._binding = binding
        self._health = health.aio.HealthServicer()
        self._server: grpc.aio.Server | None = None
        self._intake = Intake(gateway.context.usage, LoopTimers().call_later)

    async def start(self) -> int:
        """Start listening and return the port.

        Raises:
            BindFailed: The address is unavailable.
            TlsInvalid: The TLS files cannot be loaded.
        """
        keepalive = tuple((name, self._binding.keepalive_ms) for name in _KEEPALIVE_OPTIONS)
        server = grpc.aio.server(
            options=OPTIONS + keepalive + _capacity_options(self._intake.usage)
        )
        server.add_generic_rpc_handlers(
            (
                _Handlers(self._gateway, self._intake, self._binding),
                _health_handlers(self._health, self._intake),
            )
        )
        port = self._bind(server)
        await self._health.set("", _SERVING)
        await self.serving(False)
        await server.start()
        self._server = server
        return port

    async def serving(self, ready: bool) -> None:
        """Set each service's health status. The overall one reports liveness, and stays SERVING."""
        for service in SERVICES:
            await self._health.set(service, _SERVING if ready else _NOT_SERVING)

    async def stop(self, grace_s: float) -> None:
        """Shut down if running, and give unary calls `grace_s` seconds to finish."""
        server, self._server = self._server, None
        if server is None:
            return
        await self.serving(False)
        streams_end_ms = int(min(STREAMS_END_MS, grace_s * 1_000))
        if self._gateway.restart_graces_ms:
            # Stopping the server sends an HTTP/2 GOAWAY, at which grpclib drops its connection.
            # Its workers would never hear of their grace periods, so announce those first.
            await self._gateway.drain(streams_end_ms)
            await server.stop(max(0.0, grace_s - streams_end_ms / 1_000))
            return
        # The server stops accepting connections immediately. The grace period applies to calls in
        # progress.
        stopped = asyncio.ensure_future(server.stop(grace_s))
        await self._gateway.drain(streams_end_ms)
        await stopped

    def _bind(self, server: grpc.aio.Server) -> int:
        address, files = self._binding.address, self._binding.files
        try:
            if files is None:
                return server.add_insecure_port(address)
            return server.add_secure_port(address, tls.credentials(files, self._reloaded))
        except RuntimeError as error:
            raise BindFailed(f"cannot listen on {address}: {error}") from error


class _Handlers(grpc.GenericRpcHandler):
    """Routes each RPC to the gateway."""

    def __init__(self, gateway: Gateway, intake: Intake, binding: Binding) -> None:
        self._internal_errors = gateway.context.internal_errors
        self._by_path = {
            path: _handler(gateway, intake, method) for path, method in METHODS.items()
        }
        if binding.reflection:
            self._by_path |= dict.fromkeys(reflection.PATHS, _reflection_handler(gateway, intake))

    def service(self, handler_call_details: grpc.HandlerCallDetails) -> Any:
        """Return the handler for a call, or None for an unknown method."""
        if method := METHODS.get(handler_call_details.method):
            self._internal_errors.dispatched(method.label)
        return self._by_path.get(handler_call_details.method)


def _handler(gateway: Gateway, intake: Intake, method: Method) -> Any:
    """Build a handler that receives raw bytes, so that the gateway can report a malformed request
    properly.

    Every RPC is registered as client-streaming, which is the same on the wire. Otherwise gRPC would
    buffer the whole request before the handler could authenticate or delay it.
    """
    path = method.path
    lane = _LANES.get(method.label, Lane.OTHER)
    name = path.rpartition("/")[2]
    has_large_response = name.startswith(_LARGE_RESPONSES)
    read_only = name.startswith(_READ_ONLY)
    internal_errors = gateway.context.internal_errors

    async def unary(_requests: Requests, context: Context) -> bytes:
        internal_errors.started(method.label)
        wire = GrpcWire(context, intake, lane, read_only=read_only)
        # `read_query` also reserves capacity for the response, and `on_response` releases it.
        read = wire.read_query if has_large_response else wire.read_request
        try:
            wire.admit(long_lived=name in _LONG_POLLS)
            return wire.respond(
                await gateway.unary(
                    path, read, _metadata(context), context.time_remaining(), wire.source
                )
            )
        except (Failure, Rejected) as error:
            await _abort(context, error)
        except Broken:
            # The client has disconnected, so there is no response to send.
            raise asyncio.CancelledError from None
        finally:
            if wire.on_response is not None:
                wire.on_response()

    async def stream(_requests: Requests, context: Context) -> None:
        internal_errors.started(method.label)
        wire = GrpcWire(context, intake, lane, read_only=read_only)
        try:
            wire.admit(long_lived=read_only)
            await wire.send_headers()
            await gateway.stream(path, wire, _metadata(context), wire.source)
        except (Failure, Rejected) as error:
            await _abort(context, error)
        except Broken as error:
            # The client has disconnected, so there is no status to send.
            drop_tracebacks(error)
        finally:
            wire.detach()

    if method.streams:
        return grpc.stream_stream_rpc_method_handler(_as_generator(stream))
    return grpc.stream_unary_rpc_method_handler(unary)


def _as_generator(
    handler: Callable[[Requests, Context], Awaitable[None]],
) -> Callable[[Requests, Context], AsyncIterator[bytes]]:
    """Turn a handler that writes its own responses into a generator that yields none.

    gRPC accepts both, but the interceptor that OpenTelemetry injects accepts only a generator.
    """

    async def responses(requests: Requests, context: Context) -> AsyncIterator[bytes]:
        await handler(requests, context)
        for response in _NO_RESPONSES:
            yield response

    return responses


def _reflection_handler(gateway: Gateway, intake: Intake) -> Any:
    async def call(_requests: AsyncIterator[bytes], context: Context) -> None:
        try:
            gateway.require_token(_metadata(context))
            wire = GrpcWire(context, intake, Lane.OTHER)
            wire.admit(long_lived=True)
            await reflection.serve(wire)
        except Rejected as error:
            await _abort(context, error)
        except Broken as error:
            drop_tracebacks(error)

    return grpc.stream_stream_rpc_method_handler(_as_generator(call))


def _health_handlers(servicer: Any, intake: Intake) -> grpc.GenericRpcHandler:
    """Wrap the standard health service, which would return UNKNOWN and log a traceback for a
    malformed request.
    """

    def parsed(
        handler: Callable[..., Awaitable[Any]], label: str
    ) -> Callable[[Requests, Any], Awaitable[Any]]:
        async def call(_requests: Requests, context: Any) -> Any:
            try:
                wire = GrpcWire(context, intake, Lane.HEALTH)
                wire.admit(long_lived=label == "Health/Watch")
                request = _parse_health_request(await wire.read_request(), label)
            except Rejected as error:
                await _abort(context, error)
            except Broken:
                raise asyncio.CancelledError from None
            return await handler(request, context)

        return call

    serialize: Any = health_pb2.HealthCheckResponse.SerializeToString
    check: Any = grpc.stream_unary_rpc_method_handler(
        parsed(servicer.Check, "Health/Check"), response_serializer=serialize
    )
    watch: Any = grpc.stream_stream_rpc_method_handler(
        _as_generator(parsed(servicer.Watch, "Health/Watch")), response_serializer=serialize
    )
    return grpc.method_handlers_generic_handler(
        health.SERVICE_NAME, {"Check": check, "Watch": watch}
    )


def _parse_health_request(data: bytes, label: str) -> health_pb2.HealthCheckRequest:
    # Limit the size, because health checks are unauthenticated and each open Watch call holds its
    # request in memory.
    if len(data) > limits.KIB:
        raise malformed(label)
    try:
        return health_pb2.HealthCheckRequest.FromString(data)
    except DecodeError:
        raise malformed(label) from None


def _metadata(context: Context) -> dict[str, str]:
    return {
        key: value for key, value in context.invocation_metadata() or () if isinstance(value, str)
    }


async def _abort(context: Context, cause: Failure | Rejected) -> NoReturn:
    """End the call with an error status.

    gRPC keeps the abort exception in a reference cycle with the call, which owns any partly
    received message. The cycle is broken when the call's task finishes, so that this memory does
    not wait for the garbage collector.
    """
    drop_tracebacks(cause)
    failure = cause if isinstance(cause, Failure) else status.failure(cause.rejection)
    details = ((DETAILS_KEY, failure.status.SerializeToString()),)
    try:
        await context.abort(_CODES[failure.code], failure.status.message, trailing_metadata=details)
    except grpc.aio.AbortError as error:
        aborted, task = error, asyncio.current_task()
        assert task is not None
        task.add_done_callback(lambda _: drop_tracebacks(aborted))
        raise
    raise AssertionError("context.abort() always raises")
