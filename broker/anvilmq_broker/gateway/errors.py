"""The refusals of the gateway, worded once: reason, field path, a message that says what to do (api section 5)."""

from __future__ import annotations

from collections.abc import Iterable

from msgspec.structs import replace

from anvilmq_broker.domain.errors import Rejection


class Rejected(Exception):
    """A request, or one item of it, that is refused. Carries the refusal as the value that the engine uses too."""

    def __init__(self, refused: Rejection) -> None:
        super().__init__(refused.message)
        self.refused = refused


def drop_tracebacks(error: BaseException | None) -> None:
    """Detach an exception and its causes from their stack frames, which reference the request.

    Exceptions often end up in reference cycles. The cycle collector is triggered by object counts rather than bytes, so
    it would let gigabytes of rejected requests accumulate.
    """
    while error is not None:
        cause = error.__context__
        error.__traceback__ = error.__context__ = None
        error = cause


def under(refused: Rejection, prefix: str) -> Rejection:
    """The refusal with its field path put below `prefix`, such as "job."."""
    return replace(refused, field=prefix + refused.field) if refused.field else refused


def at(refused: Rejection, index: int) -> Rejection:
    """The refusal as that of item `index` of a batch."""
    return replace(refused, index=index)


def invalid(field: str, message: str) -> Rejected:
    """INVALID_FIELD. message: what is wrong and what would be right, without the path."""
    return Rejected(Rejection("INVALID_FIELD", f"{field}: {message}", field))


def required(field: str) -> Rejected:
    """INVALID_FIELD of a field that is empty and must not be."""
    return invalid(field, "is required")


def payload_too_large(field: str, size: int, limit: int, remedy: str = "reduce its size") -> Rejected:
    """PAYLOAD_TOO_LARGE; size and limit in bytes."""
    message = f"{field}: {size} bytes exceeds the limit of {limit} bytes; {remedy}"
    return Rejected(Rejection("PAYLOAD_TOO_LARGE", message, field, {"size": str(size), "limit": str(limit)}))


def batch_too_large(
    field: str, size: int, limit: int, unit: str = "items", remedy: str = "send several smaller batches"
) -> Rejected:
    """BATCH_TOO_LARGE; unit: items or bytes."""
    message = f"{field}: {size} {unit} exceeds the limit of {limit} {unit}; {remedy}"
    metadata = {"size": str(size), "limit": str(limit), "unit": unit}
    return Rejected(Rejection("BATCH_TOO_LARGE", message, field, metadata))


def too_many_entries(field: str, size: int, limit: int) -> Rejected:
    """Build the error for a list or map that cannot be split across requests, such as the labels of a job."""
    return batch_too_large(field, size, limit, remedy=f"remove at least {size - limit}")


def not_built(field: str) -> Rejected:
    """FEATURE_NOT_BUILT of a set field, or of a whole call when `field` names one."""
    return Rejected(Rejection("FEATURE_NOT_BUILT", f"{field}: is not supported by this broker; omit the field", field))


def call_not_built(method: str) -> Rejected:
    """FEATURE_NOT_BUILT of a whole call."""
    return Rejected(Rejection("FEATURE_NOT_BUILT", f"{method} is not implemented by this broker"))


def malformed(method: str) -> Rejected:
    """MALFORMED_MESSAGE: the bytes are not a message of the call."""
    return Rejected(
        Rejection(
            "MALFORMED_MESSAGE", f"cannot decode the {method} request; check that the client uses the anvilmq.v1 protos"
        )
    )


def session_protocol(message: str) -> Rejected:
    """SESSION_PROTOCOL: a part of a worker's session came at the wrong time."""
    return Rejected(Rejection("SESSION_PROTOCOL", message))


def job_not_found(job_id: str) -> Rejected:
    """JOB_NOT_FOUND, of an id that no job can have."""
    return Rejected(
        Rejection(
            "JOB_NOT_FOUND",
            f"job {job_id!r} not found; use the ID exactly as the broker returned it",
            metadata={"job_id": job_id},
        )
    )


def lease_lost(job_id: str) -> Rejected:
    """LEASE_LOST, of a job id or token that the broker cannot have given."""
    return Rejected(
        Rejection(
            "LEASE_LOST",
            f"the lease on job {job_id!r} was not issued by this broker; stop the attempt without settling it",
            metadata={"job_id": job_id, "state": "", "worker_id": ""},
        )
    )


def schedule_invalid(field: str, message: str) -> Rejected:
    """SCHEDULE_INVALID; as `invalid`."""
    return Rejected(Rejection("SCHEDULE_INVALID", f"{field}: {message}", field))


def parameter_invalid(field: str, message: str) -> Rejected:
    """PARAMETER_INVALID of the parameters as a whole; as `invalid`."""
    return Rejected(Rejection("PARAMETER_INVALID", f"{field}: {message}", field))


def scope_missing(who: str, scopes: Iterable[str], queue: str) -> Rejected:
    """SCOPE_MISSING. scopes: any of these would do; queue "" = any queue."""
    names = " or ".join(scopes)
    where = f" for queue {queue!r}" if queue else ""
    message = f"token {who!r} lacks the {names} scope{where}; add it to the token's entry in the tokens file"
    return Rejected(Rejection("SCOPE_MISSING", message, metadata={"scope": names, "queue": queue}))


def token_missing() -> Rejected:
    """TOKEN_MISSING: no bearer token came with the call."""
    return Rejected(
        Rejection("TOKEN_MISSING", "the request has no token; send the metadata 'authorization: Bearer <token>'")
    )


def token_invalid() -> Rejected:
    """TOKEN_INVALID: the broker does not know the token."""
    return Rejected(Rejection("TOKEN_INVALID", "the token is not valid; check it against the broker's tokens file"))


def page_token_invalid() -> Rejected:
    """PAGE_TOKEN_INVALID: not a token of this broker, or of another filter."""
    message = "page_token: is not valid for this request; restart the listing without a page token"
    return Rejected(Rejection("PAGE_TOKEN_INVALID", message, "page_token"))


def not_ready() -> Rejected:
    """NOT_READY: there is no engine now. The outcome of a write that was under way is unknown."""
    return Rejected(Rejection("NOT_READY", "the broker is not ready; retry shortly", retry_after_ms=200))


def draining() -> Rejected:
    """DRAINING: the broker is shutting down."""
    return Rejected(Rejection("DRAINING", "the broker is shutting down; reconnect and retry", retry_after_ms=1_000))
