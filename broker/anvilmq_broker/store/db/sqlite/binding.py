"""Encodes and validates arguments so that SQLite stores them unchanged."""

from collections.abc import Iterable, Mapping, Sequence
from enum import IntEnum
from typing import Final

import msgspec

from anvilmq_broker.domain.errors import Constraint
from anvilmq_broker.store.db.protocol import Row, Scalar, check_text

LENGTH_BITS: Final = 26
_EXACT: Final = 1 << 53
_BINDABLE: Final = frozenset({int, str, bytes, type(None)})
_encode = msgspec.json.Encoder().encode


def exact(values: Iterable[Scalar]) -> list[Scalar]:
    """Convert the integers that libsql would round to strings. The statement casts them back."""
    return [str(value) if type(value) is int and value >= _EXACT else value for value in values]


def to_json(rows: object) -> str:
    """Encode rows as JSON. Raise Constraint if a string cannot be stored unchanged."""
    try:
        text = _encode(rows).decode()
    except UnicodeEncodeError as error:
        raise Constraint("text", "strings must not contain unpaired surrogates") from error
    if "\\u0000" in text:
        _check_texts(rows)
    return text


def _check_texts(rows: object) -> None:
    if isinstance(rows, str):
        check_text(rows)
    elif isinstance(rows, Mapping):
        _check_texts([*rows, *rows.values()])
    elif isinstance(rows, Sequence):
        for each in rows:
            _check_texts(each)


def split_blobs(
    rows: Sequence[Row], blob_indexes: tuple[int, ...]
) -> tuple[list[list[Scalar]], bytes]:
    """Replace each blob with its 1-based offset and length. Return the new rows and the
    concatenated blobs.
    """
    pieces: list[bytes] = []
    start = 1
    encoded_rows: list[list[Scalar]] = []
    for row in rows:
        fields: list[Scalar] = list(row)
        # Each blob becomes two fields, so start at the end to keep the other indexes valid.
        for index in reversed(blob_indexes):
            blob = row[index]
            if blob is None:
                fields.insert(index, None)
            else:
                fields[index : index + 1] = (start, len(blob))
                start += len(blob)
                pieces.append(blob)
        encoded_rows.append(fields)
    # substr() returns NULL for an empty blob, so always bind at least one byte.
    return encoded_rows, b"".join(pieces) or b"\0"


def join_blobs(blobs: Sequence[bytes | None]) -> tuple[list[int | None], bytes]:
    """Concatenate blobs. Return the result with each blob's 1-based offset, shifted by LENGTH_BITS,
    plus its length.
    """
    spans: list[int | None] = []
    start = 1
    for blob in blobs:
        if blob is None:
            spans.append(None)
        else:
            size = len(blob)
            spans.append(start << LENGTH_BITS | size)
            start += size
    # substr() returns NULL for an empty blob, so always bind at least one byte.
    return spans, b"".join(filter(None, blobs)) or b"\0"


def check_arguments(args: Sequence[Scalar]) -> int:
    """Raise an error if a value cannot be bound unchanged. Return the size of the values."""
    if not _BINDABLE.issuperset(map(type, args)):
        for arg in args:
            if type(arg) not in _BINDABLE and not isinstance(arg, IntEnum):
                raise TypeError(
                    f"cannot bind {type(arg).__name__}: expected int, str, bytes or None"
                )
    size = 0
    for arg in args:
        if type(arg) is int and not -_EXACT < arg < _EXACT:
            raise OverflowError("cannot bind an integer of 2^53 or more: the driver would round it")
        if type(arg) is str:
            check_text(arg)
            size += len(arg)
        elif type(arg) is bytes:
            size += len(arg)
    return size
