"""A temporary broker and a worker that run in the current process, in real time."""

import contextlib
from collections.abc import AsyncIterator, Callable
from pathlib import Path
from typing import Final

from google.protobuf.message import Message

from anvilmq._producer.client import Client
from anvilmq._transport import Method, settings
from anvilmq._transport.clock import SystemClock
from anvilmq._transport.iothread import InlineIo
from anvilmq._transport.loopback import Loopback
from anvilmq.admin import Admin
from anvilmq.app import Anvil
from anvilmq.worker import Worker

_CALL_TIMEOUT_S: Final = 30 * 86_400


class UnusableDatabase(Exception):
    """A saved database is damaged, or comes from a newer release."""


class _PatientLoopback(Loopback):
    """Lets no call time out.

    Within one process, a call is late only because the process was paused, as at a breakpoint.
    """

    async def unary[Req: Message, Resp: Message](
        self, method: Method[Req, Resp], request: Req, *, timeout_s: float
    ) -> Resp:
        return await super().unary(method, request, timeout_s=_CALL_TIMEOUT_S)


class Broker:
    """A broker that has no port, and writes its data only on request.

    Attributes:
        save: Writes the data to a file that is empty or missing. Raises OSError.
    """

    def __init__(self, transport: Loopback, save: Callable[[Path], None]) -> None:
        self.save = save
        self.admin = Admin(transport)
        # The address is a placeholder, because every call goes through the in-memory transport.
        self.client = Client(
            settings.Settings(address="local:1"), InlineIo(SystemClock()), lambda: transport
        )
        # Keep this client even if the user's code closes its app. Otherwise the app's next call
        # would connect to a real broker.
        self.client.outlives_app = True

    def connect(self, app: Anvil) -> None:
        """Let an app use this broker."""
        app.use_client(self.client)


class AppWorker(Worker):
    """Ignores process isolation and outboxes, which could not reach a broker in this process."""

    def _start_relays(self) -> None:
        """Override the worker's start-up step, so that no jobs are forwarded from the app's
        database outboxes.
        """

    def _create_processes(self, count: int) -> None:
        return None


@contextlib.asynccontextmanager
async def broker(database: Path | None = None) -> AsyncIterator[Broker]:
    """Run a broker during the block. It changes and continues from `database`, if that is set.

    Raises UnusableDatabase.
    """
    from anvilmq_broker.app import inproc

    try:
        server = inproc.SavableInproc(database)
        await server.start()
    except (inproc.StartupError, inproc.StoreError) as error:
        if database is None:
            raise
        raise UnusableDatabase(str(error)) from None
    try:
        started = Broker(_PatientLoopback(server), server.save)
        yield started
        await started.client.close()
    finally:
        await server.stop()
