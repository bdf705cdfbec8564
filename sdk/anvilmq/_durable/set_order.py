"""Gives the sets that the SDK hands to a durable handler the same order in every run.

Python orders a set by the hashes of its members. The hash of a string differs between processes,
and that of a task depends on its address. A loop over such a set would reach a new step before a
saved one, and its job would be held although nothing has changed.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from typing import Any


class _SortedSet(set[Any]):
    __slots__ = ()

    def __iter__(self) -> Iterator[Any]:
        return iter(sorted(super().__iter__(), key=repr))

    def __repr__(self) -> str:
        return repr(set(self))

    def pop(self) -> Any:
        if not self:
            return super().pop()
        member = min(super().__iter__(), key=repr)
        self.remove(member)
        return member


class _SortedFrozenSet(frozenset[Any]):
    __slots__ = ()

    def __iter__(self) -> Iterator[Any]:
        return iter(sorted(super().__iter__(), key=repr))

    def __repr__(self) -> str:
        return repr(frozenset(self))


def stable(result: Any) -> Any:
    """Return a step's or call's result, as an equal set with a fixed order if it is a set."""
    kind = type(result)
    if kind is not set and kind is not frozenset:
        return result
    if all(type(member) is int for member in result):
        return result  # The hash of an integer is the same in every process.
    return _SortedSet(result) if kind is set else _SortedFrozenSet(result)


class Task(asyncio.Task[Any]):
    """A task with a given hash, which fixes its place in the sets that `asyncio.wait` returns."""

    __slots__ = ("_hash",)

    def __init__(self, task_hash: int, coroutine: Any, **options: Any) -> None:
        # An eager task starts in the base class's constructor, and may be added to a set there.
        self._hash = task_hash
        super().__init__(coroutine, **options)

    def __hash__(self) -> int:
        return self._hash
