"""Decides when to read a client's next message. Until then, HTTP/2 flow control keeps the message at the client.

A slot is permission to transfer one message. RPCs are divided by type into lanes, each with its own read slots.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from enum import Enum, auto
from typing import Final

import structlog

from anvilmq_broker.gateway.errors import low_memory, overloaded
from anvilmq_broker.gateway.limits import KIB, MIB
from anvilmq_broker.gateway.overload.pressure import Pressure
from anvilmq_broker.gateway.overload.slots import Permit, Slots

log: Final = structlog.get_logger()

LARGE_FRAME_BYTES: Final = 2 * MIB
CHECK_MS: Final = 50
"""Interval between calls to `Intake.check`."""
READ_SLOTS: Final = 2
RESPONSE_SLOTS: Final = 8
SLOW_MS: Final = 400
"""A transfer gives up its slot after this long, so that a slow client cannot block the others."""
SLOW_UNDER_PRESSURE_MS: Final = 2_000
MAX_WAITING_UNDER_PRESSURE: Final = 256
"""While memory use is high and this many calls of one type are waiting, each connection may queue only one call."""
_PACED_BYTES: Final = 256 * KIB
_BYTES_PER_S: Final = 50 * MIB
"""Maximum rate of each read while other calls wait. Reading faster would waste CPU on requests that are rejected."""

Read = Callable[[], Awaitable[bytes | None]]
_Result = asyncio.Future[bytes | None]


class Lane(Enum):
    """A class of requests with its own slots, so that bulk uploads cannot delay workers or health checks."""

    BULK = auto()
    ADD_STREAM = auto()
    WORKER = auto()
    SESSION = auto()
    HEALTH = auto()
    OTHER = auto()


class Intake:
    """Paces the reads and large responses of one gateway, and ends the calls being read if memory runs out."""

    def __init__(self, pressure: Pressure) -> None:
        self.pressure = pressure
        self._lanes = {lane: Slots(READ_SLOTS) for lane in Lane}
        self._responses = Slots(RESPONSE_SLOTS)
        self._pending: dict[_Result, Lane] = {}
        self._readers: dict[_Result, asyncio.Task[None]] = {}
        self._has_shed = False

    async def read(self, read: Read, lane: Lane, source: str) -> bytes | None:
        """Wait for a slot and read a message. Raises Rejected if the gateway is short of memory."""
        slots = self._lanes[lane]
        permit = await self._acquire(slots, source, lane)
        slots.start_transfer(permit)
        size = 0
        try:
            message = await self._read(read, lane)
            size = len(message or b"")
            return message
        finally:
            if size > _PACED_BYTES and slots.waiting:
                asyncio.get_running_loop().call_later(size / _BYTES_PER_S, slots.release, permit, size)
            else:
                slots.release(permit, size)

    async def read_now(self, read: Read, lane: Lane) -> bytes | None:
        """Read from a stream that may be idle, without counting towards the limit on concurrent reads.

        Raises Rejected if the gateway sheds load in the meantime.
        """
        message = await self._read(read, lane)
        if lane is Lane.ADD_STREAM and len(message or b"") > LARGE_FRAME_BYTES and self.pressure.is_high_now():
            # End the other AddJobStream reads too. They may also be receiving large messages, which gRPC would keep
            # buffering while this one is processed.
            del message
            self._shed({lane})
            raise low_memory()
        return message

    async def _read(self, read: Read, lane: Lane) -> bytes | None:
        # gRPC leaks the message if a read is cancelled, so the read has its own task, which ends with the call.
        result: _Result = asyncio.get_running_loop().create_future()
        self._readers[result] = asyncio.create_task(self._deliver(read, result))
        self._pending[result] = lane
        try:
            return await result
        finally:
            del self._pending[result]

    async def _deliver(self, read: Read, result: _Result) -> None:
        try:
            message = await read()
        except Exception as error:  # noqa: BLE001  # _read() raises it.
            if not result.done():
                result.set_exception(error)
        else:
            if not result.done():
                result.set_result(message)
        finally:
            del self._readers[result]

    async def reserve_response(self, source: str) -> Callable[[], None]:
        """Wait for a response slot and hold it until the current task, which also sends the response, finishes.

        Returns:
            A function to call when the response is ready to be sent.
        """
        task = asyncio.current_task()
        assert task is not None
        permit = await self._acquire(self._responses, source, Lane.OTHER)
        task.add_done_callback(lambda _: self._responses.release(permit))
        return lambda: self._responses.start_transfer(permit)

    def check(self, clients: int) -> None:
        """Measure memory, revoke the slots of slow clients, and shed load if necessary."""
        must_shed = self.pressure.update(CHECK_MS, clients)
        max_age_ms = SLOW_UNDER_PRESSURE_MS if self.pressure.high else SLOW_MS
        for slots in (*self._lanes.values(), self._responses):
            slots.revoke_slow(CHECK_MS, max_age_ms, may_grow=not self.pressure.recent)
        if not self.pressure.high:
            self._has_shed = False
        if must_shed:
            # Worker sessions drain the queues, so they are ended only if ending the other calls was not enough.
            self._shed(set(Lane) if self._has_shed else set(Lane) - {Lane.SESSION})
            self._has_shed = True

    def _shed(self, lanes: set[Lane]) -> None:
        results = [result for result, lane in self._pending.items() if lane in lanes and not result.done()]
        for result in results:
            result.set_exception(low_memory())
        if results:
            log.warning("load_shed", calls=len(results))

    async def _acquire(self, slots: Slots, source: str, lane: Lane) -> Permit:
        if self.pressure.high and slots.waiting >= MAX_WAITING_UNDER_PRESSURE and slots.is_waiting(source):
            # Workers and streams expect to reconnect after UNAVAILABLE, and do not expect OVERLOADED.
            raise overloaded() if lane in (Lane.BULK, Lane.OTHER) else low_memory()
        return await slots.acquire(source)
