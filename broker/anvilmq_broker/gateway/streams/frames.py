"""Buffers the outgoing messages of a worker session and packs them into frames."""

from collections import deque
from collections.abc import Iterable, Sequence
from typing import Final

from anvilmq_broker.domain.messages.attempts import Delivery, Interrupt
from anvilmq_broker.domain.messages.common import LeaseRef
from anvilmq_broker.gateway import limits
from anvilmq_broker.gateway.convert.deliveries import (
    DELIVERY_OVERHEAD_BYTES,
    append_deliveries,
    append_interrupts,
    lease_of,
    max_encoded_size,
)
from anvilmq_proto.v1 import types_pb2
from anvilmq_proto.v1 import worker_service_pb2 as pb

_ERROR_BYTES: Final = 512
_MAX_INTERRUPTS: Final = 1_000


class FrameBuffer:
    """The unsent messages of one session. Messages that are ready together share a frame."""

    def __init__(self, max_bytes: int) -> None:
        self.max_bytes = max_bytes
        self._is_open = False
        self._opened: pb.WorkResponse.Opened | None = None
        self._settled: deque[pb.SettleJobsResponse] = deque()
        self._saved: deque[pb.SaveStepsResponse] = deque()
        self._reported: deque[pb.WorkResponse.Reported] = deque()
        self._deliveries: deque[Delivery] = deque()
        self.backlog_bytes = 0
        """Approximate size of the buffered deliveries."""
        self._renewed: deque[pb.RenewLeasesResponse] = deque()
        self._interrupts: deque[Interrupt] = deque()
        self._setbacks: deque[types_pb2.Job] = deque()
        self._drained: list[int] | None = None
        self._go_away: pb.WorkResponse.GoAway | None = None
        self._pong: int | None = None

    def __bool__(self) -> bool:
        # Nothing may be sent before the `opened` message.
        return self._is_open and bool(
            self._settled
            or self._saved
            or self._reported
            or self._deliveries
            or self._renewed
            or self._interrupts
            or self._setbacks
            or self._opened is not None
            or self._drained is not None
            or self._go_away is not None
            or self._pong is not None
        )

    def opened(self, message: pb.WorkResponse.Opened) -> None:
        """Queue the first message of the session."""
        self._is_open = True
        self._opened = message

    def settled(self, message: pb.SettleJobsResponse) -> None:
        """Queue the response to a settle request."""
        self._settled.append(message)

    def saved(self, message: pb.SaveStepsResponse) -> None:
        """Queue the response to a save request."""
        self._saved.append(message)

    def reported(self, message: pb.WorkResponse.Reported) -> None:
        """Queue the acknowledgement of a report."""
        self._reported.append(message)

    def deliveries(self, deliveries: Sequence[Delivery]) -> None:
        """Queue jobs for the worker."""
        self._deliveries += deliveries
        self.backlog_bytes += _backlog_size(deliveries)

    def renewed(self, message: pb.RenewLeasesResponse) -> None:
        """Queue the response to a renew request."""
        self._renewed.append(message)

    def interrupts(self, interrupts: Iterable[Interrupt]) -> None:
        """Queue requests to stop running attempts."""
        self._interrupts.extend(interrupts)

    def setbacks(self, jobs: Sequence[types_pb2.Job]) -> None:
        """Queue jobs that the broker has failed, or has requeued after a stall."""
        self._setbacks += jobs
        self.backlog_bytes += sum(job.ByteSize() for job in jobs)

    def drained(self, pools: Iterable[int]) -> None:
        """Queue a confirmation that these pools will get no jobs after those already buffered."""
        self._drained = sorted({*(self._drained or ()), *pools})

    def go_away(self, message: pb.WorkResponse.GoAway) -> None:
        """Queue a request to disconnect. A pending request to drain is never replaced."""
        if self._go_away is None or not self._go_away.drain:
            self._go_away = message

    def pong(self, at_ms: int) -> None:
        """Queue the response to a ping, replacing any unsent one."""
        self._pong = at_ms

    def undelivered(self) -> list[LeaseRef]:
        """Remove the buffered deliveries and return their leases."""
        leases = [lease_of(delivery) for delivery in self._deliveries]
        self._deliveries.clear()
        self.backlog_bytes = 0
        return leases

    def next_frame(self) -> bytes:
        """Return the next encoded frame. The buffer must not be empty."""
        frame = pb.WorkResponse()
        if self._opened is not None:
            frame.opened.CopyFrom(self._opened)
            self._opened = None
            return frame.SerializeToString()
        # Each call moves one kind of message into the frame.
        bytes_left = self._take_settled(frame, self.max_bytes)
        bytes_left = self._take_saved(frame, bytes_left)
        bytes_left = self._take_reported(frame, bytes_left)
        self._take_deliveries(bytes_left, frame)
        if self._renewed:
            frame.renewed.CopyFrom(self._renewed.popleft())
        if not self._deliveries and not self._settled:
            # Interrupts and control messages must not overtake the deliveries that they refer to.
            if self._interrupts:
                count = min(len(self._interrupts), _MAX_INTERRUPTS)
                append_interrupts(
                    frame.interrupts, [self._interrupts.popleft() for _ in range(count)]
                )
            self._take_control_messages(frame)
            if self._setbacks and not frame.ListFields():
                # A setback is a job that the broker failed, or requeued after a stall. It is sent
                # only in an otherwise empty frame, because its payload and attempts can fill one.
                job = self._setbacks.popleft()
                self.backlog_bytes -= job.ByteSize()
                if job.state == types_pb2.JOB_STATE_FAILED:
                    frame.failures.append(job)
                else:
                    frame.stalls.append(job)
        return frame.SerializeToString()

    def _take_settled(self, frame: pb.WorkResponse, remaining: int) -> int:
        while self._settled and remaining > 0:
            response = self._settled.popleft()
            remaining -= 32 + len(response.states) + _ERROR_BYTES * len(response.errors)
            frame.settled.append(response)
        return remaining

    def _take_saved(self, frame: pb.WorkResponse, remaining: int) -> int:
        while self._saved and remaining > 0:
            response = self._saved.popleft()
            remaining -= 32 + _ERROR_BYTES * len(response.errors)
            frame.saved.append(response)
        return remaining

    def _take_reported(self, frame: pb.WorkResponse, remaining: int) -> int:
        while self._reported and remaining > 0:
            remaining -= 32
            frame.reported.append(self._reported.popleft())
        return remaining

    def _take_deliveries(self, remaining: int, frame: pb.WorkResponse) -> None:
        waiting = self._deliveries
        sent: list[Delivery] = []
        while waiting and len(sent) < limits.MAX_FRAME_DELIVERIES:
            remaining -= max_encoded_size(waiting[0])
            # A delivery that does not fit waits for the next frame, unless this frame is still
            # empty.
            if remaining < 0 and (sent or frame.settled or frame.saved or frame.reported):
                break
            sent.append(waiting.popleft())
        self.backlog_bytes -= _backlog_size(sent)
        append_deliveries(frame.deliveries, sent)

    def _take_control_messages(self, frame: pb.WorkResponse) -> None:
        if self._drained is not None:
            frame.drained.pools.extend(self._drained)
            frame.drained.SetInParent()
            self._drained = None
        if self._go_away is not None:
            frame.go_away.CopyFrom(self._go_away)
            self._go_away = None
        if self._pong is not None:
            frame.pong.at_ms = self._pong
            frame.pong.SetInParent()
            self._pong = None


def _backlog_size(deliveries: Sequence[Delivery]) -> int:
    size = sum([len(delivery.data) + delivery.checkpoint_bytes for delivery in deliveries])
    return size + DELIVERY_OVERHEAD_BYTES * len(deliveries)
