"""Finds the places in which a decoded value differs from the value that was sent."""

import contextlib
import dataclasses
import enum
import math
import typing
from collections import deque
from collections.abc import Iterator, Mapping
from datetime import datetime
from typing import Any, Final, NamedTuple

import msgspec

from anvilmq import _codec, errors
from anvilmq._codec import declared_types, unset_fields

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
    """One change. The message names types but no values, so that it can be logged.

    Attributes:
        is_declared: Whether the receiver declares the sent value's type at this place. It then
            expects that value, and not a conversion.
    """

    kind: Kind
    path: str
    message: str
    is_declared: bool = False


def is_equal(sent: object, received: object) -> bool:
    try:
        return bool(sent == received)
    except Exception:  # noqa: BLE001 - __eq__ is user code, and array types raise here
        return False


def find(sent: Any, received: Any, declared: list[Any], path: str = "$") -> Iterator[Difference]:
    """Yield the differences, outermost first. Instances are compared by their fields, so they need
    no `__eq__`.

    `declared` has the annotations that may apply to the value.
    """
    if is_equal(sent, received) or isinstance(sent, msgspec.Raw) or sent is msgspec.UNSET:
        return
    members = _members_for(sent, declared)
    if (
        isinstance(sent, float)
        and not math.isfinite(sent)
        and (received is None or received is _MISSING)
    ):
        yield Difference(
            Kind.NOT_FINITE, path, f"JSON cannot represent {sent}. Send None or a string instead"
        )
    elif (fields := _fields(sent)) is not None:
        yield from _find_in_fields(sent, fields, received, members, path)
    elif isinstance(sent, _SEQUENCES):
        items = list(received) if isinstance(received, _SEQUENCES) else []
        if type(sent) is not type(received) or len(sent) != len(items):
            yield _changed(Kind.VALUE, path, sent, received, members)
        # The items of two sets do not correspond by position.
        are_sets = isinstance(sent, (set, frozenset)) and isinstance(received, (set, frozenset))
        for index, item in enumerate(sent):
            if are_sets and item in received:
                continue
            counterpart = items[index] if index < len(items) else _MISSING
            yield from find(item, counterpart, _part_types(members, index), f"{path}[{index}]")
    elif not _is_preserved(sent, received):
        yield _changed(Kind.VALUE, path, sent, received, members)


def _is_preserved(sent: Any, received: Any) -> bool:
    """Return whether a value that is not equal to its copy has arrived unchanged after all."""
    if isinstance(sent, datetime) and isinstance(received, datetime):
        # A time that a change of the clocks repeats equals no time with another `tzinfo`.
        return sent.isoformat() == received.isoformat()
    if type(sent) is not type(received):
        return False
    cls: Any = type(sent)
    has_no_equality = cls.__eq__ is object.__eq__ and not isinstance(sent, enum.Enum)
    return has_no_equality or not is_equal(sent, sent)  # NaN does not equal itself.


def _find_in_fields(
    sent: object, fields: Mapping[Any, Any], received: object, members: list[Any], path: str
) -> Iterator[Difference]:
    counterparts = _fields(received) or {}
    if isinstance(sent, Mapping) and isinstance(received, Mapping):
        if fields.keys() != counterparts.keys():
            if _keys_collide(fields):
                message = "two keys have the same JSON form. Use string keys"
                yield Difference(Kind.KEY_COLLISION, path, message)
            lost_keys = fields.keys() - counterparts.keys()
            is_declared = any(_declares_key(member, key) for member in members for key in lost_keys)
            yield Difference(Kind.VALUE, path, "the dict arrives with different keys", is_declared)
            if len(fields) == len(counterparts):
                counterparts = dict(zip(fields, counterparts.values(), strict=True))
    elif type(sent) is not type(received):
        if isinstance(sent, Mapping) and _has_fields_for(received, sent):
            members = []  # This is a conversion, even if the receiver also accepts a dict.
        untyped = (
            isinstance(sent, Mapping) or isinstance(received, Mapping) or _fields(received) is None
        )
        yield _changed(
            Kind.REPRESENTATION if untyped else Kind.CLASS, path, sent, received, members
        )
    for name, value in fields.items():
        counterpart = counterparts.get(name, _MISSING)
        if not is_equal(value, counterpart):
            yield from find(value, counterpart, _part_types(members, name), f"{path}.{name}")


def _has_fields_for(instance: object, mapping: Mapping[Any, Any]) -> bool:
    """Return whether each key of a dict names a field of the instance, possibly by an alias."""
    fields = _fields(instance) or {}
    keys = tuple(map(str, mapping))
    cls: Any = type(instance)
    names = unset_fields.names_of_keys(cls, keys)
    return all(name or key in fields for key, name in zip(keys, names, strict=True))


def _members_for(value: object, declared: list[Any]) -> list[Any]:
    """Return the declared types of which the value is an instance."""
    members = []
    for annotation in declared:
        for member in declared_types.plain_members(annotation):
            if typing.get_origin(member) is typing.Literal:
                if any(is_equal(value, option) for option in typing.get_args(member)):
                    members.append(type(value))
                continue
            with contextlib.suppress(TypeError):  # Any and protocols have no instance check.
                if isinstance(value, declared_types.class_of(member)):
                    members.append(member)
    return members


def _field_types(member: Any) -> dict[str, Any]:
    try:
        return declared_types.field_types(member)
    except NameError:  # Pydantic can resolve names that are local to a function.
        return {}


def _part_types(members: list[Any], key: object) -> list[Any]:
    """Return the annotations that may apply to a field, or to an item of a collection."""
    part_types = []
    for member in members:
        arguments = typing.get_args(member)
        if fields := _field_types(member):
            by_key: dict[Any, Any] = {**fields, **dict(enumerate(fields.values()))}
            part_types.append(by_key.get(key, Any))
        elif declared_types.class_of(member) is tuple and ... not in arguments:
            by_key = dict(enumerate(arguments))
            part_types.append(by_key.get(key, Any))
        else:
            part_types += [argument for argument in arguments if argument is not ...][-1:]
    return part_types


def _declares_key(member: Any, key: object) -> bool:
    if declared_types.is_typed_dict(member):
        return key in _field_types(member)
    return _is_exact(key, _members_for(key, list(typing.get_args(member)[:1])))


def _is_exact(value: object, members: list[Any]) -> bool:
    """Return whether the value's own class is declared, and not only a base such as Sequence."""
    return any(declared_types.class_of(member) is type(value) for member in members)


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


def _changed(
    kind: Kind, path: str, sent: object, received: object, members: list[Any]
) -> Difference:
    if received is _MISSING:
        outcome = "is dropped or renamed"
    elif type(sent) is type(received):
        outcome = "arrives with a different value"
    else:
        outcome = f"arrives as {type(received).__name__}"
    return Difference(kind, path, f"{type(sent).__name__} {outcome}", _is_exact(sent, members))
