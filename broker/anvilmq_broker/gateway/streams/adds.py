"""The AddJobStream RPC, which forwards batches as they arrive and responds in request order."""

import asyncio
from collections.abc import Iterator
from typing import Final

import msgspec
from google.protobuf.message import DecodeError

from anvilmq_broker.domain.commands import Outcome
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.messages.adding import AddedJobs
from anvilmq_broker.gateway import status
from anvilmq_broker.gateway.context import Call, Context, unwrap
from anvilmq_broker.gateway.errors import Rejected, draining, drop_tracebacks, malformed, not_ready
from anvilmq_broker.gateway.overload import expansion
from anvilmq_broker.gateway.services import jobs
from anvilmq_broker.gateway.streams.wire import Wire
from anvilmq_broker.ipc.link import EngineLost
from anvilmq_proto.v1 import job_service_pb2 as pb

MAX_IN_FLIGHT: Final = 64
"""Maximum number of requests that are awaiting a response."""


class _Pending(msgspec.Struct):
    """A request that is awaiting its response. `rejected` fails only this batch, whereas `error`
    ends the stream.
    """

    batch: jobs.Batch | None = None
    outcome: asyncio.Future[Outcome] | None = None
    rejected: jobs.BatchRejected | None = None
    error: Rejected | None = None


class AddStream:
    """Serves one stream until the client has stopped sending and has received every response.

    The engine executes commands in order, so a batch does not have to wait for the previous result.
    """

    def __init__(self, context: Context, call: Call, wire: Wire) -> None:
        self._context = context
        self._call = call
        self._wire = wire
        self._pending: asyncio.Queue[_Pending | None] = asyncio.Queue()
        self._capacity = asyncio.Semaphore(MAX_IN_FLIGHT)
        self._reading: asyncio.Task[None] | None = None
        self._closing = False

    async def run(self) -> None:
        """Serve the stream. Raises Rejected on a malformed request, a lost engine or shutdown."""
        writing = asyncio.create_task(self._write())
        reading = self._reading = asyncio.create_task(self._read())
        try:
            # A write error ends the call immediately. When the reader finishes, pending responses
            # are still written.
            await asyncio.wait({reading, writing}, return_when=asyncio.FIRST_EXCEPTION)
            if writing.done():
                writing.result()
            if self._closing:
                await writing
                raise draining()
            reading.result()
        finally:
            # The traceback of a cancelled reader references this object and the last request.
            self._reading = None
            await self._abandon(reading, writing)

    def shut_down(self) -> None:
        """Stop reading, and end the stream once the pending responses have been sent."""
        self._closing = True
        if self._reading is not None:
            self._reading.cancel()

    async def _read(self) -> None:
        try:
            while (
                await self._capacity.acquire() and (message := await self._wire.read()) is not None
            ):
                self._pending.put_nowait(self._submit(message))
                # An idle stream must not keep its last request in memory.
                del message
        finally:
            self._pending.put_nowait(None)

    async def _write(self) -> None:
        while (pending := await self._pending.get()) is not None:
            response = await self._response(pending)
            await self._wire.write(response.SerializeToString())
            self._capacity.release()

    def _submit(self, message: bytes) -> _Pending:
        """Forward a request to the engine. Errors are deferred so that responses stay in order."""
        try:
            expansion.check_frame(pb.AddJobStreamRequest, message)
            batch = jobs.prepare(
                self._context, self._call, pb.AddJobStreamRequest.FromString(message), len(message)
            )
            outcome = (
                None
                if batch.command is None
                else self._context.broker.ask(batch.command, self._call.source)
            )
            # The response does not need the payloads, and the client may be slow to read it.
            batch.command = None
            return _Pending(batch, outcome)
        except jobs.BatchRejected as rejected:
            drop_tracebacks(rejected)
            return _Pending(rejected=rejected)
        except DecodeError:
            return _Pending(error=malformed("JobService/AddJobStream"))
        except Rejected as error:
            drop_tracebacks(error)
            return _Pending(error=error)

    async def _response(self, pending: _Pending) -> pb.AddJobStreamResponse:
        response, batch, rejected = pb.AddJobStreamResponse(), pending.batch, pending.rejected
        if pending.error is not None:
            raise pending.error
        if batch is not None:
            try:
                outcome = AddedJobs(0, 0) if pending.outcome is None else await pending.outcome
            except EngineLost:
                raise not_ready() from None
            if isinstance(outcome, Rejection):
                rejected = jobs.batch_rejection(batch, outcome)
            else:
                jobs.fill(response, batch, unwrap(outcome, AddedJobs))
        if rejected is not None:
            response.refused.CopyFrom(status.item_error(rejected.rejection, rejected.index or 0))
            if rejected.rejection.reason == "INTERNAL_ERROR":
                self._context.internal_errors.failed("JobService/AddJobStream")
        return response

    async def _abandon(self, *tasks: asyncio.Task[None]) -> None:
        """Stop waiting for results. The engine may still execute the batches it has received."""
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        outcomes = [
            pending.outcome
            for pending in self._pop_pending()
            if pending is not None and pending.outcome is not None
        ]
        for outcome in outcomes:
            outcome.cancel()
        await asyncio.gather(*outcomes, return_exceptions=True)

    def _pop_pending(self) -> Iterator[_Pending | None]:
        while not self._pending.empty():
            yield self._pending.get_nowait()
