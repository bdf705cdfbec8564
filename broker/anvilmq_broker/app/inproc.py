"""A complete broker that runs on the caller's event loop without sockets, for tests and local runs.

Requests are serialized and pass through the same gateway code as gRPC requests.
"""

import asyncio
import contextlib
import logging
import os
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Mapping
from pathlib import Path
from typing import Final

import structlog
from google.protobuf.message import Message
from google.rpc import status_pb2
from msgspec.structs import replace

from anvilmq_broker.clock import Clock, SystemClock
from anvilmq_broker.domain.errors import StartupError, StoreError
from anvilmq_broker.engine.inproc import InprocBroker, InprocEngine, ManualClock
from anvilmq_broker.engine.random_source import SystemRandomSource
from anvilmq_broker.gateway.auth.tokens import Authenticator, Open
from anvilmq_broker.gateway.context import Context, Identity, LoopTimers, Timers
from anvilmq_broker.gateway.limits import Limits
from anvilmq_broker.gateway.methods import METHODS
from anvilmq_broker.gateway.rpc import Gateway
from anvilmq_broker.gateway.status import Failure
from anvilmq_broker.gateway.streams.wire import Broken
from anvilmq_broker.gateway.telemetry import Telemetry
from anvilmq_broker.store import sql
from anvilmq_broker.store.memory import MemoryStore
from anvilmq_broker.store.rows import template_rows

__all__ = ["Failure", "Inproc", "MemoryInproc", "SavableInproc", "StartupError", "StoreError"]

DEADLINE_EXCEEDED: Final = 4
PING_EVERY_MS: Final = 10_000
MANUAL_CLOCK_PING_EVERY_MS: Final = 3_600_000
"""Ping interval with a manual clock. It is long because pings slow down tests that advance it."""
_GO_AWAY_MS: Final = 1_000
_READ_AHEAD: Final = 16
"""Maximum number of unread responses per stream."""


class Inproc:
    """A gateway and an engine in the current process.

    This class starts and stops the engine, and `clock` must be the engine's clock. Without an
    authenticator, every call is allowed. Failed calls raise an exception whose `status` is a
    google.rpc.Status.
    """

    def __init__(
        self,
        engine: InprocEngine,
        *,
        clock: Clock | None = None,
        timers: Timers | None = None,
        authenticator: Authenticator | None = None,
        limits: Limits | None = None,
        namespace: str = "",
        ping_every_ms: int = PING_EVERY_MS,
    ) -> None:
        self._engine = engine
        self._context = Context(
            clock=clock or SystemClock(),
            timers=timers or LoopTimers(),
            identity=Identity.of_this_build(namespace),
            limits=limits or Limits(),
            ping_every_ms=ping_every_ms,
        )
        self.telemetry = Telemetry("inproc")
        self.gateway = Gateway(self._context, authenticator or Open(), self.telemetry)
        self._broker: InprocBroker | None = None

    async def start(self) -> None:
        """Start the engine and connect to it. Raises StartupError if the store cannot be opened."""
        await self._engine.start()
        self._broker = await self._engine.connect()
        self._broker.lost.add_done_callback(lambda _: self._context.disconnected())
        self._context.connected(self._broker)

    async def announce_restart(self, period_ms: int) -> None:
        """Store a restart grace period and send the workers away, as a supervisor does. Call `stop`
        next.
        """
        self.gateway.restart_graces_ms = await self._engine.prepare_restart(period_ms)
        await self.gateway.drain(_GO_AWAY_MS)

    async def stop(self) -> None:
        """End all open calls and stop the engine. This is safe to call at any time."""
        broker, self._broker = self._broker, None
        if broker is None:
            return
        await self.gateway.drain(0)
        await broker.close()
        await self._engine.stop()

    async def unary(
        self,
        method: str,
        request: Message,
        *,
        metadata: Mapping[str, str] | None = None,
        timeout_s: float | None = None,
    ) -> Message:
        """Call a unary method by its full name, such as "/anvilmq.v1.JobService/AddJob"."""
        call = self.gateway.unary(method, request.SerializeToString(), metadata or {}, timeout_s)
        try:
            async with asyncio.timeout(timeout_s):
                response = await call
        except TimeoutError:
            raise Failure(
                status_pb2.Status(
                    code=DEADLINE_EXCEEDED, message=f"{method} timed out after {timeout_s} s"
                )
            ) from None
        return METHODS[method].response.FromString(response)

    async def stream(
        self,
        method: str,
        requests: AsyncIterator[Message],
        *,
        metadata: Mapping[str, str] | None = None,
    ) -> AsyncGenerator[Message]:
        """Call a streaming method and yield its responses. Closing the iterator cancels it."""
        wire = _Channel(requests)
        serving = asyncio.create_task(self.gateway.stream(method, wire, metadata or {}))
        serving.add_done_callback(lambda _: wire.end())
        response_type = METHODS[method].response
        try:
            while (response := await wire.next_response()) is not None:
                yield response_type.FromString(response)
            await serving
        finally:
            wire.end()
            serving.cancel()
            await asyncio.gather(serving, return_exceptions=True)


