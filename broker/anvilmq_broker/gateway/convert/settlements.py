"""Parsing of leases and settlements."""

from typing import Any, Final

from anvilmq_broker.domain import ids
from anvilmq_broker.domain.messages.attempts import ErrorInfo, Settlement
from anvilmq_broker.domain.messages.common import LeaseRef
from anvilmq_broker.domain.state import SettleOutcome
from anvilmq_broker.gateway import limits, validate
from anvilmq_broker.gateway.convert.checkpoints import parse_discarded, parse_waits
from anvilmq_broker.gateway.convert.common import JSON
from anvilmq_broker.gateway.errors import invalid, lease_lost, payload_too_large, required
from anvilmq_proto.v1 import types_pb2, worker_service_pb2

_COMPLETE: Final = SettleOutcome.COMPLETE


def parse_lease(item: Any) -> LeaseRef:
    """Parse a message's `job_id` and `lease_token`. A malformed lease is rejected as LEASE_LOST."""
    job_id, token = item.job_id, item.lease_token
    if not job_id:
        raise required("job_id")
    if not token:
        raise required("lease_token")
    decoded = ids.decode(job_id)
    if decoded is None or len(token) > limits.MAX_LEASE_TOKEN_BYTES or not token.isascii():
        raise lease_lost(job_id[: ids.LENGTH])
    return LeaseRef(decoded[1], decoded[0], token)


class SettlementParser:
    """Parses the settlements of one request."""

    __slots__ = ("_created_ms", "_first", "_max_bytes", "_stem")

    def __init__(self, bounds: limits.Limits) -> None:
        self._max_bytes = bounds.max_result_bytes
        # Consecutive job IDs usually share a prefix, so the last decoded prefix is cached.
        self._stem = ""
        self._created_ms = self._first = 0

    def parse(self, item: worker_service_pb2.Settlement) -> Settlement:
        """Parse one settlement. Fields that do not apply to its outcome are ignored."""
        job_id, token = item.job_id, item.lease_token
        outcome: int = item.outcome
        stem, offset = job_id[: ids.STEM], ids.PLACES.get(job_id[ids.STEM :])
        if stem != self._stem and (decoded := ids.decode_stem(stem)) is not None:
            self._stem, (self._created_ms, self._first) = stem, decoded
        if (
            offset is None or stem != self._stem or not token or len(token) > limits.MAX_LEASE_TOKEN_BYTES
            or not token.isascii()
        ):  # fmt: skip
            # Let parse_lease raise the appropriate error.
            parse_lease(item)
            raise AssertionError("parse_lease accepted an invalid lease")
        number = self._first | offset
        if outcome != _COMPLETE:
            return _parse_other_outcome(item, outcome, LeaseRef(number, self._created_ms, token))
        result, content_type = item.result, item.result_content_type
        if content_type or len(result) > self._max_bytes:
            content_type = _check_result(result, content_type, self._max_bytes)
        return Settlement(number, self._created_ms, token, _COMPLETE, result, content_type)


def _parse_other_outcome(
    item: worker_service_pb2.Settlement, outcome: int, ref: LeaseRef
) -> Settlement:
    """Validate and convert a worker's settlement whose outcome is anything but COMPLETE."""
    if outcome == worker_service_pb2.SETTLE_OUTCOME_FAIL:
        retry_after = None
        if item.HasField("retry_after_ms"):
            retry_after = validate.duration(
                item.retry_after_ms, "retry_after_ms", limits.MAX_BACKOFF_MS
            )
        error = parse_error(item.error) if item.HasField("error") else None
        return Settlement(
            ref.number, ref.created_ms, ref.token, SettleOutcome.FAIL,
            error=error, non_retryable=item.non_retryable, retry_after_ms=retry_after,
            discarded_failures=parse_discarded(item.discarded_failures), tries_exhausted=item.tries_exhausted,
            discards_path=item.discards_path,
        )  # fmt: skip
    if outcome == worker_service_pb2.SETTLE_OUTCOME_RELEASE:
        delay = validate.duration(item.delay_ms, "delay_ms")
        reason = validate.text(item.reason, "reason", limits.MAX_REASON_BYTES)
        return Settlement(
            ref.number,
            ref.created_ms,
            ref.token,
            SettleOutcome.RELEASE,
            delay_ms=delay,
            reason=reason,
            uncounted=item.uncounted,
            hold=item.hold,
            timed_out=item.timed_out,
            discards_path=item.discards_path,
            # A worker that does not set this field reports a missing handler only in its reason.
            no_handler=item.no_handler if item.HasField("no_handler") else "no handler" in reason,
            discarded_failures=parse_discarded(item.discarded_failures),
        )
    if outcome == worker_service_pb2.SETTLE_OUTCOME_AWAIT_CHILDREN:
        return Settlement(ref.number, ref.created_ms, ref.token, SettleOutcome.AWAIT_CHILDREN)
    if outcome == worker_service_pb2.SETTLE_OUTCOME_SUSPEND:
        return Settlement(
            ref.number, ref.created_ms, ref.token, SettleOutcome.SUSPEND, waits=parse_waits(item.waits),
            cancel_calls=item.cancel_calls, delay_ms=validate.duration(item.delay_ms, "delay_ms") if item.cancel_calls else 0,
        )  # fmt: skip
    raise invalid("outcome", "must be COMPLETE, FAIL, RELEASE, AWAIT_CHILDREN or SUSPEND")


def _check_result(result: bytes, content_type: str, max_bytes: int) -> str:
    """Validate a result and return its content type, which is stored as "" for JSON."""
    if len(result) > max_bytes:
        raise payload_too_large(
            "result",
            len(result),
            max_bytes,
            "store it elsewhere and settle again with a reference (the lease is still valid)",
        )
    if content_type:
        validate.plain_text(content_type, "result_content_type", limits.MAX_CONTENT_TYPE_BYTES)
    return "" if content_type == JSON else content_type


def parse_error(message: types_pb2.JobError, field: str = "error") -> ErrorInfo:
    """Validate an error, and truncate its parts to their limits."""
    if message.details_json:
        validate.json_text(
            message.details_json, f"{field}.details_json", limits.MAX_ERROR_DETAILS_BYTES
        )
    return ErrorInfo(
        validate.truncate(
            validate.without_nul(message.type, f"{field}.type"), limits.MAX_ERROR_TYPE_BYTES
        ),
        validate.truncate(
            validate.without_nul(message.message, f"{field}.message"),
            limits.MAX_ERROR_MESSAGE_BYTES,
        ),
        validate.truncate_start(
            validate.without_nul(message.stack, f"{field}.stack"), limits.MAX_ERROR_STACK_BYTES
        ),
        message.details_json,
    )
