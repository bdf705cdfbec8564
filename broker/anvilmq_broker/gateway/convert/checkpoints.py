"""Conversion of checkpoints, waits and signals."""

from collections.abc import Iterable, Sequence
from typing import Any, Final

from msgspec.structs import replace

from anvilmq_broker.domain.jobs.checkpoints import INBOX, NO_DEADLINE_MS
from anvilmq_broker.domain.messages.checkpoints import (
    Checkpoint,
    Details,
    Kind,
    NewStep,
    NewWait,
    Status,
)
from anvilmq_broker.domain.messages.common import ErrorInfo, LeaseRef
from anvilmq_broker.gateway import limits, validate
from anvilmq_broker.gateway.convert.common import JSON, format_job_id, result_type
from anvilmq_broker.gateway.convert.policies import parse_backoff
from anvilmq_broker.gateway.errors import invalid, payload_too_large, too_many_entries
from anvilmq_proto.v1 import types_pb2, worker_service_pb2

_MAX_COUNT: Final = 1 << 30
_MAX_ERROR_MESSAGE_BYTES: Final = 1 << 10
_MAX_ERROR_STACK_BYTES: Final = 2 << 10
_WITH_VALUE: Final = (Kind.STEP, *INBOX)


def parse_value(message: Any, max_bytes: int) -> tuple[bytes, str]:
    """Parse the `value` and `content_type` fields. The content type of JSON is stored as ""."""
    value, content_type = message.value, message.content_type
    if len(value) > max_bytes:
        raise payload_too_large(
            "value", len(value), max_bytes, "store it elsewhere and pass a reference"
        )
    if content_type in ("", JSON):
        return value, ""
    return value, validate.plain_text(content_type, "content_type", limits.MAX_CONTENT_TYPE_BYTES)


def parse_step(message: worker_service_pb2.StepResult, lease: LeaseRef) -> NewStep:
    """Parse the result of a step, or another outcome that a handler saves."""
    value, content_type = parse_value(message, limits.MAX_RESULT_BYTES)
    if message.replaces_payload:
        # The value is the job's new payload, so it has no step name or other details.
        return NewStep(lease, "", value, replaces_payload=True)
    try:
        kind, status = Kind(message.kind or Kind.STEP), Status(message.status or Status.DONE)
    except ValueError:
        raise invalid(
            "kind", "kind and status must be values that this broker knows; upgrade the broker"
        ) from None
    is_failure = kind is Kind.STEP_FAILURE
    is_wrongly_pending = status is Status.PENDING and not is_failure
    lacks_tries = is_failure and not message.tries
    if is_wrongly_pending or lacks_tries:
        raise invalid("status", "only a STEP_FAILURE can be PENDING, and it needs `tries`")
    details = Details(
        duration_ms=validate.duration(message.duration_ms, "duration_ms"),
        turn=validate.number(message.turn, "turn", 0, _MAX_COUNT),
        after_turn=validate.number(message.after_turn, "after_turn", 0, _MAX_COUNT),
        sequence=validate.number(message.sequence, "sequence", 0, _MAX_COUNT),
        tries=validate.number(message.tries, "tries", 0, _MAX_COUNT),
        error=_parse_error(message.error) if message.HasField("error") else None,
        abandoned=message.abandoned and kind in (Kind.STEP, Kind.PATCH),
        required_after_turn=_parse_required(message),
        arguments_hash=_parse_arguments_hash(message),
    )
    backoff = parse_backoff(message.backoff) if message.HasField("backoff") else None
    signal = validate.name(message.signal, "signal") if message.signal else ""
    message_id = validate.name(message.message_id, "message_id") if message.message_id else ""
    name = validate.name(message.name)
    return NewStep(
        lease, name, value, content_type, kind, status, details, backoff, signal, message_id
    )


def _parse_required(message: worker_service_pb2.StepResult | worker_service_pb2.Wait) -> int | None:
    if not message.HasField("required_after_turn"):
        return None
    return validate.number(message.required_after_turn, "required_after_turn", 0, _MAX_COUNT)


def _parse_arguments_hash(
    message: worker_service_pb2.StepResult | worker_service_pb2.Wait,
) -> int | None:
    return message.arguments_hash if message.HasField("arguments_hash") else None


