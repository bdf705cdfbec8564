"""Decides when to read a client's next message. Until then, HTTP/2 flow control keeps the message
at the client.

A slot is permission to transfer one message. RPCs are divided by type into lanes, each with its own
read slots.
"""

import asyncio
import time
from collections.abc import Awaitable, Callable
from enum import IntEnum, auto
from typing import Final

from anvilmq_broker.gateway.errors import Rejected, low_memory, overloaded
from anvilmq_broker.gateway.limits import KIB
from anvilmq_broker.gateway.overload.convoy import Convoy
from anvilmq_broker.gateway.overload.slots import CallLater, Permit, Slots
from anvilmq_broker.gateway.overload.usage import Usage

LARGE_MESSAGE_BYTES: Final = 512 * KIB
RESPONSE_SLOTS: Final = 8
MAX_WAITING_UNDER_PRESSURE: Final = 64
"""While memory use is high and this many calls wait to be read, a connection may queue only one."""
MIN_PAUSE_S: Final = 0.01
MAX_PAUSE_S: Final = 0.5

Read = Callable[[], Awaitable[bytes | None]]


class Lane(IntEnum):
    """Requests with their own slots, so that bulk uploads cannot delay workers or health checks."""

    BULK = auto()
    ADD_STREAM = auto()
    WORKER = auto()
    SESSION = auto()
    HEALTH = auto()
    OTHER = auto()

    def rejection(self) -> Rejected:
        """Build the error for a call that does not fit. Workers and streams expect NOT_READY, and
        then reconnect.
        """
        return overloaded() if self in (Lane.BULK, Lane.OTHER) else low_memory()


class _Sender(IntEnum):
    """Classifies a connection by its previous request, which is the only clue to the size of its
    next one.
    """

    NEW = auto()
    SMALL = auto()
    LARGE = auto()


class Intake:
    """Schedules one gateway's reads and queries, so that large messages do not delay small ones."""

    def __init__(self, usage: Usage, call_later: CallLater) -> None:
        self.usage = usage
        self._call_later = call_later
        self._slots = {
            (lane, sender): Slots(2 if sender is _Sender.SMALL else 1, usage, call_later)
            for lane in Lane
            for sender in _Sender
        }
        self._convoys = {lane: Convoy(call_later) for lane in Lane}
        self._senders: dict[str, _Sender] = {}
        self._responses = Slots(RESPONSE_SLOTS, usage, call_later)
        self._parser = asyncio.Lock()

    async def read(self, read: Read, lane: Lane, source: str) -> bytes | None:
        """Wait for a slot and read a message. Raises Rejected if the gateway is short of memory."""
        slots, permit = await self._acquire(lane, source)
        try:
            slots.start_transfer(permit)
            message = await read()
            slots.finish_transfer(permit)
            size = len(message or b"")
            self._classify(source, size)
            await self.accept(size, lane, source)
            return message
        finally:
            # The traceback of a cancelled read must not keep the message in memory.
            message = None
            slots.release(permit)

    async def accept(self, size: int, lane: Lane, source: str) -> None:
        """Wait until a received message may be parsed. Only large ones from producers wait."""
        if size > LARGE_MESSAGE_BYTES and lane not in (Lane.SESSION, Lane.WORKER):
            if source in self.usage.disconnected:
                raise low_memory()
            self._classify(source, size)
            await self._parser.acquire()
            # The caller parses the message before it yields, so this callback runs after that work.
            asyncio.get_running_loop().call_soon(self._pause_parser, time.perf_counter())
        self.usage.consumed[source] += size

    def join_convoy(self, lane: Lane) -> Awaitable[None]:
        """Wait briefly for the small requests that are being read in this lane, so that the engine
        gets them together.
        """
        return self._convoys[lane].join(is_last=self._slots[lane, _Sender.SMALL].is_idle)

    async def reserve_response(self, source: str) -> Callable[[], None]:
        """Wait for a response slot and hold it until the current task, which also sends the
        response, finishes.

        Returns:
            A function to call when the response is ready to be sent.
        """
        task = asyncio.current_task()
        assert task is not None
        permit = await self._responses.acquire(source)
        task.add_done_callback(lambda _: self._responses.release(permit))
        return lambda: self._responses.start_transfer(permit)

    def _pause_parser(self, started_s: float) -> None:
        """Give other calls as much time as the last large message took. Each needs several loop
        iterations.
        """
        elapsed_s = time.perf_counter() - started_s
        if elapsed_s < MIN_PAUSE_S:
            self._parser.release()
        else:
            self._call_later(min(elapsed_s, MAX_PAUSE_S), self._parser.release)

    async def _acquire(self, lane: Lane, source: str) -> tuple[Slots, Permit]:
        while True:
            sender = self._senders.get(source, _Sender.NEW)
            slots = self._slots[lane, sender]
            if (
                self.usage.memory_is_high
                and slots.waiting >= MAX_WAITING_UNDER_PRESSURE
                and slots.is_waiting(source)
            ):
                raise lane.rejection()
            permit = await slots.acquire(source)
            # Queue again if the connection sent a large message while this call was waiting.
            if sender is _Sender.LARGE or self._senders.get(source) is not _Sender.LARGE:
                return slots, permit
            slots.release(permit)

    def _classify(self, source: str, size: int) -> None:
        if len(self._senders) > 4 * self.usage.max_connections:
            # gRPC does not report closed connections, so their entries accumulate.
            self._senders.clear()
        self._senders[source] = _Sender.LARGE if size > LARGE_MESSAGE_BYTES else _Sender.SMALL
