"""Conversion of checkpoints, waits and signals."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any

from anvilmq_broker.domain.messages.checkpoints import Checkpoint, Kind, NewWait
from anvilmq_broker.gateway import limits, validate
from anvilmq_broker.gateway.convert.common import JSON, format_job_id
from anvilmq_broker.gateway.errors import invalid, payload_too_large, too_many_entries
from anvilmq_proto.v1 import worker_service_pb2


def parse_value(message: Any, max_bytes: int) -> tuple[bytes, str]:
    """Parse the `value` and `content_type` fields. The content type is stored as an empty string for JSON."""
    value, content_type = message.value, message.content_type
    if len(value) > max_bytes:
        raise payload_too_large("value", len(value), max_bytes, "store it elsewhere and pass a reference")
    if content_type in ("", JSON):
        return value, ""
    return value, validate.plain_text(content_type, "content_type", limits.MAX_CONTENT_TYPE_BYTES)


def parse_waits(messages: Sequence[worker_service_pb2.Wait]) -> tuple[NewWait, ...]:
    """Parse the waits of a SUSPEND settlement."""
    validate.batch(len(messages), "waits", limits.MAX_WAITS, too_many_entries)
    return tuple(_parse_wait(message, f"waits[{index}]") for index, message in enumerate(messages))


def _parse_wait(message: worker_service_pb2.Wait, path: str) -> NewWait:
    kind: int = message.kind
    name = validate.name(message.name, f"{path}.name")
    duration_ms = validate.duration(message.duration_ms, f"{path}.duration_ms")
    if kind == Kind.SLEEP:
        return NewWait(Kind.SLEEP, name, duration_ms)
    if kind == Kind.SIGNAL_WAIT:
        signal = validate.name(message.signal or name, f"{path}.signal")
        return NewWait(Kind.SIGNAL_WAIT, name, duration_ms if message.HasField("duration_ms") else None, signal)
    if kind == Kind.CALL:
        return NewWait(Kind.CALL, name)
    raise invalid(f"{path}.kind", "must be SLEEP, SIGNAL_WAIT or CALL")


def append_checkpoints(target: Any, checkpoints: Iterable[Checkpoint]) -> None:
    """Append the checkpoints to a repeated Checkpoint field."""
    for checkpoint in checkpoints:
        has_value = checkpoint.kind in (Kind.STEP, Kind.SIGNAL)
        target.add(
            kind=checkpoint.kind,
            name=checkpoint.name,
            status=checkpoint.status,
            value=checkpoint.value,
            content_type=checkpoint.content_type or JSON if has_value else "",
            created_at_ms=checkpoint.at_ms,
            due_at_ms=checkpoint.due_at_ms,
            signal=checkpoint.signal,
            child_job_id=format_job_id(checkpoint.child),
        )
