"""Digests by which the broker recognizes a repeated call whose request differs (rule 2.1).

A request also contains the job definition's defaults, headers from middleware, and sets in an order
that varies between processes. A call digest covers only what the caller passed. Its first half is
for the payload, and its second half is for the options. Receipts store it, so changing its encoding
makes repeated calls fail across an upgrade.
"""

import hashlib
from collections import deque
from collections.abc import Mapping
from collections.abc import Set as AbstractSet
from typing import Any, Final

import msgspec
from google.protobuf import json_format

from anvilmq import _codec, options
from anvilmq_proto.v1 import types_pb2

_KEY_OPTIONS: Final = frozenset(
    {"idempotency_key", "idempotency_mode", "match_key_only", "call_digest"}
)
_TRACE_HEADERS: Final = ("traceparent", "tracestate", "baggage")
_encode_sorted: Final = msgspec.json.Encoder(order="sorted").encode


def half(data: bytes) -> bytes:
    """Return one half of a call digest."""
    return hashlib.sha256(data).digest()[:16]


def of_payload(value: object, codec: _codec.Codec | None) -> bytes:
    """Hash a payload, regardless of the order of its sets and keys."""
    if isinstance(value, bytes | bytearray | memoryview):
        data, content_type = bytes(value), _codec.BINARY
    else:
        try:
            data, content_type = _encode_sorted(value), _codec.JSON
        except (
            TypeError
        ):  # It contains a pydantic model, a key that is not a string, or a set that has no order.
            encoded, content_type = _codec.encode(value)
            data = _encode_sorted(sort_sets(msgspec.json.decode(encoded), value))
    if codec is not None:
        # A hash of the plaintext would let the broker confirm a guess at an encrypted payload.
        data, content_type = codec.encode(data, content_type)
    return half(content_type.encode() + b"\0" + data)


def of_options(overrides: Mapping[str, Any]) -> bytes:
    """Hash the options that a call passed. None counts too, because it turns a default off."""
    if not (own := {name: value for name, value in overrides.items() if name not in _KEY_OPTIONS}):
        return half(b"")
    spec = types_pb2.JobSpec()
    options.apply(spec, own)
    for name in _TRACE_HEADERS:
        spec.headers.pop(name, None)
    return half(
        _encode_sorted(sorted(own.keys() - {"headers"}))
        + spec.SerializeToString(deterministic=True)
    )


def of_changes(spec: bytes, defaults: bytes) -> bytes:
    """Hash the fields in which an encoded job differs from its definition, for a job whose call is
    no longer known.
    """
    fields, usual = _flatten(spec), _flatten(defaults)
    differing = {name for name in {*fields, *usual} if fields.get(name) != usual.get(name)}
    changed = differing - _KEY_OPTIONS
    return half(_encode_sorted({name: fields.get(name) for name in {*changed, "queue", "name"}}))


def _flatten(encoded: bytes) -> dict[str, Any]:
    spec = types_pb2.JobSpec.FromString(encoded)
    for name in _TRACE_HEADERS:
        spec.headers.pop(name, None)
    fields = json_format.MessageToDict(spec, preserving_proto_field_name=True)
    return {**fields.pop("policy", {}), **fields}


def sort_sets(parsed: Any, value: Any) -> Any:
    """Sort the arrays in parsed JSON that were sets in `value`. The JSON alone determines the
    contents.
    """
    if getattr(value, "__pydantic_root_model__", False):
        value = value.root
    if (
        isinstance(parsed, list)
        and isinstance(value, list | tuple | deque | AbstractSet)
        and len(value) == len(parsed)
    ):
        items = list(map(sort_sets, parsed, value, strict=True))
        return sorted(items, key=_encode_sorted) if isinstance(value, AbstractSet) else items
    if not isinstance(parsed, dict):
        return parsed
    if isinstance(value, Mapping):
        values = (
            dict(zip(parsed, value.values(), strict=False)) if len(value) == len(parsed) else value
        )
        return {
            key: sort_sets(item, value.get(key, values.get(key))) for key, item in parsed.items()
        }
    names = _attribute_names(type(value))
    return {
        key: sort_sets(item, getattr(value, names.get(key) or key, None))
        for key, item in parsed.items()
    }


def _attribute_names(kind: type) -> dict[str, str]:
    """Map the renamed JSON keys of a struct or a pydantic model to its attributes."""
    if issubclass(kind, msgspec.Struct):
        return dict(zip(kind.__struct_encode_fields__, kind.__struct_fields__, strict=True))
    return {
        field.serialization_alias: name for name, field in getattr(kind, "model_fields", {}).items()
    }
