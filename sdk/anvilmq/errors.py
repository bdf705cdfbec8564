"""Exceptions raised by the SDK.

All of them derive from `AnvilError`. A failed RPC raises a `CallError`, which has one subclass per
gRPC status code. Common reasons have a more specific subclass. For example, `JobNotFound` derives
from `NotFound`.

Identify an error by its class or its `reason`. Messages can change between releases.

This module is long because every exception has this one public import path.
"""

from __future__ import annotations

import inspect
from collections.abc import Mapping
from datetime import timedelta
from typing import TYPE_CHECKING, Any, ClassVar, Final, Literal

if TYPE_CHECKING:
    from google.rpc.status_pb2 import Status

    from anvilmq_proto.v1 import types_pb2

Outcome = Literal["not_sent", "unknown"]
"""Whether a failed write was definitely not applied ("not_sent") or may have been applied
("unknown").
"""


class AnvilError(Exception):
    """Base class for all AnvilMQ errors."""

    def __init__(self, message: str = "") -> None:
        if not message:
            summary = inspect.cleandoc(type(self).__doc__ or "").partition("\n\n")[0]
            message = summary.replace("\n", " ")
        super().__init__(message)

    @property
    def message(self) -> str:
        """The human-readable error message."""
        return str(self.args[0])

    def __reduce__(self) -> tuple[Any, ...]:
        # The default implementation passes only `args` to the constructor, and some subclasses
        # require more.
        return _remade, (type(self), *self.args), vars(self)


class CallError(AnvilError):
    """The broker rejected a call, or the call did not reach the broker.

    Attributes:
        code: The numeric gRPC status code.
        reason: A stable identifier such as "JOB_NOT_FOUND", or an empty string.
        metadata: Details that depend on the reason.
        fields: A description of each invalid request field, by field path.
        retry_after: How long to wait before retrying, if the broker specified a delay.
    """

    code: ClassVar[int] = 2
    reason: str = ""

    def __init__(
        self,
        message: str = "",
        *,
        reason: str = "",
        metadata: Mapping[str, str] | None = None,
        fields: Mapping[str, str] | None = None,
        retry_after: timedelta | None = None,
    ) -> None:
        super().__init__(message)
        if reason:
            self.reason = reason
        self.metadata: Mapping[str, str] = metadata or {}
        self.fields: Mapping[str, str] = fields or {}
        self.retry_after = retry_after

    @property
    def index(self) -> int | None:
        """The position of the rejected item in a batch, if the error concerns one item."""
        index = self.metadata.get("index", "")
        return int(index) if index.isdecimal() else None

    def __str__(self) -> str:
        return f"{self.reason}: {self.message}" if self.reason else self.message


class Cancelled(CallError):
    """The call was cancelled."""

    code = 1


class Unknown(CallError):
    """The call failed for an unknown reason."""

    code = 2


class InvalidArgument(CallError):
    """The request is invalid."""

    code = 3


class DeadlineExceeded(CallError):
    """The broker did not respond in time. A write may still have been applied."""

    code = 4


class NotFound(CallError):
    """The requested resource does not exist."""

    code = 5


class AlreadyExists(CallError):
    """The resource already exists."""

    code = 6


class PermissionDenied(CallError):
    """The token is not authorized for this call."""

    code = 7


class ResourceExhausted(CallError):
    """A limit has been reached."""

    code = 8


class FailedPrecondition(CallError):
    """The operation is not allowed in the resource's current state."""

    code = 9


class Aborted(CallError):
    """The operation conflicted with a concurrent change."""

    code = 10


class OutOfRange(CallError):
    """A value in the request is outside the available range."""

    code = 11


class Unimplemented(CallError):
    """The broker does not support this call."""

    code = 12


class Internal(CallError):
    """An internal error occurred in the broker or the connection."""

    code = 13


class Unavailable(CallError):
    """The broker is unreachable or temporarily unable to serve requests.

    Attributes:
        outcome: For a write, "not_sent" if it was not applied, or "unknown" if it may have been.
    """

    code = 14

    def __init__(
        self,
        message: str = "",
        *,
        reason: str = "",
        metadata: Mapping[str, str] | None = None,
        fields: Mapping[str, str] | None = None,
        retry_after: timedelta | None = None,
        outcome: Outcome = "unknown",
    ) -> None:
        super().__init__(
            message, reason=reason, metadata=metadata, fields=fields, retry_after=retry_after
        )
        self.outcome: Outcome = outcome


