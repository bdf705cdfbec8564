"""Sends bulk adds on a long-lived stream, which costs both sides less than one call per batch."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import AsyncIterator
from contextlib import aclosing, suppress

from anvilmq import errors
from anvilmq._clock import Clock
from anvilmq._producer.entries import ADD_STREAM
from anvilmq._transport import Transport
from anvilmq_proto.v1.job_service_pb2 import AddJobStreamRequest, AddJobStreamResponse

_Reply = asyncio.Future[AddJobStreamResponse | None]


class BulkStream:
    """One stream, on which the broker responds in request order. It never retries or reconnects."""

    def __init__(self, transport: Transport, clock: Clock) -> None:
        self._clock = clock
        self._unsent: asyncio.Queue[tuple[AddJobStreamRequest, _Reply]] = asyncio.Queue()
        self._sent: deque[_Reply] = deque()
        self._reader = asyncio.create_task(self._read(transport))
        self._reader.add_done_callback(self._release_callers)

    @property
    def is_open(self) -> bool:
        return not self._reader.done()

    async def send(self, request: AddJobStreamRequest, timeout_s: float) -> AddJobStreamResponse | None:
        """Return the broker's response, or None if the stream ends first. A timeout ends the stream."""
        reply: _Reply = asyncio.get_running_loop().create_future()
        self._unsent.put_nowait((request, reply))
        timer = self._clock.call_later(timeout_s, self._reader.cancel)
        try:
            return await reply
        finally:
            timer.cancel()

    async def close(self) -> None:
        self._reader.cancel()
        await asyncio.wait([self._reader])

    async def _read(self, transport: Transport) -> None:
        with suppress(errors.AnvilError):
            async with aclosing(transport.stream(ADD_STREAM, self._write())) as responses:
                async for response in responses:
                    _resolve(self._sent.popleft(), response)

    async def _write(self) -> AsyncIterator[AddJobStreamRequest]:
        while True:
            request, reply = await self._unsent.get()
            if not reply.cancelled():
                self._sent.append(reply)
                yield request

    def _release_callers(self, _reader: object) -> None:
        for reply in self._sent:
            _resolve(reply, None)
        while not self._unsent.empty():
            _, reply = self._unsent.get_nowait()
            _resolve(reply, None)


def _resolve(reply: _Reply, response: AddJobStreamResponse | None) -> None:
    if not reply.done():
        reply.set_result(response)
