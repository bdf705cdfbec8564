"""Values that are shared by several kinds of message."""

import msgspec

from anvilmq_broker.domain.state import ChildFailureOrZero


class Value(msgspec.Struct, frozen=True, array_like=True):
    """Base class for immutable values inside messages."""


class JobRef(Value, frozen=True):
    """Identifies a job by its number and creation time. Both must match."""

    number: int
    created_ms: int


class Confirmation(Value, frozen=True):
    """What a person saw before confirming a command."""

    warnings: tuple[str, ...] = ()
    later_steps: tuple[str, ...] = ()
    date: str = ""
    shown_at_ms: int = 0


class LeaseRef(Value, frozen=True):
    """Identifies the lease that allows an attempt to update its job."""

    number: int
    created_ms: int
    token: str


class Node(Value, frozen=True):
    """A job's position in its flow.

    Attributes:
        flow: The root job.
        on_failure: How this job's failure affects its parent. It is unset for a root.
        failed_children: Number of children that failed or were cancelled.
    """

    flow: JobRef
    key: str = ""
    parents: list[JobRef] = []
    on_failure: ChildFailureOrZero = 0
    child_count: int = 0
    failed_children: int = 0


class Blocked(Value, frozen=True):
    """A running job that its worker reports as making no progress (rule 1.23), or a held job (rule
    10.11).
    """

    job: JobRef
    queue: str
    scheduler: str
    reason: str
    message: str
    since_ms: int


class Done(msgspec.Struct, frozen=True, array_like=True, tag=100):
    """The result of a successful command that returns no data."""


class ErrorInfo(Value, frozen=True):
    """The error from a failed attempt or step, already truncated to the size limits."""

    type: str = ""
    message: str = ""
    stack: str = ""
    details_json: str = ""
