"""Messages for the checkpoints and signals of durable handlers."""

from __future__ import annotations

from enum import IntEnum

import msgspec

from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.messages.common import JobRef, LeaseRef, Value
from anvilmq_broker.domain.state import State


class Kind(IntEnum):
    """What a checkpoint records. Each kind has its own namespace. The values match the gRPC API."""

    STEP = 1
    SLEEP = 2
    SIGNAL_WAIT = 3
    CALL = 4
    SIGNAL = 5


class Status(IntEnum):
    """Whether a wait has ended. Steps and signals are always DONE. The values match the gRPC API."""

    PENDING = 1
    DONE = 2
    TIMED_OUT = 3


class Checkpoint(Value, frozen=True):
    """A named value or wait that is stored with a job.

    Attributes:
        at_ms: When the value was saved or the wait began.
        due_at_ms: When a sleep ends or a wait for a signal times out, or 0 if there is no such time.
        signal: The name of the signal that a SIGNAL_WAIT waits for.
        child: The job that a CALL added.
    """

    kind: Kind
    name: str
    status: Status = Status.DONE
    at_ms: int = 0
    due_at_ms: int = 0
    value: bytes = b""
    content_type: str = ""
    signal: str = ""
    child: JobRef | None = None


class NewWait(Value, frozen=True):
    """One of the things that a suspended job waits for. `duration_ms` is None if the wait has no time limit."""

    kind: Kind
    name: str
    duration_ms: int | None = None
    signal: str = ""


class NewStep(Value, frozen=True):
    """The result of a step, sent by the worker that holds the lease."""

    lease: LeaseRef
    name: str
    value: bytes
    content_type: str = ""


class SaveSteps(msgspec.Struct, frozen=True, array_like=True, tag=650):
    """Save 1 to 1,000 step results independently. The first value for a name wins. Returns SavedSteps."""

    items: list[NewStep]


class SavedSteps(msgspec.Struct, frozen=True, array_like=True, tag=651):
    """The items that were rejected with LEASE_LOST or CHECKPOINT_LIMIT."""

    rejected: list[Rejection] = []


class SendSignal(msgspec.Struct, frozen=True, array_like=True, tag=652):
    """Store a signal with an unfinished job, and wake the job if it is waiting for it.

    Returns SentSignal, or rejects with JOB_NOT_FOUND, JOB_STATE, SIGNAL_EXISTS or CHECKPOINT_LIMIT.
    """

    ref: JobRef
    name: str
    value: bytes = b""
    content_type: str = ""


class SentSignal(msgspec.Struct, frozen=True, array_like=True, tag=653):
    """The result of SendSignal.

    Attributes:
        existing: Whether the same signal had already been stored.
        late: Whether every wait for this signal had already timed out.
    """

    state: State
    existing: bool = False
    late: bool = False