def _parse_error(error: types_pb2.JobError) -> ErrorInfo:
    """Truncate an error further than an attempt's, because it counts toward the job's limit."""
    kind, message, stack = (
        text.replace("\0", "\ufffd") for text in (error.type, error.message, error.stack)
    )
    return ErrorInfo(
        validate.truncate(kind, limits.MAX_ERROR_TYPE_BYTES),
        validate.truncate(message, _MAX_ERROR_MESSAGE_BYTES),
        validate.truncate_start(stack, _MAX_ERROR_STACK_BYTES),
    )


def parse_discarded(names: Sequence[str]) -> tuple[str, ...]:
    """Parse the names of the failures that a settlement discards."""
    if names:
        validate.batch(len(names), "discarded_failures", limits.MAX_WAITS, too_many_entries)
    return tuple(validate.name(name, "discarded_failures") for name in names)


def parse_waits(messages: Sequence[worker_service_pb2.Wait]) -> tuple[NewWait, ...]:
    """Parse the waits of a SUSPEND settlement."""
    validate.batch(len(messages), "waits", limits.MAX_WAITS, too_many_entries)
    return tuple(
        replace(
            _parse_wait(message, f"waits[{index}]"),
            required_after_turn=_parse_required(message),
            arguments_hash=_parse_arguments_hash(message),
        )
        for index, message in enumerate(messages)
    )


def _parse_wait(message: worker_service_pb2.Wait, path: str) -> NewWait:
    kind: int = message.kind
    name = validate.name(message.name, f"{path}.name")
    duration_ms = validate.duration(message.duration_ms, f"{path}.duration_ms")
    timeout_ms = duration_ms if message.HasField("duration_ms") else None
    if kind == Kind.SLEEP:
        until_at_ms = validate.number(
            message.until_at_ms, f"{path}.until_at_ms", 0, NO_DEADLINE_MS - 1
        )
        return NewWait(Kind.SLEEP, name, duration_ms, until_at_ms=until_at_ms)
    if kind == Kind.SIGNAL_WAIT:
        return NewWait(
            Kind.SIGNAL_WAIT,
            name,
            timeout_ms,
            validate.name(message.signal or name, f"{path}.signal"),
        )
    if kind in (Kind.MESSAGE_WAIT, Kind.ANY_WAIT):
        validate.batch(
            len(message.signals), f"{path}.signals", limits.MAX_WAIT_SIGNALS, too_many_entries
        )
        signals = tuple(validate.name(signal, f"{path}.signals") for signal in message.signals)
        return NewWait(Kind(kind), name, timeout_ms, signals=signals)
    if kind in (Kind.CALL, Kind.STEP_FAILURE):
        return NewWait(Kind(kind), name)
    raise invalid(
        f"{path}.kind", "must be SLEEP, SIGNAL_WAIT, MESSAGE_WAIT, ANY_WAIT, CALL or STEP_FAILURE"
    )


def append_checkpoints(target: Any, checkpoints: Iterable[Checkpoint]) -> None:
    """Append the checkpoints to a repeated Checkpoint field."""
    for checkpoint in checkpoints:
        details, is_step = checkpoint.details, checkpoint.kind is Kind.STEP
        message = target.add(
            kind=checkpoint.kind,
            name=checkpoint.name,
            status=checkpoint.status,
            value=checkpoint.value,
            content_type=checkpoint.content_type or JSON if checkpoint.kind in _WITH_VALUE else "",
            created_at_ms=checkpoint.at_ms,
            due_at_ms=checkpoint.due_at_ms,
            signal=checkpoint.signal,
            child_job_id=format_job_id(checkpoint.child),
            started_at_ms=checkpoint.at_ms - details.duration_ms if is_step else checkpoint.at_ms,
            ended_at_ms=checkpoint.at_ms if is_step else details.ended_at_ms,
            turn=details.turn,
            after_turn=details.after_turn,
            sequence=checkpoint.position + 1 if checkpoint.kind in INBOX else details.sequence,
            signals=details.signals,
            tries=details.tries,
            abandoned=details.abandoned,
            required_after_turn=details.required_after_turn,
            arguments_hash=details.arguments_hash,
        )
        if checkpoint.child and checkpoint.content_type:
            message.content_type = result_type(checkpoint.content_type)
        if details.error is not None:
            _put_error(message.error, details.error)
        for failed in details.failed_tries:
            added = message.failed_tries.add(
                started_at_ms=failed.started_at_ms, ended_at_ms=failed.ended_at_ms
            )
            _put_error(added.error, failed.error)


def _put_error(target: types_pb2.JobError, error: ErrorInfo) -> None:
    target.type, target.message, target.stack = error.type, error.message, error.stack
