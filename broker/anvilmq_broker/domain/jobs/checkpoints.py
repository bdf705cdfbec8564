"""Limits on a job's checkpoints, and the rules that decide when its waits end (rules 10.1 to 10.6)."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple

from msgspec.structs import replace

from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.messages.checkpoints import Checkpoint, Kind, NewWait, Status

NO_DEADLINE_MS: Final = 250_000_000_000_001
"""The due time of a job that only a signal or a child can wake. Clients never see it."""


class Usage(NamedTuple):
    """A number of checkpoints and their total size in bytes."""

    entries: int = 0
    size: int = 0

    def plus(self, checkpoints: Sequence[Checkpoint]) -> Usage:
        return Usage(self.entries + len(checkpoints), self.size + sum(map(size_of, checkpoints)))


# Together, these keep a delivery within one frame, which has room for 1 MiB beside the payload.
CHECKPOINT_LIMIT: Final = Usage(1_000, 512 << 10)
SIGNAL_LIMIT: Final = Usage(100, 128 << 10)
"""Signals have their own limit, so that a sender cannot use up the space for a handler's steps."""
ENCODED_OVERHEAD_BYTES: Final = 96
"""An upper bound on what a checkpoint adds to a delivery beside its size."""


def size_of(checkpoint: Checkpoint) -> int:
    """Return the number of bytes that count toward a job's limit."""
    return len(checkpoint.value) + len(f"{checkpoint.name}{checkpoint.content_type}{checkpoint.signal}".encode())


def check_checkpoints(usage: Usage) -> Rejection | None:
    """Return a rejection if a job cannot have this many steps and waits."""
    if usage.entries > CHECKPOINT_LIMIT.entries:
        return _over_limit("checkpoints", usage.entries, CHECKPOINT_LIMIT.entries, "continue the work in a new job")
    if usage.size > CHECKPOINT_LIMIT.size:
        remedy = "store large values elsewhere and return a reference"
        return _over_limit("bytes of checkpoints", usage.size, CHECKPOINT_LIMIT.size, remedy)
    return None


def check_signals(usage: Usage) -> Rejection | None:
    """Return a rejection if a job cannot have this many signals."""
    if usage.entries > SIGNAL_LIMIT.entries:
        return _over_limit("signals", usage.entries, SIGNAL_LIMIT.entries, "add a job for each event instead")
    if usage.size > SIGNAL_LIMIT.size:
        return _over_limit("bytes of signals", usage.size, SIGNAL_LIMIT.size, "send a reference instead of the value")
    return None


def _over_limit(what: str, value: int, limit: int, remedy: str) -> Rejection:
    message = f"the job would have {value} {what}, but the limit is {limit}; {remedy}"
    return Rejection("CHECKPOINT_LIMIT", message, metadata={"value": str(value), "limit": str(limit)})


def begin(wait: NewWait, stored: Iterable[Checkpoint], now_ms: int) -> Checkpoint:
    """Record a wait for the first time. It has already ended if its signal arrived earlier."""
    received = any(other.kind is Kind.SIGNAL and other.name == wait.signal for other in stored)
    due_at_ms = 0 if wait.duration_ms is None else now_ms + wait.duration_ms
    status = Status.DONE if received else Status.PENDING
    return Checkpoint(wait.kind, wait.name, status, now_ms, due_at_ms, signal=wait.signal)


def wake_at_ms(waits: Iterable[Checkpoint], now_ms: int) -> int:
    """Return when a job that suspends now must run again, which is when the first of its waits ends."""
    ends = (wait.due_at_ms or NO_DEADLINE_MS if wait.status is Status.PENDING else now_ms for wait in waits)
    return max(now_ms, min(ends))


def as_of(checkpoint: Checkpoint, now_ms: int) -> Checkpoint:
    """End a pending wait if its time has come. A signal that arrives from then on is too late for it."""
    if checkpoint.status is not Status.PENDING or not 0 < checkpoint.due_at_ms <= now_ms:
        return checkpoint
    return replace(checkpoint, status=Status.DONE if checkpoint.kind is Kind.SLEEP else Status.TIMED_OUT)


def visible_time(at_ms: int) -> int:
    """Return a due time as clients see it, which is 0 if there is no deadline."""
    return 0 if at_ms == NO_DEADLINE_MS else at_ms
