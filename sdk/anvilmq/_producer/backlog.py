"""A bounded, thread-safe FIFO queue of jobs that are waiting to be sent.

When the queue is full, a caller queues a placeholder, called a ticket, and waits before it encodes
its payload. The size of a waiting payload is unknown and is estimated from recent jobs, so the byte
limit can be exceeded by about one frame.
"""

import math
import secrets
from collections import deque
from collections.abc import Iterable, Sequence
from typing import Final

from anvilmq import errors
from anvilmq._producer.entries import BufferedJob, Frame
from anvilmq._transport import threads

MAX_JOBS: Final = 10_000
MAX_BYTES: Final = 64 << 20
FRAME_JOBS: Final = 256
FRAME_BYTES: Final = 1 << 20


class Backlog:
    """The queue of unsent jobs, which it hands out in numbered frames.

    A job counts toward the size limits from `put` until `finished`, including while it is being
    sent. The I/O loop gets frames from `take`, and other threads from `lend`. Only one frame is out
    at a time.
    """

    def __init__(self) -> None:
        self.next_deadline = math.inf
        """A lower bound on the deadlines of all entries and tickets."""
        self._lock = threads.native_lock()
        self._waiting: deque[BufferedJob] = deque()
        self._tickets: deque[BufferedJob] = deque()
        self._jobs = 0
        self._bytes = 0
        self._mean_size = 0
        self._serial = 0
        self._producer_id = secrets.token_hex(8)
        self._seq = 0
        self._lent: Frame | None = None
        self._notified = False
        self._closed = False

    # Thread-safe methods

    @property
    def full(self) -> bool:
        """Whether a new caller must wait for capacity. Callers that are already waiting go
        first.
        """
        return self._jobs >= MAX_JOBS or self._bytes >= MAX_BYTES or bool(self._tickets)

    @property
    def jobs(self) -> int:
        return self._jobs

    def put(self, entry: BufferedJob) -> bool:
        """Append an entry and return whether the caller must wake the I/O loop."""
        with self._lock:
            if self._closed:
                raise errors.Closed
            self._serial += 1
            entry.serial = self._serial
            self._waiting.append(entry)
            self._jobs += 1
            self._bytes += entry.size
            return (
                self._track_deadline(entry.deadline)
                if entry.deadline < self.next_deadline
                else not self._notified
            )

    def queue(self, ticket: BufferedJob) -> bool:
        """Register a caller that is waiting for capacity. Return whether to wake the I/O loop."""
        with self._lock:
            if self._closed:
                raise errors.Closed
            self._tickets.append(ticket)
            return self._track_deadline(ticket.deadline)

    def mark_notified(self) -> None:
        """Record that the I/O loop is being woken, so that later callers can skip the wakeup."""
        self._notified = True

    def lend(self) -> Frame | None:
        """Remove and return the next frame, unless another is out. Pass it to `repay` or `reclaim`
        later.
        """
        with self._lock:
            if self._closed or self._jobs > len(self._waiting):
                return None
            self._lent = self._next_frame()
            return self._lent

    def repay(self, frame: Frame) -> bool:
        """Free the capacity of a lent frame that has succeeded. Return False if it is no longer
        lent.
        """
        with self._lock:
            if self._lent is not frame:
                return False
            self._lent = None
            self._release(frame.entries)
            return True

    def has_waiting(self) -> bool:
        """Return whether any entry is queued. If none is, the next `put` requests a wakeup."""
        with self._lock:
            self._notified = bool(self._waiting)
            return self._notified

    def _track_deadline(self, deadline: float) -> bool:
        if deadline < self.next_deadline:
            self.next_deadline = deadline
            return True
        return not self._notified

    # Methods that run on the I/O loop

    def take(self) -> Frame | None:
        """Remove and return the next frame, unless one is lent."""
        with self._lock:
            return None if self._lent is not None else self._next_frame()

    def reclaim(self, frame: Frame | None = None) -> Frame | None:
        """Make the I/O loop responsible for the lent frame, provided that it is `frame` if that is
        given.
        """
        with self._lock:
            if frame is not None and self._lent is not frame:
                return None
            lent, self._lent = self._lent, None
            return lent

    def overdue(self, now: float) -> Frame | None:
        """Return the lent frame if one of its deadlines has passed."""
        lent = self._lent
        return (
            lent
            if lent is not None and any(entry.deadline <= now for entry in lent.entries)
            else None
        )

    def finished(self, entries: Sequence[BufferedJob]) -> None:
        """Free the capacity used by entries that have succeeded or failed."""
        with self._lock:
            self._release(entries)

    def admit(self) -> list[BufferedJob]:
        """Remove and return the waiting callers that now have capacity. Call this whenever capacity
        is freed.
        """
        if not self._tickets:
            return []
        with self._lock:
            capacity = min(
                MAX_JOBS - self._jobs,
                math.ceil((MAX_BYTES - self._bytes) / max(self._mean_size, 1)),
            )
            admitted: list[BufferedJob] = []
            while self._tickets and len(admitted) < capacity:
                ticket = self._tickets.popleft()
                if not ticket.abandoned:
                    admitted.append(ticket)
            return admitted

    def pending(self) -> list[BufferedJob]:
        """Return the queued jobs, and the callers that are waiting for capacity."""
        with self._lock:
            return [*self._waiting, *self._tickets]

    def expire(
        self, now: float, framed: Iterable[BufferedJob] = ()
    ) -> tuple[list[BufferedJob], list[BufferedJob]]:
        """Remove and return the queued jobs and the waiting callers whose deadlines have passed.

        `framed` lists the jobs that are being sent. They are only used to update `next_deadline`.
        """
        with self._lock:
            entries = _remove_expired(self._waiting, now)
            tickets = _remove_expired(self._tickets, now)
            self._release(entries)
            lent = self._lent.entries if self._lent is not None else ()
            rest = (
                *self._waiting,
                *self._tickets,
                *lent,
                *(entry for entry in framed if not entry.resolved),
            )
            self.next_deadline = min((entry.deadline for entry in rest), default=math.inf)
        return entries, tickets

    def oldest(self) -> int | None:
        """Return the serial number of the first lent or queued entry, if any."""
        with self._lock:
            entries = self._waiting if self._lent is None else self._lent.entries
            return entries[0].serial if entries else None

    def newest(self) -> int:
        """Return the most recent serial number, or 0 if nothing has been queued."""
        return self._serial

    def close(self) -> list[BufferedJob]:
        """Reject further jobs, and return the callers that are still waiting for capacity."""
        with self._lock:
            self._closed = True
            tickets = list(self._tickets)
            self._tickets.clear()
            return tickets

    def _next_frame(self) -> Frame | None:
        """Remove the entries for the next frame, skipping cancelled ones."""
        taken: list[BufferedJob] = []
        size = 0
        while self._waiting and len(taken) < FRAME_JOBS:
            entry = self._waiting[0]
            if entry.future.cancelled():
                self._release((entry,))
            elif taken and size + entry.size > FRAME_BYTES:
                break
            else:
                taken.append(entry)
                size += entry.size
            self._waiting.popleft()
        self._notified = bool(taken)
        if not taken:
            return None
        self._seq += 1
        return Frame(taken, self._producer_id, self._seq)

    def _release(self, entries: Sequence[BufferedJob]) -> None:
        if entries:
            size = sum([entry.size for entry in entries])
            self._jobs -= len(entries)
            self._bytes -= size
            self._mean_size = size // len(entries)


def _remove_expired(entries: deque[BufferedJob], now: float) -> list[BufferedJob]:
    if all(entry.deadline > now for entry in entries):
        return []
    expired = [entry for entry in entries if entry.deadline <= now]
    kept = [entry for entry in entries if entry.deadline > now]
    entries.clear()
    entries.extend(kept)
    return expired
