"""Messages for the checkpoints and signals of durable handlers."""

from enum import IntEnum

import msgspec

from anvilmq_broker.domain.backoff import Backoff
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.messages.common import ErrorInfo, JobRef, LeaseRef, Value
from anvilmq_broker.domain.state import State


class Kind(IntEnum):
    """What a checkpoint records. Each kind has its own namespace. The values match the gRPC API."""

    STEP = 1
    SLEEP = 2
    SIGNAL_WAIT = 3
    CALL = 4
    SIGNAL = 5
    STEP_FAILURE = 6
    MESSAGE = 7
    MESSAGE_WAIT = 8
    ANY_WAIT = 9
    COMPENSATION = 10
    LATE_BRANCH = 11
    PATCH = 12


class Status(IntEnum):
    """Whether a wait has ended. Steps and signals are always DONE. Values match the gRPC API."""

    PENDING = 1
    DONE = 2
    TIMED_OUT = 3
    FAILED = 4


class FailedTry(Value, frozen=True):
    """A try of a step that raised an error."""

    started_at_ms: int
    ended_at_ms: int
    error: ErrorInfo


class Details(Value, frozen=True):
    """The parts of a checkpoint that SQL never examines. They are stored by position, so only
    append fields.

    Attributes:
        duration_ms: How long a step ran, or the time limit of a compensation.
        turn: The order in which the handler saw this outcome, or 0 if it has not.
        after_turn: The latest turn that the handler had seen when the step or wait began.
        sequence: The signal or message that a wait received.
        signals: The names that a MESSAGE_WAIT or ANY_WAIT accepts.
        abandoned: Whether the handler no longer waited for this when it last suspended, or need not
            reach it again.
        ended_job: Whether this failure ended the job, or this call was cancelled together with the
            job. A manual retry then runs it again.
        required_after_turn: The turn from which a strict run must reach this before it starts new
            work (rule 10.13).
        dated: Whether a sleep ends at an absolute time, which does not move with the clock.
        arguments_hash: The worker's hash of the arguments of a step or call, if it saves one.
        cancel_with_caller: Whether cancelling the job also cancels this call (rule 10.5).
    """

    ended_at_ms: int = 0
    duration_ms: int = 0
    turn: int = 0
    after_turn: int = 0
    sequence: int = 0
    signals: tuple[str, ...] = ()
    error: ErrorInfo | None = None
    tries: int = 0
    failed_tries: tuple[FailedTry, ...] = ()
    abandoned: bool = False
    ended_job: bool = False
    required_after_turn: int | None = None
    dated: bool = False
    arguments_hash: int | None = None
    cancel_with_caller: bool = False


class Checkpoint(Value, frozen=True):
    """A named value or wait that is stored with a job.

    Attributes:
        at_ms: When the value was saved or the wait began.
        due_at_ms: When a sleep ends or a wait for a signal times out, or 0 if there is no such
            time.
        signal: The name of a MESSAGE, or of the signal or message that a wait is for.
        child: The job that a CALL added.
        position: The order of creation, from 0. Signals and messages are numbered separately from
            the others.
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
    position: int = 0
    details: Details = Details()


class NewWait(Value, frozen=True):
    """Something that a suspended job waits for. `duration_ms` is None without a time limit."""

    kind: Kind
    name: str
    duration_ms: int | None = None
    signal: str = ""
    signals: tuple[str, ...] = ()
    until_at_ms: int = 0
    required_after_turn: int | None = None
    arguments_hash: int | None = None


class NewStep(Value, frozen=True):
    """The result of a step, or another outcome, sent by the worker that holds the lease. See
    StepResult in the API.
    """

    lease: LeaseRef
    name: str
    value: bytes
    content_type: str = ""
    kind: Kind = Kind.STEP
    status: Status = Status.DONE
    details: Details = Details()
    backoff: Backoff | None = None
    signal: str = ""
    message_id: str = ""
    replaces_payload: bool = False


class SaveSteps(msgspec.Struct, frozen=True, array_like=True, tag=650):
    """Save 1 to 1,000 step results independently. A name's first value wins. Returns SavedSteps."""

    items: list[NewStep]


class SavedSteps(msgspec.Struct, frozen=True, array_like=True, tag=651):
    """The items that were rejected with LEASE_LOST or CHECKPOINT_LIMIT, and the backoffs of steps
    by item index.
    """

    rejected: list[Rejection] = []
    backoffs_ms: dict[int, int] = {}


class SendSignal(msgspec.Struct, frozen=True, array_like=True, tag=652):
    """Store a signal, or a message if it has an ID, with an unfinished job. Wake the job if it is
    waiting for it.

    Returns SentSignal, or rejects with JOB_NOT_FOUND, JOB_STATE, SIGNAL_EXISTS or CHECKPOINT_LIMIT.
    """

    ref: JobRef
    name: str
    value: bytes = b""
    content_type: str = ""
    message_id: str = ""
    allowed: list[str] | None = None
    token_name: str = ""


class SentSignal(msgspec.Struct, frozen=True, array_like=True, tag=653):
    """The result of SendSignal.

    Attributes:
        existing: Whether the same signal had already been stored.
        late: Whether every wait for this signal had already timed out.
        approval: Whether the signal approved a step.
    """

    state: State
    existing: bool = False
    late: bool = False
    approval: bool = False
