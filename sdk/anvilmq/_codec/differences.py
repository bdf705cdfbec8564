"""Finds the places in which a decoded value differs from the value that was sent."""

from __future__ import annotations

import dataclasses
import enum
import math
from collections import deque
from collections.abc import Iterator, Mapping
from typing import Any, Final, NamedTuple

import msgspec

from anvilmq import _codec, errors

_MISSING: Final = object()
_SEQUENCES: Final = (list, tuple, set, frozenset, deque)


class Kind(enum.Enum):
    NOT_FINITE = enum.auto()
    KEY_COLLISION = enum.auto()
    CLASS = enum.auto()
    """An instance of one class became an instance of another."""
    REPRESENTATION = enum.auto()
    """An instance became a dict of its fields, or the reverse."""
    VALUE = enum.auto()


class Difference(NamedTuple):
    """One change. The message names types but no values, so that it can be logged."""

    kind: Kind
    path: str
    message: str
    sent_type: type


def is_equal(sent: object, received: object) -> bool:
    try:
        return bool(sent == received)
    except Exception:  # noqa: BLE001 - __eq__ is user code, and array types raise here
        return False


def find(sent: Any, received: Any, path: str = "$") -> Iterator[Difference]:
    """Yield the differences, outermost first. Instances are compared by their fields, so they need
    no `__eq__`.
    """
    if is_equal(sent, received) or isinstance(sent, msgspec.Raw) or sent is msgspec.UNSET:
        return
    if (
        isinstance(sent, float)
        and not math.isfinite(sent)
        and (received is None or received is _MISSING)
    ):
        yield Difference(
            Kind.NOT_FINITE,
            path,
            f"JSON cannot represent {sent}. Send None or a string instead",
            float,
        )
    elif (fields := _fields(sent)) is not None:
        yield from _find_in_fields(sent, fields, received, path)
    elif isinstance(sent, _SEQUENCES):
        items = list(received) if isinstance(received, _SEQUENCES) else []
        if type(sent) is not type(received) or len(sent) != len(items):
            yield _changed(Kind.VALUE, path, sent, received)
        for index, item in enumerate(sent):
            yield from find(
                item, items[index] if index < len(items) else _MISSING, f"{path}[{index}]"
            )
    elif type(sent) is not type(received) or is_equal(sent, sent):
        # A NaN that was preserved is not a change.
        yield _changed(Kind.VALUE, path, sent, received)


def _find_in_fields(
    sent: object, fields: Mapping[Any, Any], received: object, path: str
) -> Iterator[Difference]:
    counterparts = _fields(received) or {}
    if isinstance(sent, Mapping) and isinstance(received, Mapping):
        if fields.keys() != counterparts.keys():
            if _keys_collide(fields):
                yield Difference(
                    Kind.KEY_COLLISION,
                    path,
                    "two keys have the same JSON form. Use string keys",
                    dict,
                )
            yield Difference(Kind.VALUE, path, "the dict arrives with different keys", dict)
            if len(fields) == len(counterparts):
                counterparts = dict(zip(fields, counterparts.values(), strict=True))
    elif type(sent) is not type(received):
        untyped = (
            isinstance(sent, Mapping) or isinstance(received, Mapping) or _fields(received) is None
        )
        yield _changed(Kind.REPRESENTATION if untyped else Kind.CLASS, path, sent, received)
    for name, value in fields.items():
        yield from find(value, counterparts.get(name, _MISSING), f"{path}.{name}")


def _keys_collide(mapping: Mapping[Any, Any]) -> bool:
    try:
        data, _ = _codec.encode(dict.fromkeys(mapping))
    except errors.PayloadInvalid:
        return False  # A pydantic serializer has handled these keys.
    return len(msgspec.json.decode(data)) < len(mapping)


def _fields(value: Any) -> Mapping[Any, Any] | None:
    if isinstance(value, msgspec.Struct):
        return msgspec.structs.asdict(value)
    if isinstance(value, Mapping):
        return value
    if hasattr(value, "__pydantic_extra__"):
        # An excluded field is left out on purpose.
        names = [name for name, field in type(value).model_fields.items() if not field.exclude]
        names += value.__pydantic_extra__ or ()
    elif dataclasses.is_dataclass(value):
        names = [field.name for field in dataclasses.fields(value)]
    elif hasattr(value, "__attrs_attrs__"):
        names = [field.name for field in value.__attrs_attrs__]
    else:
        return None
    return {name: getattr(value, name, _MISSING) for name in names}


def _changed(kind: Kind, path: str, sent: object, received: object) -> Difference:
    if received is _MISSING:
        outcome = "is dropped or renamed"
    elif type(sent) is type(received):
        outcome = "arrives with a different value"
    else:
        outcome = f"arrives as {type(received).__name__}"
    return Difference(kind, path, f"{type(sent).__name__} {outcome}", type(sent))
