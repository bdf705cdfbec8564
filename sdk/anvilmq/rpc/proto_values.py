"""Converts protobuf enums, timestamps and errors to Python values."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any

import msgspec

from anvilmq_common.jobs import UNAVAILABLE

if TYPE_CHECKING:
    from google.protobuf.message import Message

    from anvilmq_proto.v1 import flow_service_pb2, types_pb2


def enum_name(enum: Any, number: int) -> str:
    """Return an enum value's short name, such as "waiting". Unknown values become "unspecified"."""
    names = enum.DESCRIPTOR.values_by_number
    name: str = names.get(number, names[0]).name
    return name.removeprefix(_prefix(enum)).lower()


def enum_label(enum: Any, number: int) -> str:
    """Format an enum value for display: blank if it is unspecified, or its number if unknown."""
    if number == 0:
        return ""
    return enum_name(enum, number) if number in enum.DESCRIPTOR.values_by_number else str(number)


def enum_values(enum: Any) -> dict[str, int]:
    """Map an enum's short names to their numbers, excluding the unspecified value."""
    prefix = _prefix(enum)
    return {
        value.name.removeprefix(prefix).lower(): value.number
        for value in enum.DESCRIPTOR.values
        if value.number
    }


def to_datetime(at_ms: int) -> datetime | None:
    """Convert Unix milliseconds to a UTC datetime, or to None if the value is 0."""
    return datetime.fromtimestamp(at_ms / 1_000, UTC) if at_ms else None


def error_text(error: types_pb2.JobError) -> str:
    """Format an error as "type: message", omitting empty parts."""
    return ": ".join(part for part in (error.type, error.message) if part)


def owner_text(message: Any) -> str:
    """Name the resource that manages a queue, a scheduler or a template, or "" if none does."""
    owner = message.owner
    if not message.HasField("owner"):
        return ""
    resource = f"{owner.kind} {owner.namespace}/{owner.name}"
    return f"{resource} (restored, waiting for it)" if owner.waiting else resource


def walk[Node: ("flow_service_pb2.FlowTree", "types_pb2.FlowNode")](
    node: Node,
) -> Iterator[Node]:
    """Yield a flow's node and its descendants, parents first."""
    yield node
    for child in node.children:
        yield from walk(child)


def unavailable_result(job: types_pb2.Job) -> str:
    """Return a sentence that explains why a job's result is not available, or "" if it is."""
    is_unavailable = job.result_content_type == UNAVAILABLE
    return (
        f"the result is not available, because {job.result.decode(errors='replace')}"
        if is_unavailable
        else ""
    )


def decode_payloads(message: Message, fields: dict[str, Any]) -> None:
    """Decode the base64 JSON payloads and results in `fields`, in place and at any depth.

    `fields` is the JSON form of `message`.
    """
    for field, value in message.ListFields():
        if isinstance(value, bytes) and field.name in {"data", "result"}:
            _decode_payload(fields, field.name, value)
            continue
        holds_messages = field.message_type and not field.message_type.GetOptions().map_entry
        if not holds_messages:
            continue
        nested = fields[field.json_name]
        if isinstance(nested, list):
            for child, child_fields in zip(value, nested, strict=True):
                decode_payloads(child, child_fields)
        else:
            decode_payloads(value, nested)


def _decode_payload(fields: dict[str, Any], name: str, payload: bytes) -> None:
    """Replace the base64 `data` or `result` in `fields` with its decoded value, if it is JSON.

    The value moves to the key `decodedData` or `decodedResult`, so that a JSON string is never
    mistaken for base64.
    """
    content_type_key = "contentType" if name == "data" else "resultContentType"
    if fields.get(content_type_key) not in {None, "application/json"}:
        return
    with contextlib.suppress(msgspec.DecodeError, ValueError, RecursionError):
        fields[f"decoded{name.title()}"] = msgspec.json.decode(payload)
        del fields[name]


def _prefix(enum: Any) -> str:
    name: str = enum.DESCRIPTOR.values_by_number[0].name
    return name.removesuffix("UNSPECIFIED")
