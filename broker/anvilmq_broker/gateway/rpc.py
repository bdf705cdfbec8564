"""Dispatches RPCs: authenticates the caller, parses the request, runs the handler and translates
errors.

This module works on bytes and does not import grpc, so the gRPC server and the in-process broker
share it.
"""

import asyncio
import re
from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import contextmanager
from typing import Any, Final

import structlog
from google.protobuf.message import DecodeError, Message

from anvilmq_broker.domain.messages.common import JobRef
from anvilmq_broker.gateway import audit, status, validate
from anvilmq_broker.gateway.auth import access, disclosure
from anvilmq_broker.gateway.auth.tokens import Authenticator, Caller
from anvilmq_broker.gateway.context import Call, Context
from anvilmq_broker.gateway.errors import Rejected, draining, malformed
from anvilmq_broker.gateway.methods import METHODS, Method
from anvilmq_broker.gateway.overload.budget import RequestBudget
from anvilmq_broker.gateway.services import (
    approvals,
    broadcasts,
    bulk_actions,
    checkpoints,
    deduplication,
    flows,
    groups,
    job_edits,
    jobs,
    queue_details,
    queues,
    receipts,
    retries,
    run_records,
    schedulers,
    storage,
    system,
    templates,
    tick_history,
    workers,
)
from anvilmq_broker.gateway.streams.adds import AddStream
from anvilmq_broker.gateway.streams.events import EventStream
from anvilmq_broker.gateway.streams.session import Session
from anvilmq_broker.gateway.streams.wire import Broken, Wire
from anvilmq_broker.gateway.telemetry import Telemetry

log: Final = structlog.get_logger()

Handler = Callable[[Context, Call, Any], Awaitable[Message]]


def _find_handler(method: Method) -> Handler:
    """Return the function in `services` that is named after the RPC, such as add_job for AddJob."""
    rpc_name = method.path.rpartition("/")[2]
    name = re.sub(r"(?<=.)(?=[A-Z])", "_", rpc_name).lower()
    handlers: set[Handler] = {
        getattr(module, name) for module in _SERVICE_MODULES if hasattr(module, name)
    }
    if len(handlers) != 1:
        raise LookupError(f"{method.label} needs one function named {name}, found {len(handlers)}")
    return handlers.pop()


_SERVICE_MODULES: Final = (
    approvals,
    broadcasts,
    bulk_actions,
    checkpoints,
    deduplication,
    flows,
    groups,
    job_edits,
    jobs,
    queue_details,
    queues,
    receipts,
    retries,
    run_records,
    schedulers,
    storage,
    system,
    templates,
    tick_history,
    workers,
)
HANDLERS: Final[Mapping[str, Handler]] = {
    path: _find_handler(method) for path, method in METHODS.items() if not method.streams
}
"""Handlers of the unary RPCs."""

WORK: Final = "/anvilmq.v1.WorkerService/Work"
WATCH_EVENTS: Final = "/anvilmq.v1.EventService/WatchEvents"

_CHECKED_BY_ITEM: Final = frozenset(
    {
        "/anvilmq.v1.JobService/AddJob",
        "/anvilmq.v1.JobService/AddJobBulk",
        "/anvilmq.v1.FlowService/AddFlow",
        "/anvilmq.v1.FlowService/AddFlowBulk",
        "/anvilmq.v1.WorkerService/SettleJobs",
        "/anvilmq.v1.WorkerService/SaveSteps",
        "/anvilmq.v1.WorkerService/RenewLeases",
    }
)
_FLOWS_ADDED_BY: Final = frozenset(
    {"FlowService/AddFlow", "FlowService/AddFlowBulk", "FlowService/AddFlowMerge"}
)
_CANCELLED: Final = 1


class _Stream:
    """An open stream, tracked so that it can be notified of token changes and shutdown."""

    __slots__ = ("call", "ended", "handler")

    def __init__(self, call: Call, handler: Session | AddStream | EventStream) -> None:
        self.call = call
        self.handler = handler
        self.ended: asyncio.Future[None] = asyncio.get_running_loop().create_future()


