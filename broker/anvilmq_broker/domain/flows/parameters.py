"""The parameters of a flow template: what they may hold, and what a run gives them. Pure.

What lives elsewhere: where their values are put (substitution.py).
"""

from __future__ import annotations

import difflib
import re
from collections.abc import Sequence
from typing import Any, Final

import msgspec

from anvilmq_broker.domain.errors import Rejection

MAX_INTEGER: Final = 2**53 - 1
_INTEGER: Final = 2
_NAME: Final = re.compile(r"[A-Za-z_][A-Za-z0-9_]{0,62}")


class ParameterType(msgspec.Struct, frozen=True):
    """What a value of a type is called, and what it is in Python."""

    name: str
    python: tuple[type, ...]


TYPES: Final = {
    1: ParameterType("a string", (str,)),
    2: ParameterType("an integer", (int,)),
    3: ParameterType("a number", (int, float)),
    4: ParameterType("true or false", (bool,)),
    5: ParameterType("an object", (dict,)),
    6: ParameterType("an array", (list,)),
}
"""By number of the contract's ParameterType; 0, unspecified, is 1."""


class Parameter(msgspec.Struct, frozen=True, array_like=True, omit_defaults=True):
    """A declared parameter.

    type: key of TYPES, or 0. default_json: None: a run must give it. enum_json: the values allowed; empty: any.
    """

    name: str
    type: int = 0
    default_json: str | None = None
    description: str = ""
    enum_json: tuple[str, ...] = ()


def check(parameters: Sequence[Parameter], field: str = "parameters") -> Rejection | None:
    """Why these cannot be declared (TEMPLATE_INVALID with the path), or None."""
    seen: set[str] = set()
    for index, it in enumerate(parameters):
        path = f"{field}[{index}]"
        if not _NAME.fullmatch(it.name):
            return _invalid(f"{path}.name", "must be a letter or '_', then letters, digits, '_', at most 63 in all")
        if it.name in seen:
            return _invalid(f"{path}.name", f"'{it.name}' is declared twice")
        seen.add(it.name)
        if it.type and it.type not in TYPES:
            return _invalid(f"{path}.type", "is not a known type")
        for place, text in _texts(it, path):
            if not _fits(it, _decode(text)):
                return _invalid(place, f"must be JSON of the type: {_type(it).name}")
        if it.default_json is not None and not _is_allowed(it, _decode(it.default_json)):
            return _invalid(f"{path}.default_json", f"must be one of {_listed(it)}")
    return None


def bind(
    parameters: Sequence[Parameter], given_json: str, field: str = "parameters_json"
) -> dict[str, Any] | Rejection:
    """Value of each declared parameter by name, defaults filled in; or PARAMETER_INVALID with the parameter.

    given_json: a JSON object; empty: `{}`. Numbers are checked by their value: 3.0 is no integer.
    """
    given = _decode(given_json or "{}")
    if not isinstance(given, dict):
        return _refuse(field, "", "must be one JSON object, such as {}")
    declared = {it.name: it for it in parameters}
    for name in given:
        if name not in declared:
            near = difflib.get_close_matches(name, declared, 1)
            hint = f"; did you mean '{near[0]}'?" if near else f"; declared are {', '.join(declared) or 'none'}"
            return _refuse(field, name, f"is not a parameter of this template{hint}")
    bound: dict[str, Any] = {}
    for it in parameters:
        if it.name not in given and it.default_json is None:
            return _refuse(field, it.name, f"is required: give {_type(it).name}")
        # A default was checked when it was stored, but a few calls deeper it may be nested too deeply.
        value = given[it.name] if it.name in given else _decode(it.default_json or "")
        if not _fits(it, value):
            return _refuse(field, it.name, f"must be {_type(it).name}")
        if not _is_allowed(it, value):
            return _refuse(field, it.name, f"must be one of {_listed(it)}")
        bound[it.name] = value
    return bound


def _texts(it: Parameter, path: str) -> list[tuple[str, str]]:
    texts = [(f"{path}.enum_json[{n}]", text) for n, text in enumerate(it.enum_json)]
    return texts if it.default_json is None else [*texts, (f"{path}.default_json", it.default_json)]


def _type(it: Parameter) -> ParameterType:
    return TYPES[it.type or 1]


def _fits(it: Parameter, value: Any) -> bool:
    """A bool is an int in Python, not in JSON."""
    if isinstance(value, bool) or not isinstance(value, _type(it).python):
        return isinstance(value, bool) and _type(it).python == (bool,)
    return not isinstance(value, int) or it.type != _INTEGER or abs(value) <= MAX_INTEGER


def _is_allowed(it: Parameter, value: Any) -> bool:
    return not it.enum_json or value in [_decode(text) for text in it.enum_json]


def _listed(it: Parameter) -> str:
    return ", ".join(it.enum_json)


def _decode(text: str) -> Any:
    """An object of its own for what is no JSON, or is nested too deeply: it fits no type."""
    try:
        return msgspec.json.decode(text)
    except (msgspec.DecodeError, UnicodeDecodeError, UnicodeEncodeError, RecursionError):
        return _NOTHING


_NOTHING: Final = object()


def _invalid(field: str, message: str) -> Rejection:
    return Rejection("TEMPLATE_INVALID", f"{field}: {message}", field)


def _refuse(field: str, name: str, message: str) -> Rejection:
    return Rejection("PARAMETER_INVALID", f"{field}: {name + ' ' if name else ''}{message}", field, {"parameter": name})
