"""Encodes parameters for libpq. This takes much less CPU than psycopg's general-purpose adapters.

Integers use the text format. Strings and blobs use the binary format, which needs no escaping.
"""

import struct
from collections.abc import Sequence
from itertools import chain
from typing import Any, Final, cast

import msgspec
from psycopg.pq import Format

from anvilmq_broker.store.db.protocol import Scalar, check_text

_BINARY_TYPE_OIDS: Final = {"text": 25, "blob": 17}
_pack_length = struct.Struct("!i").pack
_pack_array_header = struct.Struct("!5i").pack
_NULL: Final = _pack_length(-1)


def wire_format(kind: str) -> Format:
    """Return the format used for values and arrays of a declared type."""
    return Format.BINARY if kind in _BINARY_TYPE_OIDS else Format.TEXT


def scalar(value: Scalar) -> bytes | None:
    """Encode one value."""
    if isinstance(value, str):
        check_text(value)
        return value.encode()
    return b"%d" % value if isinstance(value, int) else value


def array(kind: str, values: Sequence[Scalar]) -> bytes:
    """Encode a one-dimensional array."""
    if kind not in _BINARY_TYPE_OIDS:
        return b"{%b}" % msgspec.json.encode(values)[1:-1]
    has_nulls = None in values
    # The header holds the dimension count, a has-nulls flag, the element type, the length and the
    # lower bound.
    parts = [_pack_array_header(1, has_nulls, _BINARY_TYPE_OIDS[kind], len(values), 1)]
    if has_nulls:
        for encoded in map(scalar, values):
            parts += (_NULL,) if encoded is None else (_pack_length(len(encoded)), encoded)
        return b"".join(parts)
    # Without NULLs, no Python code has to run per element.
    elements = cast("Sequence[Any]", values)
    if kind == "text":
        check_text("".join(elements))
        elements = [*map(str.encode, elements)]
    parts += chain.from_iterable(zip(map(_pack_length, map(len, elements)), elements, strict=True))
    return b"".join(parts)
