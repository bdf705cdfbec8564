"""Request digests, which detect an idempotency key that is reused for a different request (rule 2.1).

Digests are stored, so their encoding must not change between releases.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable
from functools import cache, lru_cache
from typing import Any, Final

import msgspec
from google.protobuf.descriptor import FieldDescriptor
from google.protobuf.message import Message

from anvilmq_broker.gateway.convert.common import JSON
from anvilmq_proto.v1 import types_pb2

TRACE_HEADERS: Final = frozenset({"traceparent", "tracestate", "baggage"})
_DATA: Final = types_pb2.JobSpec.DATA_FIELD_NUMBER
MAX_SHAPES: Final = 1_024
MAX_SHAPE_BYTES: Final = 1_024


def request_digest(spec: Message) -> bytes:
    """SHA-256 by which "same request" is decided [2.1]: of the JobSpec as sent [api 9.6]."""
    return content_digest(canonical_content(spec))


def content_digest(sent: Content) -> bytes:
    """The digest of a request with this content.

    Own encoding, not protobuf's, whose bytes another version of the library may order in another way.
    """
    return hashlib.sha256(msgspec.msgpack.encode(sent)).digest()


Content = list[Any]
"""Numbers and values of a message's set fields, by number; without what does not count for "same request" [api 9.6]."""


def canonical_content(message: Message) -> Content:
    """What "same request" compares of a message."""
    found: Content = []
    for field, value in message.ListFields():
        number, convert = _normalizer(field)
        if convert is not None and (value := convert(value)) is None:
            continue
        found += (number, value)
    return found


def job_content(spec: types_pb2.JobSpec, data: bytes) -> Content:
    """The same of a job that was read, whose data the spec may have lost. For looking at, not for changing."""
    spec.ClearField("data")
    shape = spec.SerializeToString()
    shared = _shape_content(shape) if len(shape) <= MAX_SHAPE_BYTES else canonical_content(spec)
    # Behind queue and name, without which there is no job.
    return [*shared[:4], _DATA, data, *shared[4:]] if data else shared


@lru_cache(maxsize=MAX_SHAPES)
def _shape_content(shape: bytes) -> Content:
    return canonical_content(types_pb2.JobSpec.FromString(shape))


@cache
def _normalizer(field: FieldDescriptor) -> tuple[int, Callable[[Any], Any] | None]:
    """A field's number, and how its value is read; None: as it is. To ask the descriptor costs more than the value."""
    is_message = field.type == FieldDescriptor.TYPE_MESSAGE
    if field.name in _NORMALIZERS:
        return field.number, _NORMALIZERS[field.name]
    if not field.is_repeated:
        # A set message without fields counts, so it must not look like no headers.
        return field.number, (lambda value: (canonical_content(value),)) if is_message else None
    if field.message_type is not None and field.message_type.GetOptions().map_entry:
        return field.number, lambda value: sorted(value.items())
    return field.number, (lambda value: [canonical_content(each) for each in value]) if is_message else list


_NORMALIZERS: Final[dict[str, Callable[[Any], Any]]] = {
    "idempotency_mode": lambda _: None,
    "content_type": lambda value: None if value == JSON else value,
    # Headers of a trace alone count as none.
    "headers": lambda value: sorted((key, text) for key, text in value.items() if key not in TRACE_HEADERS) or None,
}
