"""Notices when the names of a job's steps stand for other items than in an earlier run.

Saved work is matched by name. If a loop numbers its steps and its items change their order, some
items are processed twice and others never. Each step and call is therefore saved with a hash of its
arguments.

Arguments may differ between runs, for example if one is the current time, so a different hash
proves nothing. An item has *moved* only if a name has lost its saved arguments, and another name
has them.
"""

import functools
import hashlib
import itertools
import os
from collections.abc import Callable, Iterable, Mapping
from datetime import date
from decimal import Decimal
from enum import Enum
from typing import Any, Final
from uuid import UUID

import msgspec

from anvilmq_proto.v1 import types_pb2 as types

_MAX_VALUES: Final = 64
"""A hash covers this many values, so that a large argument costs no more than a small one."""
_MAX_TEXT: Final = 2_048
_SCALARS: Final = frozenset((int, float, bool, type(None), UUID, Decimal))

_encode: Final = msgspec.json.Encoder().encode


def hash_of_step(fn: Callable[..., Any], args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> int:
    """Return a hash that is the same in every process, or 0 if there are no arguments."""
    if type(fn) is functools.partial:
        return hash_of_step(fn.func, (*fn.args, *args), {**fn.keywords, **kwargs})
    if not args and not kwargs:
        return 0
    values = [getattr(fn, "__qualname__", ""), *args, *kwargs.values()]
    try:
        # The loop replaces each container by its length, and appends the contents to the list.
        for index, value in enumerate(values):
            kind = type(value)
            if kind not in _SCALARS and (kind is not str or len(value) > _MAX_TEXT):
                values[index] = _describe(value, values)
        return int.from_bytes(hashlib.blake2b(_encode(values), digest_size=8).digest())
    except Exception:  # noqa: BLE001 - a step takes any argument, and its class can raise anything
        return 0


def _describe(value: Any, values: list[Any]) -> object:
    """Return plain data that stands for a value, and append the value's parts to `values`."""
    kind = type(value)  # Unlike isinstance, this does not evaluate a lazy proxy.
    if issubclass(kind, (str, bytes)):
        return (value[:_MAX_TEXT], value[-_MAX_TEXT:])
    if issubclass(kind, (list, tuple)):
        parts = value
    elif issubclass(kind, dict):
        parts = value.values()
    elif issubclass(kind, msgspec.Struct):
        parts = msgspec.structs.astuple(value)
    elif hasattr(kind, "__dataclass_fields__") or hasattr(kind, "__pydantic_fields__"):
        parts = _field_values(value)
    elif issubclass(kind, (date, Enum, os.PathLike)):
        return str(value)
    else:
        return None  # The state of an object such as a client says nothing about the item.
    values.extend(itertools.islice(parts, max(0, _MAX_VALUES - len(values))))
    return len(parts)


def _field_values(record: Any) -> Any:
    # Reading an attribute of a mapped class could run a query, so prefer the instance's dictionary.
    if hasattr(record, "__dict__"):
        return vars(record).values()
    return [getattr(record, name) for name in record.__dataclass_fields__]


class Moves:
    """Compares the arguments of one run with the saved ones."""

    def __init__(self, stored: Iterable[types.Checkpoint]) -> None:
        # A step that will be tried again has no outcome yet, so its name may take another item.
        self._saved = {
            (old.kind, old.name): old.arguments_hash
            for old in stored
            if old.arguments_hash
            and (
                old.kind != types.CHECKPOINT_KIND_STEP_FAILURE
                or old.status == types.CHECKPOINT_STATUS_FAILED
            )
        }
        self._former_names: dict[int, str] = {}
        self._new_names: dict[int, str] = {}

    def note(
        self, kind: types.CheckpointKind, name: str, arguments_hash: int
    ) -> tuple[str, str] | None:
        """Record a name's arguments. If an item has moved, return its old and new names."""
        saved_hash = self._saved.get((kind, name), 0)
        if not self._saved or arguments_hash == saved_hash:
            return None
        if arguments_hash in self._former_names:
            return self._former_names[arguments_hash], name
        if saved_hash in self._new_names:
            return name, self._new_names[saved_hash]
        self._new_names[arguments_hash] = name
        if saved_hash:
            self._former_names[saved_hash] = name
        return None
