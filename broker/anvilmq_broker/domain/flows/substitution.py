"""Validate and substitute placeholders such as `$(params.x)` and `$(run.id)` in strings and JSON.

A JSON string that consists of a single placeholder is replaced by the value, which keeps its type.
Within a longer string, strings are inserted as they are, numbers and booleans are formatted as
JSON, and objects and arrays are rejected. `$$(` produces a literal `$(`. Inserted values and object
keys are never scanned for placeholders.

A template can contain a million placeholders, but only a few distinct ones. Python code runs once
per distinct placeholder, which keeps rendering fast.
"""

import re
from collections import Counter
from collections.abc import Callable, Collection, Iterator, Mapping
from functools import partial
from typing import Any, AnyStr, Final

import msgspec

from anvilmq_broker.domain import nesting
from anvilmq_common.references import (
    MAX_FIELDS,
    RUN_NAMES,
    SubstitutionError,
    quote,
    split_parameter,
)

Values = Mapping[str, Any]
"""Maps a placeholder name, such as `params.day`, to its decoded JSON value."""

DEFERRED: Final = object()
"""The value of a placeholder that `references.resolve` replaces later. `render_json` encloses it in
DEFERRED_MARK.
"""
DEFERRED_MARK: Final = b"\x05"
INDEX: Final = re.compile(r"0|[1-9][0-9]{0,8}")

_PLACEHOLDER: Final = re.compile(r"(\$\$\(|\$\([^()]*\)?)")
_JSON_SYNTAX: Final = {
    b"dollar": rb"(?:\$|\\u0024)",
    b"open": rb"[(\x03]",
    b"close": rb"[)\x04]",
    b"name": rb'[^()"\x03\x04]*+',
}
_JSON_TOKEN: Final = re.compile(
    rb"""(
        "[^"$\\]*+[$\\][^"]*+"\s*:  # An object key that may contain a placeholder.
        | "%(dollar)s%(open)s%(name)s%(close)s"  # A placeholder that is a whole string.
        | \$(?:%(dollar)s%(open)s | %(open)s%(name)s%(close)s?)  # An escape or placeholder within a string.
        | \\u0024(?:%(dollar)s%(open)s | %(open)s%(name)s%(close)s?)
    )"""
    % _JSON_SYNTAX,
    re.VERBOSE,
)
"""Finds placeholders in JSON whose escape sequences have been replaced using `_MASKS`.

Each branch starts with a literal, which lets the regex skip other text quickly.
"""
_MASKS: Final = (
    (b"\\\\", b"\x01"),
    (b'\\"', b"\x02"),
    (b"\\u0028", b"\x03"),
    (b"\\u0029", b"\x04"),
)
"""Hides escapes behind bytes that valid JSON cannot contain, so that every remaining quote delimits
a string.
"""
COMPOSITE: Final = (
    "'$({})' is {}, so it must be the whole value of a JSON string and cannot be combined with text"
)


class InvalidJson(SubstitutionError):
    """A document is not valid JSON, or is nested too deeply. The message continues a sentence about
    the document.
    """


class BudgetExceeded(Exception):
    """The substituted values exceed the size budget."""


class Budget:
    """Limits the total size of inserted values. Without it, a few KiB of placeholders could expand
    to gigabytes.
    """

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
    """Yield a string's distinct placeholder names. An unclosed one raises SubstitutionError."""
    for token in dict.fromkeys(_PLACEHOLDER.findall(text)):
        if (name := _name(token)) is not None:
            yield name


def check(text: str, known: Collection[str]) -> None:
    """Raise SubstitutionError unless every placeholder is in `known` or RUN_NAMES.

    The entry `params.NAME.FIELD` stands for every field of that parameter.
    """
    for name in names(text):
        parameter, fields = split_parameter(name)
        if 0 < len(fields) <= MAX_FIELDS and all(fields) and f"{parameter}.FIELD" in known:
            continue
        if name not in known and name not in RUN_NAMES:
            raise SubstitutionError(_unknown(name, known))


def check_json(data: bytes, known: Collection[str]) -> None:
    """Apply `check` to each string value in JSON. Invalid JSON also raises SubstitutionError."""
    for name in json_names(data):
        check(f"$({name})", known)


def json_names(data: bytes) -> Iterator[str]:
    """Apply `names` to each string value in JSON. Invalid JSON also raises SubstitutionError."""
    if nesting.is_too_deep(data):
        raise InvalidJson(nesting.TOO_DEEP)
    for token in dict.fromkeys(_split_json(data)[1::2]):
        if not _is_key(token):
            yield from names(_decode_token(token))


def is_placeholder(data: bytes) -> bool:
    """Return whether a JSON document is a string that consists of a single placeholder."""
    pieces = _split_json(data.strip())
    return len(pieces) == 3 and not pieces[0] and not pieces[2]


def is_json(data: bytes) -> bool:
    """Return whether the data is valid JSON."""
    try:
        _validate_json(data)
    except SubstitutionError:
        return False
    return True


