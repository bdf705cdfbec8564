"""Validate and substitute placeholders such as `$(params.x)` and `$(run.id)` in strings and JSON.

A JSON string that consists of a single placeholder is replaced by the value, which keeps its type. Within a longer
string, strings are inserted as they are, numbers and booleans are formatted as JSON, and objects and arrays are
rejected. `$$(` produces a literal `$(`. Inserted values and object keys are never scanned for placeholders.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Iterator, Mapping
from functools import partial
from typing import Any, Final

import msgspec

RUN_NAMES: Final = ("run.id", "run.time", "run.date")
"""Built-in placeholders: the flow ID, the run's ISO 8601 time, and its date in the schedule's time zone."""

Values = Mapping[str, Any]
"""Maps a placeholder name, such as `params.day`, to its decoded JSON value."""

_PLACEHOLDER: Final = re.compile(r"\$\$\(|\$\(([^()]*)(\)?)")
_NEXT_DOLLAR_STRING: Final = re.compile(
    rb'([^"]*+(?:"[^"\\$]*+(?:\\(?!u0024).[^"\\$]*+)*+"[^"]*+)*+)'  # Skip everything except strings that contain `$`.
    rb'("[^"\\]*+(?:\\.[^"\\]*+)*+")(\s*:)?'
)
"""Matches up to the end of the next JSON string that contains a literal or escaped `$`.

Rendering blocks the engine loop, so all other strings are skipped in a single match.
"""
_COMPOSITE: Final = "'$({})' is {}, so it must be the whole value of a JSON string and cannot be combined with text"
_TOO_DEEP: Final = "is nested too deeply; reduce the depth of the JSON"


class SubstitutionError(ValueError):
    """A string has an invalid placeholder, or the data is not valid JSON."""


class BudgetExceeded(Exception):
    """The substituted values exceed the size budget."""


class Budget:
    """Limits the total size of inserted values. Without it, a few KiB of placeholders could expand to gigabytes."""

    __slots__ = ("_remaining",)

    def __init__(self, limit: int) -> None:
        self._remaining = limit

    def take(self, size: int) -> None:
        """Deduct `size` characters, and raise BudgetExceeded if the budget is overdrawn."""
        self._remaining -= size
        if self._remaining < 0:
            raise BudgetExceeded


def has_placeholder(text: str) -> bool:
    """Return whether the string contains a placeholder or an escaped `$(`."""
    return "$(" in text


def names(text: str) -> Iterator[str]:
    """Yield the placeholder names in a string. Raise SubstitutionError if a placeholder is not closed."""
    for match in _PLACEHOLDER.finditer(text):
        if (name := _name(match)) is not None:
            yield name


def check(text: str, known: Collection[str]) -> None:
    """Raise SubstitutionError unless every placeholder is in `known` or RUN_NAMES."""
    for name in names(text):
        if name not in known and name not in RUN_NAMES:
            raise SubstitutionError(_unknown(name, known))


def check_json(data: bytes, known: Collection[str]) -> None:
    """Apply `check` to every string value in a JSON document. Invalid JSON also raises SubstitutionError."""
    _map_strings(data, partial(_check_string, known=known))


def render(text: str, values: Values, budget: Budget | None = None) -> str:
    """Substitute the placeholders in a string.

    Raises:
        SubstitutionError: A placeholder is unknown, or its value is an object or an array.
        BudgetExceeded: The inserted values exceed `budget`.
    """
    return (
        _PLACEHOLDER.sub(partial(_replacement, values=values, budget=budget), text) if has_placeholder(text) else text
    )


def render_json(data: bytes, values: Values, budget: Budget | None = None) -> bytes:
    """Substitute the placeholders in the string values of a JSON document, preserving all other bytes.

    Raises:
        SubstitutionError: A placeholder cannot be substituted, or `data` is not valid JSON.
        BudgetExceeded: The inserted values exceed `budget`.
    """
    return _map_strings(data, partial(_render_string, values=values, budget=budget))


def _map_strings(data: bytes, replace: Callable[[bytes], bytes]) -> bytes:
    """Apply `replace` to each string value that contains `$`. A string followed by a colon is a key and is skipped."""
    _validate_json(data)
    pieces: list[bytes] = []
    end = 0
    while (match := _NEXT_DOLLAR_STRING.match(data, end)) is not None:
        before, string, colon = match.groups()
        pieces += (before, string + colon if colon else replace(string))
        end = match.end()
    pieces.append(data[end:])
    return b"".join(pieces)


def _check_string(string: bytes, *, known: Collection[str]) -> bytes:
    check(msgspec.json.decode(string, type=str), known)
    return string


def _render_string(string: bytes, *, values: Values, budget: Budget | None) -> bytes:
    text = msgspec.json.decode(string, type=str)
    if not has_placeholder(text):
        return string
    match = _PLACEHOLDER.fullmatch(text)
    name = _name(match) if match else None
    if name is None:
        return msgspec.json.encode(render(text, values, budget))
    encoded = _encode(_value(name, values))
    if budget is not None:
        budget.take(len(encoded))
    return encoded


def _replacement(match: re.Match[str], *, values: Values, budget: Budget | None) -> str:
    name = _name(match)
    if name is None:
        return "$("
    value = _value(name, values)
    if isinstance(value, dict | list):
        raise SubstitutionError(_COMPOSITE.format(name, "an object" if isinstance(value, dict) else "an array"))
    text = value if isinstance(value, str) else msgspec.json.encode(value).decode()
    if budget is not None:
        budget.take(len(text))
    return text


def _name(match: re.Match[str]) -> str | None:
    """Return the placeholder's name, or None for an escaped `$(`."""
    if match[1] is None:
        return None
    if not match[2]:
        raise SubstitutionError("'$(' is not closed by ')'; use '$$(' for a literal '$('")
    return match[1]


def _value(name: str, values: Values) -> Any:
    if name not in values:
        raise SubstitutionError(_unknown(name, [known for known in values if known not in RUN_NAMES]))
    return values[name]


def _unknown(name: str, known: Collection[str]) -> str:
    available = ", ".join(sorted({*known, *RUN_NAMES}))
    return f"unknown placeholder '$({name})'; use one of {available}, or '$$(' for a literal '$('"


def _validate_json(data: bytes) -> None:
    try:
        data.decode()  # Decoding as Raw does not validate UTF-8.
        msgspec.json.decode(data, type=msgspec.Raw)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise SubstitutionError(f"is not valid JSON ({error})") from None
    except RecursionError:
        raise SubstitutionError(_TOO_DEEP) from None


def _encode(value: Any) -> bytes:
    """Encode a value. It can hit the recursion limit here even though it was decoded higher up the stack."""
    try:
        return msgspec.json.encode(value)
    except RecursionError:
        raise SubstitutionError(_TOO_DEEP) from None
