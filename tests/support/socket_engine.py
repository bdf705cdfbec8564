"""An engine that uses a real Unix socket, but runs on the test's event loop with a manual clock."""

import asyncio
import os
from pathlib import Path
from typing import cast

from anvilmq_broker.engine.inproc import InprocBroker, InprocEngine
from anvilmq_broker.engine.loop import Engine
from anvilmq_broker.engine.metrics.telemetry import Telemetry
from anvilmq_broker.ipc import link
from anvilmq_broker.ipc.client import SocketBroker
from anvilmq_broker.ipc.server import InprocHub, SocketHub
from anvilmq_broker.store.store import SqlStore
from tests.support.clock import FakeClock


class SocketEngine(InprocEngine):
    """An InprocEngine whose frames pass through a Unix socket at `path`, as in production."""

    def __init__(self, store: SqlStore, clock: FakeClock, path: Path) -> None:
        super().__init__(store, clock, held=True)
        self._path = path
        self._brokers: list[SocketBroker] = []

    async def start(self) -> None:
        """Open the store, bind the socket and serve."""
        self._loop = asyncio.get_running_loop()
        opening = self._store.start()
        hello = link.Hello(
            link.schema_hash(),
            "test",
            self._clock.wall_ms(),
            self._store.schema_version,
            1,
            os.urandom(32),
        )
        hub = SocketHub(self._path, link.encode(0, hello))
        # Only `connect` depends on the hub's type, and this class overrides it.
        self._hub = cast("InprocHub", hub)
        self._engine = Engine(self._store, hub, self._clock, Telemetry())
        self._engine.start(opening)
        # The selector's own descriptor becomes readable whenever one of its sockets is ready.
        self._ready = hub._selector.fileno()
        self._loop.add_reader(self._ready, self._wake)
        self._wake()

    async def connect(self) -> InprocBroker:
        """Open a new gateway connection."""
        broker = await SocketBroker.connect(self._path)
        self._brokers.append(broker)
        # Both classes implement the same Broker interface.
        return cast("InprocBroker", broker)

    async def stop(self) -> None:
        """Stop the engine and wait for all connections to close."""
        if self._hub is not None:
            self._loop.remove_reader(self._ready)
        await super().stop()
        for broker in self._brokers:
            await broker.close()
