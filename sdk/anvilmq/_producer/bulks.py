"""Sends the batches of a bulk add.

Repeated small batches share a stream. Other batches, and any that the stream fails to add, are sent
as unary calls. If a response is lost, the batch is resent with the same sequence number and the
broker replays its response.
"""

import secrets
from collections.abc import Callable, Sequence
from typing import Final

from anvilmq import errors
from anvilmq._producer.bulk_stream import BulkStream
from anvilmq._producer.entries import BatchResponse, EncodedJob, put_jobs
from anvilmq._transport import Transport, method_returning, retry
from anvilmq._transport.clock import Clock
from anvilmq._transport.restarts import WaitingTransport
from anvilmq_proto.v1 import job_service_pb2

ADD_BULK: Final = method_returning(job_service_pb2.AddJobBulkResponse)
BATCH_JOBS: Final = 1_000
BATCH_BYTES: Final = 8 << 20
"""Half of the broker's limit, because sizes are estimates and a single job can be large."""
BATCH_TIMEOUT_S: Final = 30.0
MAX_STREAMED_BYTES: Final = 256 << 10
"""A larger batch gains little from the stream."""


class Lane:
    """A producer ID and its last sequence number, by which the broker recognizes a resent batch.

    Only one batch at a time can be in flight for each ID.
    """

    __slots__ = ("producer_id", "seq")

    def __init__(self) -> None:
        self.producer_id = secrets.token_hex(8)
        self.seq = 0


class Lanes:
    """A thread-safe pool of producer IDs. Each bulk add uses its own ID, which keeps its batches in
    order.
    """

    def __init__(
        self, clock: Clock, transport: Callable[[], Transport], *, rng: Callable[[], float]
    ) -> None:
        self._clock = clock
        self._transport = transport
        self._rng = rng
        self._free: list[Lane] = []
        self._stream = BulkStream(transport, clock)
        self.may_stream = True

    def take(self) -> Lane:
        try:
            return self._free.pop()
        except IndexError:
            return Lane()

    def release(self, lane: Lane) -> None:
        """Return a producer ID to the pool. It must not have a batch in flight."""
        self._free.append(lane)

    async def send(
        self, lane: Lane, batch: Sequence[EncodedJob], timeout_s: float, *, atomic: bool
    ) -> BatchResponse:
        """Send a batch from the I/O loop, retrying until the timeout."""
        lane.seq += 1
        deadline = self._clock.monotonic() + timeout_s
        transport = self._transport()
        if self._should_stream(lane, batch):
            if isinstance(transport, WaitingTransport):
                transport.note_sent(self._clock.monotonic())
            frame = _build_request(job_service_pb2.AddJobStreamRequest, lane, batch, atomic=atomic)
            response = await self._try_stream(frame, min(timeout_s, BATCH_TIMEOUT_S) / 2)
            if response is not None:
                return response
        request = _build_request(job_service_pb2.AddJobBulkRequest, lane, batch, atomic=atomic)
        try:
            return await retry.call_until(
                deadline,
                transport,
                self._clock,
                self._rng,
                ADD_BULK,
                request,
                try_s=BATCH_TIMEOUT_S,
            )
        except (errors.DeadlineExceeded, errors.Cancelled) as error:
            raise errors.Unavailable(error.message) from error

    async def close(self) -> None:
        await self._stream.close()

    def _should_stream(self, lane: Lane, batch: Sequence[EncodedJob]) -> bool:
        # Opening a stream does not pay off for a program that sends only one batch.
        if lane.seq == 1 or self._stream.is_busy or not self.may_stream:
            return False
        return sum([len(spec) + len(data) for spec, data in batch]) <= MAX_STREAMED_BYTES

    async def _try_stream(
        self, frame: job_service_pb2.AddJobStreamRequest, timeout_s: float
    ) -> BatchResponse | None:
        """Return the response, or None if the batch must be resent as a unary call."""
        deadline = self._clock.monotonic() + timeout_s
        response = await self._stream.send(frame, timeout_s)
        if response is None:
            return None
        has_added_a_job = any(response.job_ids)  # A rejected job has an empty ID.
        if has_added_a_job:
            return response
        # Nothing was added, so it is safe to resend the batch. If the cause is a token that has
        # lost its scope, the unary call raises one clear error instead of rejecting each job.
        if response.HasField("refused"):
            error = errors.from_item_error(response.refused)
            if retry.is_transient(error):
                remaining_s = max(0.0, deadline - self._clock.monotonic())
                await self._clock.sleep(min(retry.delay_s(0.0, self._rng(), error), remaining_s))
        return None


def _build_request[
    Request: (job_service_pb2.AddJobBulkRequest, job_service_pb2.AddJobStreamRequest)
](message: type[Request], lane: Lane, batch: Sequence[EncodedJob], *, atomic: bool) -> Request:
    atomicity = (
        job_service_pb2.ATOMICITY_ALL_OR_NOTHING if atomic else job_service_pb2.ATOMICITY_PER_ITEM
    )
    request = message(atomic=atomicity, producer_id=lane.producer_id, seq=lane.seq)
    put_jobs(request.jobs, batch)
    return request
