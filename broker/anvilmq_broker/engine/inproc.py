"""Runs the engine on the caller's asyncio event loop, for tests.

It uses the same loop and message encoding as the engine process, but no socket.
"""

import asyncio
import os
from typing import Final, Protocol

from anvilmq_broker.clock import Clock
from anvilmq_broker.domain import errors
from anvilmq_broker.engine.calls.renderer import Renderer
from anvilmq_broker.engine.lifecycle.storage import FileTasks
from anvilmq_broker.engine.loop import Engine
from anvilmq_broker.engine.metrics.telemetry import Telemetry
from anvilmq_broker.ipc import link
from anvilmq_broker.ipc.client import FramedBroker
from anvilmq_broker.ipc.server import InprocHub, InprocPeer
from anvilmq_broker.metrics import Snapshot
from anvilmq_broker.store.store import SqlStore

_IDLE_ITERATIONS: Final = 20
"""The engine counts as idle after this many event loop iterations without a frame."""


class ManualClock(Clock, Protocol):
    """A clock that only moves when `advance` is called."""

    def advance(self, by_ms: int) -> None:
        """Move the clock forward."""


class InprocBroker(FramedBroker):
    """A connection to an engine in the same process. Create one with `InprocEngine.connect`."""

    def __init__(self, loop: asyncio.AbstractEventLoop, hub: InprocHub) -> None:
        super().__init__(loop)
        self._hub = hub
        self._peer: InprocPeer = hub.connect(self._arrived)

    async def close(self) -> None:
        """Close the connection. This is idempotent."""
        self._drop()

    def _arrived(self, data: bytes) -> None:
        # Defer the callback so that receivers never run in the middle of an engine iteration.
        self._loop.call_soon(self._received if data else self._gone, data)

    def _gone(self, data: bytes) -> None:
        self._on_disconnect()

    def _send(self, data: bytes) -> None:
        self._hub.feed(self._peer, data)

    def _drop(self) -> None:
        self._hub.drop(self._peer)
        self._on_disconnect()


class InprocEngine:
    """An engine that runs in the current process.

    Args:
        store: A store that has not been started. The engine starts and stops it.
        clock: The system clock or a manual clock.
        held: Whether the clock is manual. If so, use `advance` to move it.
        file_tasks: Runs backups and compactions, if the store has a database file.
        renderer: Renders large templates in the background.
    """

    def __init__(
        self,
        store: SqlStore,
        clock: Clock | ManualClock,
        *,
        held: bool = False,
        file_tasks: FileTasks | None = None,
        renderer: Renderer | None = None,
    ) -> None:
        self._store = store
        self._clock = clock
        self._held = held
        self._file_tasks = file_tasks
        self._renderer = renderer
        self._hub: InprocHub | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._scheduled = False
        self._stopped = False
        self.failure: errors.StoreError | None = None
        """The error that stopped the engine, if any."""

    async def start(self) -> None:
        """Open the store and start serving. Raises StartupError if the store cannot be opened."""
        self._loop = asyncio.get_running_loop()
        opening = self._store.start()
        hello = link.Hello(
            link.schema_hash(),
            os.urandom(8).hex(),
            self._clock.wall_ms(),
            self._store.schema_version,
            durability=1,
            page_token_key=os.urandom(32),
            store_driver=self._store.driver,
        )
        self._hub = InprocHub(link.encode(0, hello), self._wake)
        self._engine = Engine(
            self._store,
            self._hub,
            self._clock,
            Telemetry(),
            file_tasks=self._file_tasks,
            renderer=self._renderer,
        )
        self._engine.start(opening)
        self._wake()

    async def connect(self) -> InprocBroker:
        """Open a new gateway connection."""
        assert self._hub is not None, "call start() first"
        broker = InprocBroker(self._loop, self._hub)
        await broker.handshake()
        return broker

    async def stop(self) -> None:
        """Close all connections and stop the store. This is safe to call at any time."""
        self._end()
        self._store.stop()

    async def prepare_restart(self, period_ms: int) -> dict[str, int]:
        """Store the restart grace periods, and return them by worker ID, or none if that fails."""
        periods_ms: dict[str, int] = {}
        self._engine.memory.planned_restart.prepare(period_ms, periods_ms.update)
        self._wake()
        await self.settle()
        return periods_ms

    async def advance(self, by_ms: int) -> None:
        """Move a manual clock forward, pausing at each timer to let the loop's other tasks run."""
        clock = self._clock
        assert self._held, "advance() requires a manual clock"
        until = clock.monotonic_ms() + by_ms
        await self.settle()
        while not self._stopped and clock.monotonic_ms() < until:
            left = until - clock.monotonic_ms()
            # Round up to whole milliseconds so that the timer is reached.
            clock.advance(max(1, -int(-self._engine.max_advance_ms(left) // 1)))  # type: ignore[union-attr]
            self._step()
            await self.settle()

    async def settle(self) -> None:
        """Wait until no frames are in flight and the other tasks have stopped sending."""
        hub, quiet = self._hub, 0
        while hub is not None and quiet < _IDLE_ITERATIONS and not self._stopped:
            quiet = 0 if self._scheduled or hub.pending() else quiet + 1
            await asyncio.sleep(0)

    def snapshot(self) -> Snapshot:
        """Return the engine's current metrics."""
        return self._engine.snapshot()

    def _wake(self) -> None:
        if not self._scheduled and not self._stopped:
            self._scheduled = True
            self._loop.call_soon(self._run)

    def _run(self) -> None:
        self._scheduled = False
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if not self._stopped:
            self._step()
        if self._stopped:
            return
        wait_ms = self._engine.wait_ms()
        if wait_ms == 0:
            self._wake()
        elif not self._held:
            self._timer = self._loop.call_later(wait_ms / 1000, self._run)

    def _step(self) -> None:
        try:
            self._engine.step()
        except errors.StoreError as error:
            # The batch was not acknowledged. Callers see a lost connection, as if the process had
            # exited.
            self.failure = error
            self._store.abandon()
            self._end()

    def _end(self) -> None:
        self._stopped = True
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if self._hub is not None:
            self._hub.close()
