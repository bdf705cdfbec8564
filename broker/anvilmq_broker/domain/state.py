"""Job states, their transitions (rule 1.1), and related enums. The values match the gRPC API."""

from enum import IntEnum


class State(IntEnum):
    """The lifecycle state of a job."""

    WAITING = 1
    DELAYED = 2
    ACTIVE = 3
    WAITING_CHILDREN = 4
    COMPLETED = 5
    FAILED = 6
    CANCELLED = 7


TERMINAL = frozenset({State.COMPLETED, State.FAILED, State.CANCELLED})
"""The states of a finished job. Database constraints rely on these having the highest values."""

TRANSITIONS: dict[State, frozenset[State]] = {
    State.WAITING: frozenset(
        {State.ACTIVE, State.DELAYED, State.WAITING_CHILDREN, State.FAILED, State.CANCELLED}
    ),
    State.DELAYED: frozenset(
        {State.ACTIVE, State.WAITING, State.WAITING_CHILDREN, State.FAILED, State.CANCELLED}
    ),
    State.ACTIVE: frozenset(State),
    State.WAITING_CHILDREN: frozenset({State.WAITING, State.DELAYED, *TERMINAL}),
    State.COMPLETED: frozenset({State.WAITING, State.WAITING_CHILDREN}),
    State.FAILED: frozenset({State.WAITING, State.WAITING_CHILDREN}),
    State.CANCELLED: frozenset({State.WAITING, State.WAITING_CHILDREN}),
}
"""Maps each state to the states that can follow it. Only a manual retry leaves a terminal state."""


class WaitReason(IntEnum):
    """Why an unfinished job is not running."""

    QUEUE_PAUSED = 1
    GROUP_BUSY = 2
    GROUP_BACKOFF = 3
    GROUP_PAUSED = 4
    RATE_LIMITED = 5
    CONCURRENCY = 6
    DELAY = 7
    CHILDREN = 8
    NO_WORKER = 9
    NEXT = 10
    DEDUPLICATION = 11
    SUSPECT = 12
    WORKERS_UNAVAILABLE = 13
    MAINTENANCE = 14
    STORAGE = 15
    GROUP_UPDATING = 16
    SUSPENDED = 17
    STEPS = 18
    PARALLELISM = 19
    APPROVAL = 20
    RESTORE_HOLD = 21
    SLOT = 22


class FinishReason(IntEnum):
    """Why a job reached a terminal state."""

    COMPLETED = 1
    ATTEMPTS_EXHAUSTED = 2
    NON_RETRYABLE = 3
    STALLED = 4
    ATTEMPT_TIMEOUT = 5
    MAX_STARTS = 6
    CHILD_FAILED = 7
    CANCEL_REQUESTED = 8
    EXPIRED = 9
    REPLACED = 10
    CONDITION_NOT_MET = 11
    DEPENDENCY_FAILED = 12
    INVALID_INPUT = 13
    SIGNAL_TIMEOUT = 14
    DEADLINE_EXCEEDED = 20
    CLEANUP_FAILED = 21
    INTERNAL_ERROR = 22
    SLOT_TIMEOUT = 23


class SettleOutcome(IntEnum):
    """The outcome that a worker reports for an attempt."""

    COMPLETE = 1
    FAIL = 2
    RELEASE = 3
    AWAIT_CHILDREN = 4
    SUSPEND = 5


class ChildFailure(IntEnum):
    """How a failed or cancelled child affects its parent (rule 5.3)."""

    IGNORE = 1
    FAIL_PARENT = 2
    CONTINUE_PARENT = 3
    BLOCK_PARENT = 4


class AttemptOutcome(IntEnum):
    """How an attempt ended."""

    COMPLETED = 1
    FAILED = 2
    TIMED_OUT = 3
    STALLED = 4
    RELEASED = 5
    AWAITS_CHILDREN = 6
    CANCELLED = 7
    SUSPENDED = 8


class InterruptCause(IntEnum):
    """Why a worker must stop an attempt. The lease remains valid only for CANCEL_REQUESTED."""

    CANCEL_REQUESTED = 1
    LEASE_LOST = 2
    ATTEMPT_TIMEOUT = 3
    CHILD_FAILED = 4
    REMOVED = 5


class CatchUp(IntEnum):
    """Which ticks to fire among those that became due while the broker was down."""

    LATEST = 1
    NONE = 2
    ALL = 3


class Concurrency(IntEnum):
    """The policy for a tick that is due while a previous run has not finished."""

    ALLOW = 1
    FORBID = 2
    REPLACE = 3
    COALESCE = 4


class UpsertOutcome(IntEnum):
    """The effect of an upsert."""

    CREATED = 1
    UPDATED = 2
    UNCHANGED = 3
    STALE_GENERATION = 4


class DefinitionType(IntEnum):
    """The kinds of definition that a custom resource can own."""

    SCHEDULER = 1
    TEMPLATE = 2
    QUEUE = 3


# These hold an enum value, or 0 when unset. msgspec cannot decode a union of an IntEnum and a
# literal 0.
StateOrZero = int
FinishReasonOrZero = int
SettleOutcomeOrZero = int
AttemptOutcomeOrZero = int
ChildFailureOrZero = int
