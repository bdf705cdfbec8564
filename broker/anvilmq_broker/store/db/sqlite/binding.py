"""Runs named statements on the one connection."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

import msgspec

from anvilmq_broker.domain.errors import Constraint
from anvilmq_broker.store.db.protocol import Row, Scalar, check_text

_EXACT: Final = 1 << 53
_BINDABLE: Final = frozenset({int, str, bytes, type(None)})
_encode = msgspec.json.Encoder().encode


def exact(value: Scalar) -> Scalar:
    """What the driver would round goes as a text, which the statement's CAST makes a number again."""
    return str(value) if type(value) is int and value >= _EXACT else value


def to_json(rows: object) -> str:
    """The rows as one JSON text. Raises Constraint for a text that would not come back as it went in."""
    try:
        text = _encode(rows).decode()
    except UnicodeEncodeError as error:
        raise Constraint("text", "half of a surrogate pair in a text") from error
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


def split_blobs(rows: Sequence[Row], places: tuple[int, ...]) -> tuple[list[list[Scalar]], bytes]:
    """The rows with (start, length) in place of each blob, from 1, NULLs for None; and the blobs in a piece."""
    pieces: list[bytes] = []
    start = 1
    plain: list[list[Scalar]] = []
    for row in rows:
        fields: list[Scalar] = []
        for place, value in enumerate(row):
            if place not in places:
                fields.append(value)
            elif value is None:
                fields += (None, None)
            else:
                fields += (start, len(value))
                start += len(value)
                pieces.append(value)
        plain.append(fields)
    # Never empty: a substr of an empty blob is NULL, one of no bytes of any other blob is an empty blob.
    return plain, b"".join(pieces) or b"\0"


def check_arguments(args: Sequence[Scalar]) -> None:
    if not _BINDABLE.issuperset(map(type, args)):
        wrong = next(arg for arg in args if type(arg) not in _BINDABLE)
        raise TypeError(f"cannot bind {type(wrong).__name__}: convert it at the edge")
    for arg in args:
        if type(arg) is int and not -_EXACT < arg < _EXACT:
            raise OverflowError("cannot bind an integer of 2^53 or more: the driver would round it")
        if type(arg) is str:
            check_text(arg)
