"""Gives the sets that the SDK hands to a durable handler the same order in every run.

Python orders a set by the hashes of its members. The hash of a string differs between processes,
and that of a task depends on its address. A loop over such a set would reach a new step before a
saved one, and its job would be held although nothing has changed.

The sets in a saved value are sorted. Those in the payload cannot be, because the payload is decoded
before the job is known to be durable. The first run therefore saves the order that they happen to
have, and later runs restore it.
"""

import asyncio
import copy
import dataclasses
import operator
from collections.abc import Callable, Iterable, Iterator
from collections.abc import Set as AbstractSet
from typing import Any, Final

import msgspec

from anvilmq._codec import declared_types

_MAX_TYPES: Final = 200
"""A generic type can refer to endlessly many others, so the search for a set has a limit."""


def _keeping_order(name: str) -> Callable[..., Any]:
    """Return a method of sets whose result has a fixed order too."""

    def method(self: Any, *others: Any) -> Any:
        return _with_order(getattr(super(_Sorted, self), name)(*others))

    return method


class _Ordered:
    """A set or frozen set whose `__iter__` has a fixed order."""

    __slots__ = ()

    def __repr__(self: Any) -> str:
        return repr(set(self) if isinstance(self, set) else frozenset(self))

    def __reduce__(self: Any) -> tuple[Any, ...]:
        # A program without this package, or with another release of it, may load the pickle.
        return set if isinstance(self, set) else frozenset, (list(self),)


class _OrderedSet(_Ordered, set[Any]):
    """A mutable set whose `pop` follows its order."""

    __slots__ = ("_next_to_pop",)

    def __init__(self, members: Iterable[Any] = ()) -> None:
        super().__init__(members)
        self._next_to_pop: list[Any] = []

    def pop(self) -> Any:
        while self:
            # Sorting for each member would make a loop that empties the set quadratic.
            if not self._next_to_pop:
                self._next_to_pop = list(self)[::-1]
            member = self._next_to_pop.pop()
            if member in self:
                self.remove(member)
                return member
        return super().pop()


class _Sorted(_Ordered):
    """The methods that a sorted set and a sorted frozen set have in common."""

    __slots__ = ()

    def __iter__(self: Any) -> Iterator[Any]:
        return iter(sorted(super().__iter__(), key=repr))  # type: ignore[misc]

    def __deepcopy__(self: Any, memo: dict[int, Any]) -> Any:
        return type(self)(copy.deepcopy(member, memo) for member in self)

    __copy__ = _keeping_order("copy")
    copy = _keeping_order("copy")
    union = _keeping_order("union")
    intersection = _keeping_order("intersection")
    difference = _keeping_order("difference")
    symmetric_difference = _keeping_order("symmetric_difference")
    __or__ = _keeping_order("__or__")
    __ror__ = _keeping_order("__ror__")
    __and__ = _keeping_order("__and__")
    __rand__ = _keeping_order("__rand__")
    __sub__ = _keeping_order("__sub__")
    __rsub__ = _keeping_order("__rsub__")
    __xor__ = _keeping_order("__xor__")
    __rxor__ = _keeping_order("__rxor__")


class _SortedSet(_Sorted, _OrderedSet):
    __slots__ = ()


class _SortedFrozenSet(_Sorted, frozenset[Any]):
    __slots__ = ()


class _Restored(_Ordered):
    """A set with the order that it had in the job's first run. New members come last."""

    ranks: dict[Any, int]

    def __iter__(self: Any) -> Iterator[Any]:
        members = super().__iter__()  # type: ignore[misc]
        return iter(sorted(members, key=lambda member: self.ranks.get(member, len(self.ranks))))


class _RestoredSet(_Restored, _OrderedSet):
    pass


class _RestoredFrozenSet(_Restored, frozenset[Any]):
    pass


def stable(value: Any) -> Any:
    """Replace each set in a newly decoded value by an equal one with a fixed order."""
    return _replace_sets(value, _with_order, {})


def describe(value: Any) -> list[list[int]]:
    """Return the order of each set in a value, as the positions of its members when sorted."""
    orders = []

    def note_order(members: Any) -> Any:
        positions = {member: index for index, member in enumerate(sorted(members, key=repr))}
        orders.append([positions[member] for member in members])
        return members

    _replace_sets(value, note_order, {})
    return orders


def restore(value: Any, orders: list[list[int]]) -> Any:
    """Give the sets in a newly decoded value the orders that `describe` returned."""
    remaining = iter(orders)

    def restore_order(members: Any) -> Any:
        order = next(remaining, [])
        # The payload or its type may have been changed since the first run.
        if len(order) != len(members) or type(members) not in (set, frozenset):
            return members
        by_position = sorted(members, key=repr)
        restored = _RestoredSet(members) if type(members) is set else _RestoredFrozenSet(members)
        restored.ranks = {by_position[position]: rank for rank, position in enumerate(order)}
        return restored

    return _replace_sets(value, restore_order, {})


@declared_types.cached
def may_have_sets(declared_type: Any) -> bool:
    reached = [declared_type]
    for annotation in reached:  # The list grows during the loop.
        kind = declared_types.class_of(annotation)
        if len(reached) > _MAX_TYPES or (isinstance(kind, type) and issubclass(kind, AbstractSet)):
            return True
        parts = declared_types.parts(annotation)
        if hasattr(annotation, "model_fields"):
            parts += declared_types.field_types(annotation).values()
        reached += [part for part in parts if part not in reached]
    return False


def _replace_sets(value: Any, replace: Callable[[Any], Any], visited: dict[int, Any]) -> Any:
    if isinstance(value, set | frozenset):
        return replace(value)
    if isinstance(value, tuple):
        items = [_replace_sets(item, replace, visited) for item in value]
        if all(map(operator.is_, items, value, strict=True)):
            return value
        return tuple.__new__(type(value), items)
    if id(value) in visited:  # A class's own initialization can create a cycle.
        return value
    visited[id(value)] = value
    if isinstance(value, list):
        value[:] = [_replace_sets(item, replace, visited) for item in value]
    elif isinstance(value, dict):
        value.update({key: _replace_sets(item, replace, visited) for key, item in value.items()})
    elif isinstance(value, msgspec.Struct):
        for name, item in msgspec.structs.asdict(value).items():
            msgspec.structs.force_setattr(value, name, _replace_sets(item, replace, visited))
    elif hasattr(type(value), "__pydantic_fields__") and hasattr(value, "__dict__"):
        _replace_sets(vars(value), replace, visited)
    elif dataclasses.is_dataclass(type(value)):
        for field in dataclasses.fields(value):
            item = getattr(value, field.name, None)
            if (replaced := _replace_sets(item, replace, visited)) is not item:
                object.__setattr__(value, field.name, replaced)
    return value


def _with_order(value: Any) -> Any:
    kind = type(value)
    if kind is not set and kind is not frozenset:
        return value
    if value and all(type(member) is int for member in value):
        return value  # The hash of an integer is the same in every process.
    return _SortedSet(value) if kind is set else _SortedFrozenSet(value)


class Task(asyncio.Task[Any]):
    """A task with a given hash, which fixes its place in the sets that `asyncio.wait` returns."""

    __slots__ = ("_hash",)

    def __init__(self, task_hash: int, coroutine: Any, **options: Any) -> None:
        # An eager task starts in the base class's constructor, and may be added to a set there.
        self._hash = task_hash
        super().__init__(coroutine, **options)

    def __hash__(self) -> int:
        return self._hash