class DataLoss(CallError):
    """Stored data is missing or corrupt."""

    code = 15


class Unauthenticated(CallError):
    """The token is missing or invalid."""

    code = 16


class PayloadTooLarge(InvalidArgument):
    """The payload exceeds the broker's size limit."""

    reason = "PAYLOAD_TOO_LARGE"


class BatchTooLarge(InvalidArgument):
    """The batch exceeds the broker's item or size limit."""

    reason = "BATCH_TOO_LARGE"


class ScheduleInvalid(InvalidArgument):
    """The schedule has an invalid cron expression, interval or time range, or it never fires."""

    reason = "SCHEDULE_INVALID"


class TimeZoneUnknown(InvalidArgument):
    """The time zone does not exist."""

    reason = "TIME_ZONE_UNKNOWN"


class TemplateInvalid(InvalidArgument):
    """The flow template has an unknown placeholder, an invalid parameter or a malformed tree."""

    reason = "TEMPLATE_INVALID"


class ParameterInvalid(InvalidArgument):
    """A template parameter is missing, unknown or of the wrong type.

    `metadata["parameter"]` is its name.
    """

    reason = "PARAMETER_INVALID"


class JobNotFound(NotFound):
    """The job does not exist or has been deleted."""

    reason = "JOB_NOT_FOUND"


class GroupNotFound(NotFound):
    """The group has no unfinished jobs and no settings."""

    reason = "GROUP_NOT_FOUND"


class QueueNotFound(NotFound):
    """The queue does not exist."""

    reason = "QUEUE_NOT_FOUND"


class DeduplicationNotFound(NotFound):
    """The deduplication ID is not in use."""

    reason = "DEDUPLICATION_NOT_FOUND"


class ReceiptNotFound(NotFound):
    """No receipt exists for the idempotency key."""

    reason = "RECEIPT_NOT_FOUND"


class SchedulerNotFound(NotFound):
    """The scheduler does not exist."""

    reason = "SCHEDULER_NOT_FOUND"


class WorkerNotFound(NotFound):
    """The worker does not exist."""

    reason = "WORKER_NOT_FOUND"


class FlowNotFound(NotFound):
    """The flow does not exist, or the job is not part of a flow."""

    reason = "FLOW_NOT_FOUND"


class FlowTargetNotFound(NotFound):
    """No parent job matches the queue, name and idempotency key."""

    reason = "FLOW_TARGET_NOT_FOUND"


class TemplateNotFound(NotFound):
    """The flow template does not exist."""

    reason = "TEMPLATE_NOT_FOUND"


class IdempotencyKeyReused(AlreadyExists):
    """The idempotency key was already used with a different request."""

    reason = "IDEMPOTENCY_KEY_REUSED"


class CustomIdInUse(AlreadyExists):
    """A job in the flow has the custom ID of an existing job.

    `metadata["job_id"]` identifies the existing job.
    """

    reason = "CUSTOM_ID_IN_USE"


class FlowChildExists(AlreadyExists):
    """Some, but not all, of the children already exist.

    `metadata["key"]` identifies one that does.
    """

    reason = "FLOW_CHILD_EXISTS"


class SignalExists(AlreadyExists):
    """The job has already received this signal, or a message with this ID, with another value."""

    reason = "SIGNAL_EXISTS"


class NameConflict(AlreadyExists):
    """A definition with this name belongs to a different owner."""

    reason = "NAME_CONFLICT"


class LeaseLost(FailedPrecondition):
    """The lease is no longer held, because it expired or the job was cancelled or deleted."""

    reason = "LEASE_LOST"


class JobStateConflict(FailedPrecondition):
    """The operation is not allowed in the job's current state."""

    reason = "JOB_STATE"


class RepairRunning(FailedPrecondition):
    """The scheduler is running a different repair."""

    reason = "REPAIR_RUNNING"


class KeyHeld(FailedPrecondition):
    """Another job now holds the idempotency key."""

    reason = "KEY_HELD"


class SequenceStale(FailedPrecondition):
    """The broker has already processed a later request from this producer."""

    reason = "SEQUENCE_STALE"


class OwnedByCrd(FailedPrecondition):
    """A Kubernetes resource manages this definition. Edit that resource instead."""

    reason = "OWNED_BY_CRD"


class CheckpointLimit(FailedPrecondition):
    """The job would have too many or too large checkpoints or signals.

    `metadata["limit"]` is the limit.
    """

    reason = "CHECKPOINT_LIMIT"