def render(text: str, values: Values, budget: Budget | None = None) -> str:
    """Substitute the placeholders in a string.

    Raises:
        SubstitutionError: A placeholder is unknown, or its value is an object or an array.
        BudgetExceeded: The inserted values exceed `budget`.
    """
    if not has_placeholder(text):
        return text
    return "".join(
        _substitute(_PLACEHOLDER.split(text), partial(_replacement, values=values), budget)
    )


def render_json(data: bytes, values: Values, budget: Budget | None = None) -> bytes:
    """Substitute the placeholders in the string values of a JSON document, preserving all other
    bytes.

    Raises:
        SubstitutionError: A placeholder cannot be substituted, or `data` is not valid JSON.
        BudgetExceeded: The inserted values exceed `budget`.
    """
    pieces = _split_json(data)
    if len(pieces) == 1:
        return data
    return _unmask(b"".join(_substitute(pieces, partial(_json_replacement, values=values), budget)))


def _substitute[AnyStr: (bytes, str)](
    pieces: list[AnyStr], replace: Callable[[AnyStr], AnyStr], budget: Budget | None
) -> list[AnyStr]:
    """Replace the placeholders, which are at the odd indexes. The size budget is checked before
    building the output.
    """
    tokens = pieces[1::2]
    replacements: dict[AnyStr, AnyStr] = {}
    for token, count in Counter(tokens).items():
        replacements[token] = replace(token)
        if budget is not None:
            budget.take(count * len(replacements[token]))
    pieces[1::2] = map(replacements.__getitem__, tokens)
    return pieces


def _split_json(data: bytes) -> list[bytes]:
    """Split JSON into alternating text and placeholders, with escape sequences replaced using
    `_MASKS`.
    """
    _validate_json(data)
    if b"$" not in data and b"\\u0024" not in data:
        return [data]
    for escape, mask in _MASKS:
        data = data.replace(escape, mask)
    return _JSON_TOKEN.split(data)


def _unmask(data: bytes) -> bytes:
    for escape, mask in _MASKS:
        data = data.replace(mask, escape)
    return data


def _is_key(token: bytes) -> bool:
    return token.startswith(b'"') and token.endswith(b":")


def _decode_token(token: bytes) -> str:
    return msgspec.json.decode(b'"%s"' % _unmask(token.strip(b'"')), type=str)


def _json_replacement(token: bytes, *, values: Values) -> bytes:
    if _is_key(token):
        return token
    text = _decode_token(token)
    if values.get(text[2:-1]) is DEFERRED:
        name = _encode(text[2:-1])
        return DEFERRED_MARK + (name if token.startswith(b'"') else name[1:-1]) + DEFERRED_MARK
    if token.startswith(b'"'):
        return _encode(_value(text[2:-1], values))
    return _encode(_replacement(text, values=values))[1:-1]


def _replacement(token: str, *, values: Values) -> str:
    name = _name(token)
    if name is None:
        return "$("
    value = _value(name, values)
    if isinstance(value, dict | list):
        raise SubstitutionError(
            COMPOSITE.format(name, "an object" if isinstance(value, dict) else "an array")
        )
    return value if isinstance(value, str) else msgspec.json.encode(value).decode()


def _name(token: str) -> str | None:
    """Return the placeholder's name, or None for an escaped `$(`."""
    if token == "$$(":
        return None
    if not token.endswith(")"):
        raise SubstitutionError("'$(' is not closed by ')'; use '$$(' for a literal '$('")
    return token[2:-1]


def _value(name: str, values: Values) -> Any:
    if name in values:
        return values[name]
    parameter, fields = split_parameter(name)
    if parameter not in values:
        raise SubstitutionError(
            _unknown(name, [known for known in values if known not in RUN_NAMES])
        )
    value = values[parameter]
    for field in fields:
        if isinstance(value, list) and INDEX.fullmatch(field) and int(field) < len(value):
            value = value[int(field)]
        elif isinstance(value, dict) and field in value:
            value = value[field]
        else:
            raise SubstitutionError(
                f"{quote(name)} needs the field {field[:200]!r}; add it to the parameter"
            )
    return value


def _unknown(name: str, known: Collection[str]) -> str:
    available = ", ".join(sorted({*known, *RUN_NAMES}))
    return f"unknown placeholder '$({name})'; use one of {available}, or '$$(' for a literal '$('"


def _validate_json(data: bytes) -> None:
    try:
        data.decode()  # Decoding as Raw does not validate UTF-8.
        msgspec.json.decode(data, type=msgspec.Raw)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise InvalidJson(f"is not valid JSON ({error})") from None
    except RecursionError:
        raise InvalidJson(nesting.TOO_DEEP) from None


def _encode(value: Any) -> bytes:
    """Encode a value. It can hit the recursion limit here, even if it was decoded higher up."""
    try:
        return msgspec.json.encode(value)
    except RecursionError:
        raise InvalidJson(nesting.TOO_DEEP) from None
