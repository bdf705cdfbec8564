"""The broker's errors and their gRPC status codes.

An invalid command or batch item produces a `Rejection` value instead of an exception, so that the
rest of the batch can proceed. Exceptions are reserved for failures of the broker itself.
"""

from collections.abc import Sequence
from typing import Final

import msgspec


class Rejection(msgspec.Struct, frozen=True, array_like=True, tag=0, omit_defaults=True):
    """The result of a command or batch item that was rejected without writing anything.

    Attributes:
        reason: A stable identifier from CODES.
        field: Path of the offending field, relative to the item.
        index: Position of the item in its batch, or 0 if there is no batch.
        retry_after_ms: Suggested delay before a retry, or 0 if retrying will not help.
    """

    reason: str
    message: str
    field: str = ""
    metadata: dict[str, str] = {}
    index: int = 0
    retry_after_ms: int = 0


OVERLOADED_RETRY_AFTER_MS: Final = 200
OVERLOADED: Final = Rejection(
    "OVERLOADED",
    "too many requests are in flight; retry after the suggested delay",
    retry_after_ms=OVERLOADED_RETRY_AFTER_MS,
)
STORAGE_FULL_RETRY_AFTER_MS: Final = 5_000
DISK_FULL: Final = Rejection(
    "STORAGE_FULL",
    "the broker's disk is full; delete jobs or expand the volume",
    retry_after_ms=STORAGE_FULL_RETRY_AFTER_MS,
)


class BrokerError(Exception):
    """Base class for failures of the broker itself."""


class StoreError(BrokerError):
    """A storage operation failed. The outcome of the open transaction is unknown."""


class Constraint(StoreError):
    """A row violated the database constraint called `name`."""

    def __init__(self, name: str, text: str) -> None:
        super().__init__(text)
        self.name = name


class StorageFull(StoreError):
    """The volume is full, and the statement wrote nothing."""


class StorageIO(StoreError):
    """Reading, writing or flushing the database failed."""


class Busy(StoreError):
    """Another connection holds the database's write lock."""


class Corrupt(StoreError):
    """The file is damaged or is not a database."""


class Fenced(StoreError):
    """Another broker has taken over the database, so this one must stop."""


class OptimisticBatchFailed(StoreError):
    """A batch without savepoints raised an error. Roll it back and repeat it with them."""


class WrongRowCount(AssertionError):
    """A deferred statement did not change the number of rows that its caller expected."""


class StartupError(BrokerError):
    """The engine cannot start. `reason` is a stable snake_case code, and `message` has a remedy."""

    def __init__(self, reason: str, message: str) -> None:
        super().__init__(message)
        self.reason = reason
        self.message = message


def is_containable(error: Exception) -> bool:
    """Return whether the broker can roll back the work that raised an error, and keep serving."""
    return isinstance(error, Constraint) or not isinstance(error, BrokerError | MemoryError)


INVALID_ARGUMENT: Final = 3
NOT_FOUND: Final = 5
ALREADY_EXISTS: Final = 6
PERMISSION_DENIED: Final = 7
RESOURCE_EXHAUSTED: Final = 8
FAILED_PRECONDITION: Final = 9
ABORTED: Final = 10
UNIMPLEMENTED: Final = 12
INTERNAL: Final = 13
UNAVAILABLE: Final = 14
UNAUTHENTICATED: Final = 16

_BY_CODE: Final[dict[int, Sequence[str]]] = {
    INVALID_ARGUMENT: (
        "INVALID_FIELD SESSION_PROTOCOL MALFORMED_MESSAGE PAYLOAD_TOO_LARGE BATCH_TOO_LARGE SCHEDULE_INVALID "
        "TIME_ZONE_UNKNOWN TEMPLATE_INVALID PARAMETER_INVALID PAGE_TOKEN_INVALID CURSOR_INVALID CONFIRMATION_MISMATCH "
        "DEPENDENCY_CYCLE"
    ).split(),
    NOT_FOUND: (
        "JOB_NOT_FOUND FLOW_NOT_FOUND FLOW_TARGET_NOT_FOUND QUEUE_NOT_FOUND GROUP_NOT_FOUND RECEIPT_NOT_FOUND "
        "DEDUPLICATION_NOT_FOUND SCHEDULER_NOT_FOUND TEMPLATE_NOT_FOUND WORKER_NOT_FOUND"
    ).split(),
    ALREADY_EXISTS: "IDEMPOTENCY_KEY_REUSED FLOW_CHILD_EXISTS NAME_CONFLICT SIGNAL_EXISTS CUSTOM_ID_IN_USE".split(),
    PERMISSION_DENIED: ("SCOPE_MISSING",),
    RESOURCE_EXHAUSTED: "QUEUE_FULL OVERLOADED STORAGE_FULL".split(),
    FAILED_PRECONDITION: (
        "LEASE_LOST JOB_STATE JOB_ACTIVE CHILDREN_PENDING SEQUENCE_STALE KEY_HELD OLD_FAILURE OWNED_BY_CRD TEMPLATE_IN_USE "
        "STORE_UNSUPPORTED STORAGE_OPERATION_FAILED CHECKPOINT_LIMIT REPAIR_RUNNING "
        "MAINTENANCE_REQUIRED FLOW_TARGET_TERMINAL FLOW_TARGET_ACTIVE FLOW_TOO_DEEP FLOW_TOO_LARGE"
    ).split(),
    ABORTED: "REVISION_MISMATCH SESSION_REPLACED".split(),
    UNIMPLEMENTED: ("FEATURE_NOT_BUILT",),
    INTERNAL: ("INTERNAL_ERROR",),
    UNAVAILABLE: "NOT_READY DRAINING MAINTENANCE SESSION_TIMEOUT".split(),
    UNAUTHENTICATED: "TOKEN_MISSING TOKEN_INVALID".split(),
}

CODES: Final[dict[str, int]] = {
    reason: code for code, reasons in _BY_CODE.items() for reason in reasons
}
"""Maps each rejection reason to its gRPC status code."""