class ChildrenPending(FailedPrecondition):
    """The handler returned before its children finished. Use `raise AwaitChildren()` to wait."""

    reason = "CHILDREN_PENDING"


class FlowTargetTerminal(FailedPrecondition):
    """Children cannot be added because the parent job has finished."""

    reason = "FLOW_TARGET_TERMINAL"


class FlowTargetActive(FailedPrecondition):
    """The parent job is running, so only its handler can add children, with `job.add_children`."""

    reason = "FLOW_TARGET_ACTIVE"


class FlowTooDeep(FailedPrecondition):
    """The flow exceeds the maximum depth, which is given in `metadata["limit"]`."""

    reason = "FLOW_TOO_DEEP"


class FlowTooLarge(FailedPrecondition):
    """The flow exceeds the maximum number of jobs, which is given in `metadata["limit"]`."""

    reason = "FLOW_TOO_LARGE"


class TemplateInUse(FailedPrecondition):
    """The template is used by the scheduler named in `metadata["scheduler"]`."""

    reason = "TEMPLATE_IN_USE"


class RevisionMismatch(Aborted):
    """The job or queue has changed since it was read."""

    reason = "REVISION_MISMATCH"


class SessionReplaced(Aborted):
    """Another process opened a session with the same worker ID."""

    reason = "SESSION_REPLACED"


class QueueFull(ResourceExhausted):
    """The queue has reached its size limit."""

    reason = "QUEUE_FULL"


class Overloaded(ResourceExhausted):
    """The broker is overloaded. Retry later."""

    reason = "OVERLOADED"


class StorageFull(ResourceExhausted):
    """The broker's disk is full."""

    reason = "STORAGE_FULL"


class Draining(Unavailable):
    """The broker process is shutting down. Retry to reach its replacement."""

    reason = "DRAINING"


class Unreachable(Unavailable):
    """The SDK could not connect to the broker.

    Attributes:
        address: The broker's `host:port`.
        cause: The underlying error, such as "Connection refused".
    """

    def __init__(self, address: str, cause: str) -> None:
        super().__init__(
            f"cannot connect to a broker at {address} ({cause}). Check that it is running and that ANVILMQ_URL is correct."
        )
        self.address = address
        self.cause = cause


class FeatureNotBuilt(Unimplemented):
    """This version of the broker does not implement the feature."""

    reason = "FEATURE_NOT_BUILT"


class JobEnded(AnvilError):
    """The job finished without a result. This is the base class of `JobFailed` and `JobCancelled`.

    Attributes:
        job_id: The job ID.
        finish_reason: Why the job finished, such as "attempts_exhausted".
        attempts: The number of attempts made.
    """

    def __init__(self, message: str, *, job_id: str, finish_reason: str, attempts: int) -> None:
        super().__init__(message)
        self.job_id = job_id
        self.finish_reason = finish_reason
        self.attempts = attempts


class JobFailed(JobEnded):
    """The job failed and will not be retried.

    Attributes:
        error_type: The exception type of the last failed attempt, or an empty string if there was
            none.
        error_message: That exception's message.
        error_stack: That exception's traceback.
    """

    def __init__(
        self,
        message: str,
        *,
        job_id: str,
        finish_reason: str,
        attempts: int,
        error_type: str = "",
        error_message: str = "",
        error_stack: str = "",
    ) -> None:
        super().__init__(message, job_id=job_id, finish_reason=finish_reason, attempts=attempts)
        self.error_type = error_type
        self.error_message = error_message
        self.error_stack = error_stack


class JobCancelled(JobEnded):
    """The job was cancelled, or expired before it started."""


class StepFailed(AnvilError):
    """A step failed with an exception whose class cannot be rebuilt from its saved form.

    Attributes:
        step: The name of the step.
        error_type: The name of the exception's class.
        error_message: The exception's message.
    """

    def __init__(self, step: str, error_type: str, error_message: str) -> None:
        super().__init__(f"step {step!r} failed: {error_type}: {error_message}")
        self.step = step
        self.error_type = error_type
        self.error_message = error_message


class WaitTimeout(AnvilError, TimeoutError):
    """The job did not finish before the timeout."""


class PayloadInvalid(AnvilError):
    """A payload or result could not be encoded or decoded.

    Attributes:
        path: The location of the problem, such as `$.width`.
    """

    def __init__(self, path: str, message: str) -> None:
        super().__init__(message)
        self.path = path

    def __str__(self) -> str:
        return f"{self.path}: {self.message}"


