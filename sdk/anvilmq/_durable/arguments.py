"""Notices when the names of a job's steps stand for other items than in an earlier run.

Saved work is matched by name. If a loop numbers its steps and its items change their order, some
items are processed twice and others never. Each step and call is therefore saved with a hash of its
arguments.

Arguments may differ between runs, for example if one is the current time, so a different hash
proves nothing. An item has *moved* only if a name has lost its saved arguments, and another name
has them. The two names must differ only in their numbers, because steps such as "close-yesterday"
and "open-today" can get each other's arguments without being a loop.

A move is harmless if both names now stand for items that are done, and return the results that
those items had. For example, a finished loop whose steps return None may come in any order.
"""

import functools
import hashlib
import itertools
import os
import re
from collections.abc import Callable, Iterable, Mapping
from datetime import date
from decimal import Decimal
from enum import Enum
from typing import Any, Final, NamedTuple
from uuid import UUID

import msgspec

from anvilmq_proto.v1 import types_pb2 as types

_MAX_VALUES: Final = 64
"""A hash covers this many values, so that a large argument costs no more than a small one."""
_MAX_TEXT: Final = 2_048
_SCALARS: Final = frozenset((int, float, bool, type(None), UUID, Decimal))
_NUMBER: Final = re.compile(r"\d+")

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


class _Item(NamedTuple):
    loop: str
    arguments_hash: int


class _Work(NamedTuple):
    """A step or call of a numbered loop.

    Attributes:
        is_settled: Whether its item is done, and has had the result that is saved under this name.
    """

    name: str
    is_settled: bool


class Moves:
    """Compares the arguments of one run with the saved ones."""

    def __init__(self, stored: Iterable[types.Checkpoint]) -> None:
        # A step that will be tried again has no outcome yet, so its name may take another item.
        self._saved = {
            (old.kind, old.name): old
            for old in stored
            if old.arguments_hash
            and (
                old.kind != types.CHECKPOINT_KIND_STEP_FAILURE
                or old.status == types.CHECKPOINT_STATUS_FAILED
            )
        }
        self._former_places: dict[_Item, _Work] = {}
        self._new_places: dict[_Item, _Work] = {}

    def note(
        self, kind: types.CheckpointKind, name: str, arguments_hash: int
    ) -> tuple[str, str] | None:
        """Record a name's arguments. After a harmful move, return the old and the new name."""
        saved = self._saved.get((kind, name))
        if not self._saved or (saved is not None and saved.arguments_hash == arguments_hash):
            return None
        loop = _loop_of(name)
        item = _Item(loop, arguments_hash)
        is_settled = saved is not None and _result(item, saved) in self._results
        work = _Work(name, is_settled)
        moves = []
        if item in self._former_places:
            moves.append((self._former_places[item], work))
        if saved is not None:
            former_item = _Item(loop, saved.arguments_hash)
            if former_item in self._new_places:
                moves.append((work, self._new_places[former_item]))
            _remember(self._former_places, former_item, work)
        _remember(self._new_places, item, work)
        for old, new in moves:
            if not (old.is_settled and new.is_settled):
                return old.name, new.name
        return None

    @functools.cached_property
    def _results(self) -> set[tuple[_Item, str, bytes]]:
        """The result of each item that has one. A failure or an unfinished call has none."""
        return {
            _result(_Item(_loop_of(old.name), old.arguments_hash), old)
            for old in self._saved.values()
            if old.content_type
        }


def _loop_of(name: str) -> str:
    """Return what the names in a numbered loop have in common."""
    return _NUMBER.sub("#", name.partition(" (round ")[0])


def _result(item: _Item, saved: types.Checkpoint) -> tuple[_Item, str, bytes]:
    return item, saved.content_type, saved.value


def _remember(places: dict[_Item, _Work], item: _Item, work: _Work) -> None:
    """Record the place of an item. If it occurs several times, prefer an unsettled place."""
    if item not in places or places[item].is_settled:
        places[item] = work
