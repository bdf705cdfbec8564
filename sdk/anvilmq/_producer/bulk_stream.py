"""Sends bulk adds on a long-lived stream, which costs both sides less than one call per batch."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import aclosing, suppress

from anvilmq import errors
from anvilmq._producer.entries import ADD_STREAM
from anvilmq._transport import Transport
from anvilmq._transport.clock import Clock
from anvilmq_proto.v1.job_service_pb2 import AddJobStreamRequest, AddJobStreamResponse


class BulkStream:
    """A stream that carries one batch at a time, so that a slow batch delays no other. It never
    retries.
    """

    def __init__(self, transport: Callable[[], Transport], clock: Clock) -> None:
        self._transport = transport
        self._clock = clock
        self._reader: asyncio.Task[None] | None = None
        self._requests: asyncio.Queue[AddJobStreamRequest]
        self._responses: asyncio.Queue[AddJobStreamResponse | None]
        self.is_busy = False

    async def send(
        self, request: AddJobStreamRequest, timeout_s: float
    ) -> AddJobStreamResponse | None:
        """Return the broker's response, or None if the stream ends first. A timeout or cancellation
        ends it.
        """
        reader = self._reader
        if reader is None or reader.done() or reader.cancelling():
            reader = self._reader = self._open()
        self._requests.put_nowait(request)
        timer = self._clock.call_later(timeout_s, reader.cancel)
        self.is_busy = True
        try:
            return await self._responses.get()
        except asyncio.CancelledError:
            reader.cancel()
            raise
        finally:
            self.is_busy = False
            timer.cancel()

    async def close(self) -> None:
        if self._reader is not None:
            self._reader.cancel()
            await asyncio.wait([self._reader])

    def _open(self) -> asyncio.Task[None]:
        self._requests, self._responses = asyncio.Queue(), asyncio.Queue()
        transport, requests, responses = self._transport(), self._requests, self._responses

        async def write() -> AsyncIterator[AddJobStreamRequest]:
            while True:
                yield await requests.get()

        async def read() -> None:
            with suppress(errors.AnvilError):
                async with aclosing(transport.stream(ADD_STREAM, write())) as stream:
                    async for response in stream:
                        responses.put_nowait(response)

        reader = asyncio.create_task(read())
        reader.add_done_callback(lambda _: responses.put_nowait(None))
        return reader