class BulkStopped(AnvilError):
    """A bulk add stopped because an entire batch failed.

    Jobs from index `len(done)` onward were not added, with one exception. If `error` is
    `Unavailable` with the outcome "unknown", the failed batch of up to 1,000 jobs may have been
    added.

    Attributes:
        error: The error that stopped the bulk add.
        done: A `BulkResult` for the earlier batches.
    """

    def __init__(self, error: CallError, done: Any) -> None:
        super().__init__(f"bulk add stopped after {len(done)} jobs: {error}")
        self.error = error
        self.done = done


class BulkRejected(AnvilError):
    """The broker rejected some jobs of a bulk add, and added all the others.

    Attributes:
        result: A `BulkResult` for the whole input. Its `errors` has the cause of each rejection.
        is_permanent: Whether the broker would reject each of those jobs again. A handler that
            raises such an error is not retried, because it would only add the other jobs again.
    """

    is_permanent: bool = False

    def __init__(self, result: Any) -> None:
        rejected = result.errors
        index = min(rejected)
        super().__init__(
            f"{len(rejected)} of {len(result)} jobs were rejected, and any others were added. "
            f"The first is at index {index}: {rejected[index]}"
        )
        self.result = result
        permanent = (InvalidArgument, AlreadyExists, PermissionDenied, OutOfRange, Unimplemented)
        self.is_permanent = all(isinstance(error, permanent) for error in rejected.values())


class SettingInvalid(AnvilError, ValueError):
    """A connection setting is invalid.

    Attributes:
        variable: The name of the setting's environment variable.
    """

    def __init__(self, variable: str, message: str) -> None:
        super().__init__(f"{variable}: {message}")
        self.variable = variable


class HandlerCrashed(AnvilError):
    """The child process of an isolated handler died or failed to start."""


class Closed(AnvilError):
    """The app was closed before the call finished. It reconnects on next use."""


class UsedAfterFork(AnvilError):
    """A fork inherited an event stream, worker or test environment. Create a new one there."""


_BY_CODE: Final = {cls.code: cls for cls in CallError.__subclasses__()}
_BY_REASON: Final = {
    cls.reason: cls for base in _BY_CODE.values() for cls in base.__subclasses__() if cls.reason
}
_MESSAGE_OVERRIDES: Final = {
    "TOKEN_MISSING": "the broker requires a token. Set ANVILMQ_TOKEN or ANVILMQ_TOKEN_FILE"
}
"""Replacements for broker messages that are written for users of the raw gRPC API."""


def from_code(
    code: int,
    message: str,
    *,
    reason: str = "",
    metadata: Mapping[str, str] | None = None,
    fields: Mapping[str, str] | None = None,
    retry_after: timedelta | None = None,
) -> CallError:
    """Create the most specific exception for a gRPC status code and reason."""
    by_code = _BY_CODE.get(code, Unknown)
    by_reason = _BY_REASON.get(reason, by_code)
    # If the reason and code disagree, use the code, because it determines whether a retry is safe.
    kind = by_reason if issubclass(by_reason, by_code) else by_code
    text = _MESSAGE_OVERRIDES.get(reason, message)
    return kind(text, reason=reason, metadata=metadata, fields=fields, retry_after=retry_after)


def from_status(status: Status) -> CallError:
    """Convert a `google.rpc.Status` and its details to an exception."""
    from google.rpc import error_details_pb2

    info = error_details_pb2.ErrorInfo()
    bad_request = error_details_pb2.BadRequest()
    retry = error_details_pb2.RetryInfo()
    present = {
        type(known)
        for known in (info, bad_request, retry)
        for detail in status.details
        if detail.Unpack(known)
    }
    return from_code(
        status.code,
        status.message,
        reason=info.reason,
        metadata=dict(info.metadata),
        fields={
            violation.field: violation.description for violation in bad_request.field_violations
        },
        retry_after=retry.retry_delay.ToTimedelta() if type(retry) in present else None,
    )


def from_item_error(item: types_pb2.ItemError) -> CallError:
    """Convert the error of one batch item to an exception.

    Its field paths are relative to that item.
    """
    return from_code(
        item.code,
        item.message,
        reason=item.reason,
        metadata=dict(item.metadata),
        fields={item.field: item.message} if item.field else None,
        retry_after=timedelta(milliseconds=item.retry_after_ms) if item.retry_after_ms else None,
    )


def _remade(kind: type[AnvilError], *args: object) -> AnvilError:
    return kind.__new__(kind, *args)
