"""Sends the results of steps on a worker's stream, and keeps each one until the broker has
acknowledged it.
"""

from collections import deque
from typing import Final, NamedTuple

from anvilmq import errors
from anvilmq._transport import waiters
from anvilmq_proto.v1 import worker_service_pb2 as wire

MAX_ITEMS: Final = 1_000
_ENTRY_BYTES: Final = 8
"""Upper bound on the bytes that frame an item."""


class PendingStep(NamedTuple):
    """A result, and the future that its handler is waiting for."""

    step: wire.StepResult
    saved: waiters.Waiter[int]

    def fail(self, error: Exception) -> None:
        waiters.resolve([(self.saved, error)])


class StepSaves:
    """The unacknowledged step results of one session. Results that are ready at the same time share
    a frame.
    """

    def __init__(self) -> None:
        self.unsent: deque[PendingStep] = deque()
        self._sent: dict[int, list[PendingStep]] = {}
        self._seq = 0

    @property
    def awaits_acknowledgement(self) -> bool:
        return bool(self._sent)

    @property
    def sizes_in_flight(self) -> list[int]:
        """The size of each unacknowledged batch in bytes, oldest first."""
        return [sum(pending.step.ByteSize() for pending in batch) for batch in self._sent.values()]

    def put_into(self, frame: wire.WorkRequest, free_bytes: int) -> int:
        """Move results into the frame, and return the remaining bytes."""
        batch: list[PendingStep] = []
        while self.unsent and len(batch) < MAX_ITEMS:
            size = self.unsent[0].step.ByteSize() + _ENTRY_BYTES
            if size > free_bytes and batch:
                break
            free_bytes -= size
            batch.append(self.unsent.popleft())
        self._seq += 1
        frame.save.seq = self._seq
        frame.save.steps.extend(pending.step for pending in batch)
        self._sent[self._seq] = batch
        return free_bytes

    def acknowledge(self, response: wire.SaveStepsResponse) -> None:
        """Resume the handlers whose results the broker has committed or rejected."""
        rejections = {error.index: errors.from_item_error(error) for error in response.errors}
        batch = self._sent.pop(response.seq, ())
        backoffs_ms = response.backoffs_ms or [0] * len(batch)
        waiters.resolve(
            (pending.saved, rejections.get(index, backoffs_ms[index]))
            for index, pending in enumerate(batch)
        )

    def disconnected(self) -> None:
        """Send the unacknowledged results again after reconnecting. The broker ignores those that
        it already has.
        """
        for seq in sorted(self._sent, reverse=True):
            self.unsent.extendleft(reversed(self._sent[seq]))
        self._sent.clear()

    def fail(self, error: Exception, token: str | None = None) -> None:
        """Give up the unsent results of one lease, or of all leases."""
        kept: deque[PendingStep] = deque()
        for pending in self.unsent:
            if token in (None, pending.step.lease_token):
                pending.fail(error)
            else:
                kept.append(pending)
        self.unsent = kept