class MemoryInproc(Inproc):
    """An in-memory broker on a manual clock. Its templates can be copied to a new one.

    `draw(n)` supplies n random bytes for lease tokens and jitter.

    Attributes:
        engine: The engine, which is used to advance time.
    """

    def __init__(
        self, clock: ManualClock, timers: Timers, *, draw: Callable[[int], bytes] = os.urandom
    ) -> None:
        self._clock = clock
        self._store = MemoryStore(rng=SystemRandomSource(draw))
        self.engine = InprocEngine(self._store, clock, held=True)
        super().__init__(
            self.engine, clock=clock, timers=timers, ping_every_ms=MANUAL_CLOCK_PING_EVERY_MS
        )

    def export_templates(self) -> list[sql.TemplateRow]:
        """Return the stored templates, for `import_templates`."""
        return sql.export_templates(self._store.database)

    def import_templates(self, rows: list[sql.TemplateRow]) -> None:
        """Store templates that another broker has checked, as if they had just been created."""
        now_ms = self._clock.wall_ms()
        for row in rows:
            created = replace(template_rows.to_template(row), created_ms=now_ms, updated_ms=now_ms)
            template_rows.save(self._store.database, created)


class SavableInproc(Inproc):
    """A broker on the system's clock that flushes nothing to disk, but can save a copy of its data.

    It logs only problems, unless structlog has been configured.

    Args:
        path: A disposable copy of a saved database to continue from. Without one, the broker starts
            empty and in memory.
    """

    def __init__(self, path: Path | None = None) -> None:
        if not structlog.is_configured():
            # `try` describes a timeout or a stall itself, by the name of its step.
            bound_logger = structlog.make_filtering_bound_logger(logging.ERROR)
            structlog.configure(wrapper_class=bound_logger)
        self._store = MemoryStore(rng=SystemRandomSource(os.urandom), scratch_file=path)
        super().__init__(InprocEngine(self._store, SystemClock()))

    def save(self, path: Path) -> None:
        """Write the data to a file that is empty or missing. Raises OSError."""
        try:
            self._store.save_copy(path)
        except StoreError as error:
            raise OSError(str(error)) from error


class _Channel:
    """An in-memory bidirectional stream between a client and the gateway."""

    def __init__(self, requests: AsyncIterator[Message]) -> None:
        self._requests = requests
        self._responses = asyncio.Queue[bytes](_READ_AHEAD)

    async def read(self) -> bytes | None:
        """Return the client's next message, or None at the end of the stream."""
        with contextlib.suppress(StopAsyncIteration):
            return (await anext(self._requests)).SerializeToString()
        return None

    async def write(self, message: bytes) -> None:
        """Queue a response for the client, waiting if the buffer is full."""
        try:
            await self._responses.put(message)
        except asyncio.QueueShutDown:
            raise Broken from None

    async def next_response(self) -> bytes | None:
        """Return the next response, or None once the call has finished and none is left to read."""
        try:
            return await self._responses.get()
        except asyncio.QueueShutDown:
            return None

    def end(self) -> None:
        """Close the stream to further writes."""
        self._responses.shutdown()
