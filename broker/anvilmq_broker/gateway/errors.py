"""The errors that the gateway raises. Each has a stable reason, and a field path and remedy where
they apply.
"""

from collections.abc import Iterable

from msgspec.structs import replace

from anvilmq_broker.domain.errors import OVERLOADED, Rejection


class Rejected(Exception):
    """A request or batch item was rejected. Wraps the same Rejection type as the engine returns."""

    def __init__(self, rejection: Rejection) -> None:
        super().__init__(rejection.message)
        self.rejection = rejection


class QueuesChanged(Rejected):
    """The queue patterns of a waiting call's token changed, so the call must be checked again."""


def drop_tracebacks(error: BaseException | None) -> None:
    """Detach an exception and its causes from their stack frames, which reference the request.

    Exceptions often end up in reference cycles. The cycle collector is triggered by object counts
    rather than bytes, so it would let gigabytes of rejected requests accumulate.
    """
    while error is not None:
        cause = error.__context__
        error.__traceback__ = error.__context__ = None
        error = cause


def with_prefix(rejection: Rejection, prefix: str) -> Rejection:
    """Prefix the field path of a rejection, for example with "job."."""
    return replace(rejection, field=prefix + rejection.field) if rejection.field else rejection


def with_index(rejection: Rejection, index: int) -> Rejection:
    """Attribute a rejection to the batch item at `index`."""
    return replace(rejection, index=index)


def invalid(field: str, message: str) -> Rejected:
    """Build the error for an invalid field. The field path is prepended to the message."""
    return Rejected(Rejection("INVALID_FIELD", f"{field}: {message}", field))


def required(field: str) -> Rejected:
    """Build the error for a missing or empty field."""
    return invalid(field, "is required")


def payload_too_large(
    field: str, size: int, limit: int, remedy: str = "reduce its size"
) -> Rejected:
    """Build the error for a value that exceeds its limit in bytes."""
    message = f"{field}: {size} bytes exceeds the limit of {limit} bytes; {remedy}"
    return Rejected(
        Rejection("PAYLOAD_TOO_LARGE", message, field, {"size": str(size), "limit": str(limit)})
    )


def batch_too_large(
    field: str,
    size: int,
    limit: int,
    unit: str = "items",
    remedy: str = "send several smaller batches",
) -> Rejected:
    """Build the error for an oversized batch. `unit` is "items" or "bytes"."""
    message = f"{field}: {size} {unit} exceeds the limit of {limit} {unit}; {remedy}"
    metadata = {"size": str(size), "limit": str(limit), "unit": unit}
    return Rejected(Rejection("BATCH_TOO_LARGE", message, field, metadata))


def too_many_entries(field: str, size: int, limit: int) -> Rejected:
    """Build the error for a list or map with too many entries, such as the labels of a job."""
    return batch_too_large(field, size, limit, remedy=f"remove at least {size - limit}")


def malformed(method: str) -> Rejected:
    """Build the error for a request that is not valid protobuf."""
    return Rejected(
        Rejection(
            "MALFORMED_MESSAGE",
            f"cannot decode the {method} request; check that the client uses the anvilmq.v1 protos",
        )
    )


def session_protocol(message: str) -> Rejected:
    """Build the error for a worker frame that was sent out of order."""
    return Rejected(Rejection("SESSION_PROTOCOL", message))


def job_not_found(job_id: str) -> Rejected:
    """Build the error for a malformed job ID."""
    return Rejected(
        Rejection(
            "JOB_NOT_FOUND",
            f"job {job_id!r} not found; use the ID exactly as the broker returned it, or find a custom ID with `anvilmq job list --search`",
            metadata={"job_id": job_id},
        )
    )


def lease_lost(job_id: str) -> Rejected:
    """Build the error for a lease with a malformed job ID or token."""
    return Rejected(
        Rejection(
            "LEASE_LOST",
            f"the lease on job {job_id!r} was not issued by this broker; stop the attempt without settling it",
            metadata={"job_id": job_id, "state": "", "worker_id": ""},
        )
    )


def schedule_invalid(field: str, message: str) -> Rejected:
    """Build the error for an invalid schedule field."""
    return Rejected(Rejection("SCHEDULE_INVALID", f"{field}: {message}", field))


def parameter_invalid(field: str, message: str) -> Rejected:
    """Build the error for invalid template parameters."""
    return Rejected(Rejection("PARAMETER_INVALID", f"{field}: {message}", field))


def scope_missing(token_name: str, scopes: Iterable[str], queue: str) -> Rejected:
    """Build the error for a token that has none of the scopes. `queue` is empty if no specific
    queue is involved.
    """
    names = " or ".join(scopes)
    where = f" for queue {queue!r}" if queue else ""
    message = f"token {token_name!r} lacks the {names} scope{where}; add it to the token's entry in the tokens file"
    return Rejected(Rejection("SCOPE_MISSING", message, metadata={"scope": names, "queue": queue}))


def token_missing() -> Rejected:
    """Build the error for a request without a bearer token."""
    return Rejected(
        Rejection(
            "TOKEN_MISSING",
            "the request has no token; send the metadata 'authorization: Bearer <token>'",
        )
    )


def token_invalid() -> Rejected:
    """Build the error for an unknown or revoked token."""
    return Rejected(
        Rejection(
            "TOKEN_INVALID", "the token is not valid; check it against the broker's tokens file"
        )
    )


def page_token_invalid() -> Rejected:
    """Build the error for a page token that was issued by another broker or for another request."""
    message = "page_token: is not valid for this request; restart the listing without a page token"
    return Rejected(Rejection("PAGE_TOKEN_INVALID", message, "page_token"))


def not_ready() -> Rejected:
    """Build the error for a disconnected engine. A write in flight has an unknown outcome."""
    return Rejected(
        Rejection("NOT_READY", "the broker is not ready; retry shortly", retry_after_ms=200)
    )


def overloaded() -> Rejected:
    """Build the error for a request that was not executed because too many others are in flight."""
    return Rejected(OVERLOADED)


def low_memory() -> Rejected:
    """Build the error for a call that was ended to save memory. Earlier messages on a stream may
    have been applied.
    """
    return Rejected(
        Rejection("NOT_READY", "the broker is low on memory; retry shortly", retry_after_ms=200)
    )


def draining() -> Rejected:
    """Build the error for a broker that is shutting down."""
    return Rejected(
        Rejection(
            "DRAINING", "the broker is shutting down; reconnect and retry", retry_after_ms=1_000
        )
    )
