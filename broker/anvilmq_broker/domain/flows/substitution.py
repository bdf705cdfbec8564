"""`$(params.x)`, `$(run.id)`, `$(run.time)`, `$(run.date)` in texts and JSON: found, checked, replaced. Pure.

The rules are those of the contract's section on flow templates: a JSON string that is one placeholder and nothing else
becomes the value, type kept; inside longer text strings stand as they are, numbers and booleans as JSON, objects and
arrays not at all; `$$(` gives `$(`; what was inserted is not looked at again; object keys are literal. What lives
elsewhere: which parameters there are and what they hold (parameters.py), which texts of a tree are looked at.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Iterator, Mapping
from functools import partial
from typing import Any, Final

import msgspec

RUN_NAMES: Final = ("run.id", "run.time", "run.date")
"""Known without being declared: id of the flow, time of tick or call (ISO 8601), its date in the schedule's zone."""

Values = Mapping[str, Any]
"""Name of a placeholder without `$(` and `)`, such as `params.day`, to its value as msgspec decodes JSON."""

_PIECE: Final = re.compile(r"\$\$\(|\$\(([^()]*)(\)?)")
_SIGNED: Final = re.compile(
    rb'([^"]*+(?:"[^"\\$]*+(?:\\(?!u0024).[^"\\$]*+)*+"[^"]*+)*+)'  # strings without the sign, and what is between
    rb'("[^"\\]*+(?:\\.[^"\\]*+)*+")(\s*:)?'
)
"""From anywhere between two strings of a JSON text up to the next one that holds a `$`, be it written as an escape.

A megabyte without one is passed in some 10 ms: the engine looks, and has others to serve.
"""
_COMPOSITE: Final = "'$({})' is {}: it must be the whole value of a JSON string, not a part of one"
_TOO_DEEP: Final = "is nested too deeply for JSON that others can read"


class SubstitutionError(ValueError):
    """A text that cannot be substituted; the message says what to write instead."""


class BudgetExceeded(Exception):
    """More would be inserted than there is room for."""


class Budget:
    """Characters that may still be inserted: a few KiB of placeholders make gigabytes of one large value."""

    __slots__ = ("_left",)

    def __init__(self, most: int) -> None:
        self._left = most

    def take(self, size: int) -> None:
        """So many are to be inserted. Raises BudgetExceeded."""
        self._left -= size
        if self._left < 0:
            raise BudgetExceeded


def has_placeholder(text: str) -> bool:
    """Whether the text would change or be refused."""
    return "$(" in text


def names(text: str) -> Iterator[str]:
    """Names of the placeholders of a text, in order, known or not. Raises SubstitutionError for one that is not closed."""
    for match in _PIECE.finditer(text):
        if (name := _name(match)) is not None:
            yield name


def check(text: str, known: Collection[str]) -> None:
    """Raises SubstitutionError unless every placeholder is one of `known` or of RUN_NAMES."""
    for name in names(text):
        if name not in known and name not in RUN_NAMES:
            raise SubstitutionError(_unknown(name, known))


def check_json(data: bytes, known: Collection[str]) -> None:
    """`check` of each string value of a JSON text. Raises SubstitutionError, also when it is not JSON."""
    _each_string(data, partial(_checked, known=known))


def render(text: str, values: Values, room: Budget | None = None) -> str:
    """The text with its placeholders replaced; room: None: as much as it takes.

    Raises BudgetExceeded, or SubstitutionError for an unknown name, an object or an array.
    """
    return _PIECE.sub(partial(_inserted, values=values, room=room), text) if has_placeholder(text) else text


def render_json(data: bytes, values: Values, room: Budget | None = None) -> bytes:
    """The JSON text with the placeholders of its string values replaced; everything else byte for byte as it was.

    Raises BudgetExceeded, SubstitutionError as `render`, and when the text is not JSON.
    """
    return _each_string(data, partial(_rendered, values=values, room=room))


def _each_string(data: bytes, replace: Callable[[bytes], bytes]) -> bytes:
    """A JSON text has no quotes but those of its strings, so a string that a colon follows is an object's key."""
    _decode(data)
    pieces: list[bytes] = []
    end = 0
    while (match := _SIGNED.match(data, end)) is not None:
        before, string, colon = match.groups()
        pieces += (before, string + colon if colon else replace(string))
        end = match.end()
    pieces.append(data[end:])
    return b"".join(pieces)


def _checked(string: bytes, *, known: Collection[str]) -> bytes:
    check(msgspec.json.decode(string, type=str), known)
    return string


def _rendered(string: bytes, *, values: Values, room: Budget | None) -> bytes:
    text = msgspec.json.decode(string, type=str)
    if not has_placeholder(text):
        return string
    match = _PIECE.fullmatch(text)
    name = _name(match) if match else None
    if name is None:
        return msgspec.json.encode(render(text, values, room))
    encoded = _encode(_value(name, values))
    if room is not None:
        room.take(len(encoded))
    return encoded


def _inserted(match: re.Match[str], *, values: Values, room: Budget | None) -> str:
    name = _name(match)
    if name is None:
        return "$("
    value = _value(name, values)
    if isinstance(value, dict | list):
        raise SubstitutionError(_COMPOSITE.format(name, "an object" if isinstance(value, dict) else "an array"))
    text = value if isinstance(value, str) else msgspec.json.encode(value).decode()
    if room is not None:
        room.take(len(text))
    return text


def _name(match: re.Match[str]) -> str | None:
    """None: an escaped `$(`."""
    if match[1] is None:
        return None
    if not match[2]:
        raise SubstitutionError("'$(' is not closed by ')'; for the two characters themselves write '$$('")
    return match[1]


def _value(name: str, values: Values) -> Any:
    if name not in values:
        raise SubstitutionError(_unknown(name, [known for known in values if known not in RUN_NAMES]))
    return values[name]


def _unknown(name: str, known: Collection[str]) -> str:
    named = ", ".join(sorted({*known, *RUN_NAMES}))
    return f"'$({name})' is not known; known are {named}; for the two characters '$(' themselves write '$$('"


def _decode(data: bytes) -> None:
    try:
        data.decode()  # Raw alone does not look at it
        msgspec.json.decode(data, type=msgspec.Raw)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise SubstitutionError(f"is not JSON ({error}); a template's data must be") from None
    except RecursionError:
        raise SubstitutionError(_TOO_DEEP) from None


def _encode(value: Any) -> bytes:
    """What was decoded a few calls higher up may be too deep here."""
    try:
        return msgspec.json.encode(value)
    except RecursionError:
        raise SubstitutionError(_TOO_DEEP) from None