class Gateway:
    """Handles all RPCs of one gateway process."""

    def __init__(
        self,
        context: Context,
        authenticator: Authenticator,
        telemetry: Telemetry,
        *,
        audits: bool = False,
    ) -> None:
        self.context = context
        self.telemetry = telemetry
        self._authenticator = authenticator
        self._streams: set[_Stream] = set()
        self._streams_closed = asyncio.Event()
        self.restart_graces_ms: Mapping[str, int] = {}
        """The grace periods that the engine has stored for a planned restart, by worker ID."""
        self._draining = False
        self._budget = RequestBudget(context.limits)
        self._audit = audit.Audit(context.timers)
        self._audited = audit.PATHS if audits else frozenset()

    async def unary(
        self,
        path: str,
        data: bytes | Callable[[], Awaitable[bytes]],
        metadata: Mapping[str, str],
        timeout_s: float | None,
        source: str = "",
    ) -> bytes:
        """Execute a unary call and return the encoded response.

        Args:
            path: The gRPC path, which must be a key of METHODS.
            data: The encoded request, or a function that reads it once the caller has been
                authenticated.
            metadata: Request metadata with lowercase keys.
            timeout_s: Time until the client's deadline, or None if there is none.
            source: Identifies the client connection.

        Raises:
            Failure: The call failed.
        """
        method = METHODS[path]
        clock = self.context.clock
        started_ms = clock.monotonic_ms()
        deadline_ms = None if timeout_s is None else started_ms + timeout_s * 1_000
        with self._instrumented(method, started_ms):
            # Each of these stays None if the call fails before reaching it.
            caller = None
            request = None
            size = None
            flows: list[JobRef] = []  # The handler fills this list through `call.audited_flows`.
            try:
                caller = self._admit(metadata)
                if not isinstance(data, bytes):
                    data = await data()
                    # The client decides when to send its request, so its token may have changed in
                    # the meantime.
                    caller = self._authenticator.current(caller) or self._admit(metadata)
                size = self._budget.take(method, data, source)
                request = _parse(method, data)
                del data  # Do not keep the encoded request in memory while the handler runs.
                rule = access.RULES[path]
                access.check(rule, caller, request)
                # The handlers of the other RPCs validate each item of the request themselves.
                if path not in _CHECKED_BY_ITEM:
                    validate.message(request)
                call = Call(
                    caller,
                    access.scopes_of(rule, request),
                    deadline_ms,
                    source,
                    self._authenticator,
                )
                call.user = audit.user_of(metadata)
                if path in self._audited and not audit.is_exempt_request(request):
                    call.audited_flows = flows
                response = await self._handle(HANDLERS[path], call, request)
            except BaseException as error:
                if path in self._audited:
                    self._audit.record(method, metadata, caller, request, error, flows)
                raise
            finally:
                if size is not None:
                    self._budget.release(method, size, source)
            if path in self._audited:
                self._audit.record(method, metadata, caller, request, response, flows)
            return response.SerializeToString()

    async def stream(
        self, path: str, wire: Wire, metadata: Mapping[str, str], source: str = ""
    ) -> None:
        """Serve a streaming call until it finishes.

        Raises:
            Failure: The call failed.
            Broken: The client disconnected.
        """
        method = METHODS[path]
        with self._instrumented(method, None):
            caller = self._admit(metadata)
            rule = access.RULES[path]
            access.check(rule, caller, None)
            call = Call(caller, rule.scopes, source=source, authenticator=self._authenticator)
            await self._run(path, call, wire)

    def require_token(self, metadata: Mapping[str, str]) -> None:
        """Authenticate a call to a service outside the AnvilMQ API. Raises Rejected."""
        self._admit(metadata)

    def reauthorize(self) -> None:
        """Apply reloaded tokens to open streams and long polls, and end the unauthorized ones."""
        self.context.reauthorize_long_polls()
        for stream in list(self._streams):
            try:
                stream.call.reauthorize()
            except Rejected as error:
                self._end(stream, error)
                continue
            if isinstance(stream.handler, Session):
                stream.handler.reauthorize()

    async def drain(self, within_ms: int) -> None:
        """Reject new calls, ask workers to reconnect, and give streams `within_ms` to finish."""
        self._draining = True
        self._audit.flush()
        self.context.cancel_long_polls()
        for stream in self._streams:
            if isinstance(stream.handler, Session):
                stream.handler.shut_down(within_ms, self.restart_graces_ms)
            else:
                stream.handler.shut_down()
        if self._streams:
            await self._wait_for_streams(within_ms)
        for stream in list(self._streams):
            self._end(stream, draining())

    async def _wait_for_streams(self, within_ms: int) -> None:
        timeout = self.context.timers.call_later(within_ms / 1_000, self._streams_closed.set)
        try:
            self._streams_closed.clear()
            await self._streams_closed.wait()
        finally:
            timeout.cancel()

    async def _handle(self, handler: Handler, call: Call, request: Message) -> Message:
        try:
            return await handler(self.context, call, request)
        except Rejected as error:
            error.rejection = disclosure.for_caller(error.rejection, call.caller, call.scopes)
            raise

    def _admit(self, metadata: Mapping[str, str]) -> Caller:
        if self._draining:
            raise draining()
        return self._authenticator.authenticate(metadata)

    async def _run(self, path: str, call: Call, wire: Wire) -> None:
        handler: Session | AddStream | EventStream
        if path == WORK:
            handler = Session(self.context, call, wire, self.telemetry)
        elif path == WATCH_EVENTS:
            handler = EventStream(self.context, call, wire, self.telemetry)
        else:
            handler = AddStream(self.context, call, wire)
        stream = _Stream(call, handler)
        self._streams.add(stream)
        task = asyncio.ensure_future(handler.run())
        try:
            await asyncio.wait({task, stream.ended}, return_when=asyncio.FIRST_COMPLETED)
            if stream.ended.done():
                stream.ended.result()
            task.result()
        finally:
            self._streams.discard(stream)
            if not self._streams:
                self._streams_closed.set()
            if not task.done():
                task.cancel()
                await asyncio.gather(task, return_exceptions=True)
            elif not task.cancelled():
                # A disconnect can fail a write and cancel the call together. asyncio would log the
                # unread error.
                task.exception()

    @staticmethod
    def _end(stream: _Stream, error: Rejected) -> None:
        if not stream.ended.done():
            stream.ended.set_exception(error)

    @contextmanager
    def _instrumented(self, method: Method, started_ms: float | None) -> Iterator[None]:
        """Record metrics for a call and translate its exceptions into Failure."""
        code = 0
        if started_ms is None:
            self.telemetry.stream_opened(method.label)
        try:
            yield
        except Rejected as error:
            failure = status.failure(error.rejection)
            code = failure.code
            self._record_rejection(method, failure)
            raise failure from None
        except status.Failure as error:
            code = error.code
            self._record_rejection(method, error)
            raise
        except asyncio.CancelledError, Broken:
            code = _CANCELLED
            raise
        except Exception:
            log.exception("rpc_failed", method=method.label)
            code = status.INTERNAL
            raise status.internal() from None
        finally:
            if started_ms is None:
                self.telemetry.stream_closed(method.label)
            seconds = (
                None
                if started_ms is None
                else (self.context.clock.monotonic_ms() - started_ms) / 1_000
            )
            self.telemetry.ended(method.label, code, seconds)
            if code == status.INTERNAL:
                self.context.internal_errors.failed(method.label)

    def _record_rejection(self, method: Method, failure: status.Failure) -> None:
        if method.label in _FLOWS_ADDED_BY:
            self.telemetry.flow_rejected(status.reason_of(failure))


def _parse(method: Method, data: bytes) -> Message:
    try:
        return method.request.FromString(data)
    except DecodeError:
        raise malformed(method.label) from None
