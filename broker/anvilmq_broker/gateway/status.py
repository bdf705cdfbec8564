"""Translates rejections into google.rpc.Status for calls, and into ItemError for batch items."""

from collections.abc import Mapping
from typing import Final

from google.rpc import error_details_pb2, status_pb2
from msgspec.structs import replace

from anvilmq_broker.domain.errors import (
    CODES,
    INVALID_ARGUMENT,
    RESOURCE_EXHAUSTED,
    UNAVAILABLE,
    UNIMPLEMENTED,
    Rejection,
)
from anvilmq_proto.v1 import types_pb2

DOMAIN: Final = "anvilmq.io"
INTERNAL: Final = 13
DEFAULT_RETRY_MS: Final = 1_000
# gRPC clients may replace a status whose trailers exceed 8 KiB with RESOURCE_EXHAUSTED. The message
# appears in the trailers three times, one of them percent-encoded.
MAX_MESSAGE_BYTES: Final = 1_024
MAX_DETAIL_BYTES: Final = 512
_WITH_FIELD: Final = frozenset({INVALID_ARGUMENT, UNIMPLEMENTED})
_RETRYABLE: Final = frozenset({RESOURCE_EXHAUSTED, UNAVAILABLE})

NAMES: Final[Mapping[int, str]] = {
    0: "ok",
    1: "cancelled",
    3: "invalid_argument",
    4: "deadline_exceeded",
    5: "not_found",
    6: "already_exists",
    7: "permission_denied",
    8: "resource_exhausted",
    9: "failed_precondition",
    10: "aborted",
    12: "unimplemented",
    13: "internal",
    14: "unavailable",
    16: "unauthenticated",
}
"""Names of the gRPC status codes, as used in metric labels."""


class Failure(Exception):
    """A failed call, with the google.rpc.Status to send to the client."""

    def __init__(self, status: status_pb2.Status) -> None:
        super().__init__(status.message)
        self.status = status

    @property
    def code(self) -> int:
        """The gRPC status code."""
        return int(self.status.code)


def to_status(rejection: Rejection, *, index: int | None = None) -> status_pb2.Status:
    """Build the status for a rejected call. `index` identifies the batch item at fault."""
    rejection = _bounded(rejection)
    code = CODES[rejection.reason]
    status = status_pb2.Status(code=code, message=rejection.message)
    metadata = dict(rejection.metadata)
    if rejection.field and code in _WITH_FIELD:
        metadata["field"] = rejection.field
    if index is not None:
        metadata["index"] = str(index)
    status.details.add().Pack(
        error_details_pb2.ErrorInfo(reason=rejection.reason, domain=DOMAIN, metadata=metadata)
    )
    if rejection.field and code == INVALID_ARGUMENT:
        violation = error_details_pb2.BadRequest.FieldViolation(
            field=rejection.field, description=rejection.message, reason=rejection.reason
        )
        status.details.add().Pack(error_details_pb2.BadRequest(field_violations=[violation]))
    if delay := retry_after_ms(rejection):
        info = error_details_pb2.RetryInfo()
        info.retry_delay.FromMilliseconds(delay)
        status.details.add().Pack(info)
    return status


def failure(rejection: Rejection, *, index: int | None = None) -> Failure:
    """Wrap the status for a rejected call in an exception."""
    return Failure(to_status(rejection, index=index))


def reason_of(failure: Failure) -> str:
    """Return the stable reason of a failure, or an empty string if it has none."""
    info = error_details_pb2.ErrorInfo()
    return info.reason if any(detail.Unpack(info) for detail in failure.status.details) else ""


def internal() -> Failure:
    """Build the failure for an unexpected exception. Its details are only logged, not sent."""
    return Failure(
        status_pb2.Status(code=INTERNAL, message="internal error; see the broker log for details")
    )


def item_error(rejection: Rejection, index: int) -> types_pb2.ItemError:
    """Build the error for one batch item. Its field path is relative to the item."""
    rejection = _bounded(rejection)
    return types_pb2.ItemError(
        index=index,
        code=CODES[rejection.reason],
        reason=rejection.reason,
        message=rejection.message,
        field=rejection.field,
        metadata=rejection.metadata,
        retry_after_ms=retry_after_ms(rejection),
    )


def retry_after_ms(rejection: Rejection) -> int:
    """Return how long the client should wait before retrying, or 0 if it should not retry."""
    if CODES[rejection.reason] not in _RETRYABLE:
        return 0
    return rejection.retry_after_ms or DEFAULT_RETRY_MS


def _bounded(rejection: Rejection) -> Rejection:
    return replace(
        rejection,
        message=_shorten(rejection.message, MAX_MESSAGE_BYTES),
        field=_shorten(rejection.field, MAX_DETAIL_BYTES),
        metadata={
            key: _shorten(value, MAX_DETAIL_BYTES) for key, value in rejection.metadata.items()
        },
    )


def _shorten(text: str, max_bytes: int) -> str:
    """Remove the middle of a long string, because a message starts with the field and ends with the
    remedy.
    """
    encoded = text.encode()
    if len(encoded) <= max_bytes:
        return text
    half = (max_bytes - 3) // 2
    return (encoded[:half] + b"..." + encoded[-half:]).decode(errors="ignore")
