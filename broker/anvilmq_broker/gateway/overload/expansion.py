"""Estimates the memory that a protobuf message needs before it is parsed.

An empty list entry takes two bytes on the wire and hundreds in memory, so a request within the size
limit could expand to gigabytes before its lists are validated. The protobuf library has no limit
for this.
"""

from contextlib import suppress
from functools import cache
from typing import Final, NamedTuple

from google.protobuf.descriptor import Descriptor
from google.protobuf.message import Message

from anvilmq_broker.gateway.errors import batch_too_large
from anvilmq_broker.gateway.limits import KIB, MIB

MAX_OVERHEAD_BYTES: Final = 64 * MIB
"""Maximum memory that parsing may add to a request. An AddFlowBulk request with 100,000 jobs needs
about 60% of it.
"""
_MESSAGE_BYTES: Final = 200
_ENTRY_BYTES: Final = 32
_SMALL_FRAME_BYTES: Final = 512 * KIB
_SMALL_LEAF_BYTES: Final = 2 * KIB
_VARINT: Final = 0
_LENGTH_DELIMITED: Final = 2
_FIXED_SIZES: Final = {1: 8, 5: 4}


class _Field(NamedTuple):
    """The memory overhead of one occurrence of a field. Its `message` is scanned if it exceeds
    `skip_bytes`.
    """

    overhead: int
    message: Descriptor | None = None
    skip_bytes: int = 0


_SCALAR: Final = _Field(_ENTRY_BYTES)


def check_frame(message_type: type[Message], data: bytes) -> None:
    """Raise Rejected if a stream's message has far more entries than a valid one. Small messages
    are not scanned.
    """
    if len(data) > _SMALL_FRAME_BYTES:
        check(estimate_overhead(message_type, data, MAX_OVERHEAD_BYTES), MAX_OVERHEAD_BYTES)


def check(overhead: int, limit: int) -> None:
    """Raise Rejected if an estimated overhead exceeds the limit."""
    if overhead > limit:
        raise batch_too_large(
            "request",
            overhead,
            limit,
            "bytes",
            "this is its parsed size, so send fewer list entries",
        )


def estimate_overhead(message_type: type[Message], data: bytes, limit: int) -> int:
    """Estimate how many bytes parsing adds to the message. The scan stops beyond `limit`."""
    overhead = position = 0
    stack = [(len(data), _fields(message_type.DESCRIPTOR))]
    # The parser stops at the same malformed byte, and reports it.
    with suppress(IndexError):
        while stack and overhead <= limit:
            end, fields = stack[-1]
            if position >= end:
                stack.pop()
                continue
            tag, position = _varint(data, position)
            field_overhead, message, skip_bytes = fields.get(tag >> 3, _SCALAR)
            overhead += field_overhead
            if tag & 7 == _LENGTH_DELIMITED:
                length, position = _varint(data, position)
                if message is not None and length > skip_bytes:
                    stack.append((position + length, _fields(message)))
                else:
                    position += length
            elif tag & 7 == _VARINT:
                _, position = _varint(data, position)
            else:
                position += _FIXED_SIZES.get(tag & 7, 0)
    return overhead


@cache
def _fields(descriptor: Descriptor) -> dict[int, _Field]:
    return {
        field.number: _Field(
            _MESSAGE_BYTES, message, 0 if _has_lists(message) else _SMALL_LEAF_BYTES
        )
        for field in descriptor.fields
        if (message := field.message_type) is not None and not message.GetOptions().map_entry
    }


def _has_lists(descriptor: Descriptor) -> bool:
    """Return whether the message contains a list of messages at any depth."""
    return any(
        field.is_repeated or _has_lists(message)
        for field in descriptor.fields
        if (message := field.message_type) is not None and not message.GetOptions().map_entry
    )


def _varint(data: bytes, position: int) -> tuple[int, int]:
    """Return the integer at `position` and the position after it."""
    if (first := data[position]) < 0x80:
        return first, position + 1
    value = 0
    for index, byte in enumerate(data[position : position + 10]):
        value |= (byte & 0x7F) << 7 * index
        if byte < 0x80:
            return value, position + index + 1
    raise IndexError(position)
