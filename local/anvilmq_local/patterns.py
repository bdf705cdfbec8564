"""Decides before a run which items of a loop a pattern, such as `load.1*`, will match."""

import enum
import fnmatch
import re
import string
from collections.abc import Iterable
from typing import Final

ANY_INDEX: Final = "<index>"
"""Stands for the index of an item in a path, which is not known before its loop runs."""

_TOKEN: Final = re.compile(r"\[!?+\]?+[^\]]*\]|.", re.DOTALL)
"""Matches a set of characters as `fnmatch` reads it, such as [!a-z], or else one character."""

_Positions = frozenset[int]
"""The places in a pattern that matching can have reached after some text."""


class Coverage(enum.IntEnum):
    """How many of a step's jobs a pattern matches."""

    NONE = 0
    SOME = 1
    ALL = 2


def matches(pattern: str, names: Iterable[str]) -> bool:
    """Return whether a pattern matches one of the names of a running job."""
    return any(fnmatch.fnmatchcase(name, pattern) for name in names)


def without_indexes(path: str) -> str:
    """Remove the loop indexes from a path, so that `load.3.parse` becomes `load.parse`."""
    return ".".join(part for part in path.split(".") if not part.isdecimal())


def has_wildcard(pattern: str) -> bool:
    """Return whether a pattern can match more than one name."""
    return any(character in pattern for character in "*?[")


def coverage(pattern: str, names: Iterable[str]) -> Coverage:
    """Return the best coverage of any of the names, in which ANY_INDEX stands for every index."""
    return max((_coverage(pattern, name) for name in names), default=Coverage.NONE)


def _coverage(pattern: str, name: str) -> Coverage:
    """Match a pattern against a name with all possible indexes at once."""
    if ANY_INDEX not in name:
        return Coverage.ALL if fnmatch.fnmatchcase(name, pattern) else Coverage.NONE
    tokens = _TOKEN.findall(pattern)
    first, *others = name.split(ANY_INDEX)
    # Each element is the state of the match for some choices of the indexes so far.
    states = {_read(tokens, _skip_stars(tokens, {0}), first)}
    for text in others:
        states = {_read(tokens, state, text) for state in _read_any_index(tokens, states)}
    outcomes = [len(tokens) in state for state in states]
    if all(outcomes):
        return Coverage.ALL
    return Coverage.SOME if any(outcomes) else Coverage.NONE


def _read_any_index(tokens: list[str], states: set[_Positions]) -> set[_Positions]:
    """Return every state that can follow an index, which is a number without leading zeros."""
    reached: set[_Positions] = set()
    latest = {_read(tokens, state, digit) for state in states for digit in "123456789"}
    while latest:
        reached |= latest
        longer = {_read(tokens, state, digit) for state in latest for digit in string.digits}
        latest = longer - reached
    return reached | {_read(tokens, state, "0") for state in states}


def _read(tokens: list[str], positions: _Positions, text: str) -> _Positions:
    """Return the positions that follow some more text."""
    for character in text:
        following = set()
        for position in positions - {len(tokens)}:
            if tokens[position] == "*":
                following.add(position)
            elif fnmatch.fnmatchcase(character, tokens[position]):
                following.add(position + 1)
        positions = _skip_stars(tokens, following)
    return positions


def _skip_stars(tokens: list[str], positions: set[int]) -> _Positions:
    """Add the position after each star, because a star also matches no text."""
    reachable = set(positions)
    for position, token in enumerate(tokens):
        if token == "*" and position in reachable:
            reachable.add(position + 1)
    return frozenset(reachable)
