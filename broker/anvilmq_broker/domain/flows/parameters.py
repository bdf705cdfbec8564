"""Validate a flow template's parameter declarations, and the values that a run passes for them."""

import difflib
import json
import re
from collections.abc import Collection, Sequence
from typing import Any, Final

import msgspec

from anvilmq_broker.domain import nesting
from anvilmq_broker.domain.errors import Rejection

MAX_INTEGER: Final = 2**53 - 1
_INTEGER: Final = 2
_NAME: Final = re.compile(r"[A-Za-z_][A-Za-z0-9_]{0,62}")


class ParameterType(msgspec.Struct, frozen=True):
    """A parameter type's name in error messages, and the Python types that it accepts."""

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
"""Maps the API's ParameterType numbers to types. An unspecified type (0) is treated as a string."""


class Parameter(msgspec.Struct, frozen=True, array_like=True, omit_defaults=True):
    """A parameter that a template declares.

    Attributes:
        type: The ParameterType number from the gRPC API.
        default_json: The default value, or None if the parameter is required.
        enum_json: The allowed values. If this is empty, any value is allowed.
    """

    name: str
    type: int = 0
    default_json: str | None = None
    description: str = ""
    enum_json: tuple[str, ...] = ()


def check(parameters: Sequence[Parameter], field: str = "parameters") -> Rejection | None:
    """Return a TEMPLATE_INVALID rejection for the first invalid declaration, if there is one."""
    seen: set[str] = set()
    for index, parameter in enumerate(parameters):
        path = f"{field}[{index}]"
        if not _NAME.fullmatch(parameter.name):
            return _invalid_declaration(
                f"{path}.name",
                "must be 1 to 63 letters, digits or underscores, and not start with a digit",
            )
        if parameter.name in seen:
            return _invalid_declaration(f"{path}.name", f"'{parameter.name}' is declared twice")
        seen.add(parameter.name)
        if parameter.type and parameter.type not in TYPES:
            return _invalid_declaration(f"{path}.type", "is not a known type")
        for value_path, text in _declared_values(parameter, path):
            if nesting.is_too_deep(text):
                return _invalid_declaration(value_path, nesting.TOO_DEEP)
            value = _decode(text)
            expected = f"must be {_type(parameter).name}"
            if value is _INVALID_JSON:
                return _invalid_declaration(value_path, f"{expected}, encoded as JSON")
            if not _has_type(parameter, value):
                remedy = "correct the value, or set the parameter's type"
                return _invalid_declaration(value_path, f"{expected}; {remedy}")
        default_json = parameter.default_json
        if default_json is not None and not _is_allowed(parameter, _decode(default_json)):
            return _invalid_declaration(
                f"{path}.default_json", f"must be one of {_allowed_values(parameter)}"
            )
    return None


def without_nulls(parameters: Sequence[Parameter], given_json: bytes) -> bytes:
    """Remove the nulls of parameters that have a default, so that it applies. No type of parameter
    accepts null.
    """
    try:
        given = msgspec.json.decode(given_json, type=dict[str, msgspec.Raw])
    except msgspec.DecodeError, RecursionError:
        return given_json
    optional = {parameter.name for parameter in parameters if parameter.default_json is not None}
    kept = {
        name: value
        for name, value in given.items()
        if name not in optional or bytes(value) != b"null"
    }
    return msgspec.json.encode(kept)


def is_null(rejection: Rejection, given_json: bytes) -> bool:
    """Return whether `bind` rejected a value because it is null."""
    given = _decode(given_json.decode()) if "expected" in rejection.metadata else None
    return isinstance(given, dict) and given.get(rejection.metadata["parameter"], "") is None


def bind(
    parameters: Sequence[Parameter], given_json: str, field: str = "parameters_json"
) -> dict[str, Any] | Rejection:
    """Return the value of each parameter with defaults applied, or a PARAMETER_INVALID rejection.

    `given_json` must be a JSON object or an empty string. Types are strict, so 3.0 is not an
    integer.
    """
    given = _decode(given_json or "{}")
    if not isinstance(given, dict):
        return _invalid_value(field, "", "must be a JSON object, such as {}")
    if (rejection := check_names(parameters, given, field)) is not None:
        return rejection
    bound: dict[str, Any] = {}
    for parameter in parameters:
        if parameter.name in given:
            value = given[parameter.name]
        else:
            # `check_names` has ensured that there is a default. Its type is still checked below,
            # because decoding deeply nested JSON can hit the recursion limit here even if it
            # succeeded when the template was saved.
            value = _decode(parameter.default_json or "")
        if not _has_type(parameter, value):
            # An int fails the type check of an integer parameter only if it is out of range.
            is_out_of_range = parameter.type == _INTEGER and type(value) is int
            remedy = ""
            if is_out_of_range:
                remedy = f", which must be between -{MAX_INTEGER} and {MAX_INTEGER}"
            expected = _type(parameter).name
            return _invalid_value(
                field, parameter.name, f"must be {expected}{remedy}", expected=expected
            )
        if not _is_allowed(parameter, value):
            return _invalid_value(
                field, parameter.name, f"must be one of {_allowed_values(parameter)}"
            )
        bound[parameter.name] = value
    return bound


def defaults_used(parameters: Sequence[Parameter], given_json: str) -> str:
    """Return a JSON object with the default of each parameter that `given_json` omits.

    `given_json` must already have been validated by `bind`.
    """
    defaults = {
        parameter.name: msgspec.Raw(parameter.default_json)
        for parameter in parameters
        if parameter.default_json is not None
    }
    given: dict[str, msgspec.Raw] = {}
    if defaults and given_json:
        given = msgspec.json.decode(given_json, type=dict[str, msgspec.Raw])
    applied = {name: value for name, value in defaults.items() if name not in given}
    return msgspec.json.encode(applied).decode()


def with_defaults(parameters: Sequence[Parameter], given_json: str) -> dict[str, object]:
    """Return the value of each parameter of a run, so that two runs can be compared."""
    defaults = json.loads(defaults_used(parameters, ""))
    return {**defaults, **json.loads(given_json or "{}")}


def check_names(
    parameters: Sequence[Parameter], given: Collection[str], field: str
) -> Rejection | None:
    """Return a PARAMETER_INVALID rejection for an unknown parameter or a missing required one."""
    declared = {parameter.name: parameter for parameter in parameters}
    for name in (name for name in given if name not in declared):
        similar = difflib.get_close_matches(name, declared, 1)
        hint = (
            f"did you mean '{similar[0]}'?"
            if similar
            else f"declared parameters: {', '.join(declared) or 'none'}"
        )
        return _invalid_value(field, name, f"is not a parameter of this template; {hint}")
    for parameter in parameters:
        if parameter.name not in given and parameter.default_json is None:
            return _invalid_value(
                field, parameter.name, f"is required and must be {_type(parameter).name}"
            )
    return None


def has_fields(parameter: Parameter) -> bool:
    """Return whether a parameter is an object or an array."""
    return _type(parameter).python in ((dict,), (list,))


def expects_string(rejection: Rejection) -> bool:
    """Return whether `bind` rejected a value because it is not a string."""
    return rejection.metadata.get("expected") == TYPES[1].name


def excludes(parameter: Parameter, options: Sequence[str]) -> str:
    """Describe a parameter's values if none equals any of these JSON scalars, or else return ""."""
    values = [
        int(value) if isinstance(value, float) and value.is_integer() else value
        for value in map(_decode, options)
    ]
    if not (typed := [value for value in values if _has_type(parameter, value)]):
        return _type(parameter).name
    return (
        ""
        if any(_is_allowed(parameter, value) for value in typed)
        else f"one of {', '.join(parameter.enum_json)}"
    )


def _declared_values(parameter: Parameter, path: str) -> list[tuple[str, str]]:
    texts = [(f"{path}.enum_json[{n}]", text) for n, text in enumerate(parameter.enum_json)]
    return (
        texts
        if parameter.default_json is None
        else [*texts, (f"{path}.default_json", parameter.default_json)]
    )


def _type(parameter: Parameter) -> ParameterType:
    return TYPES[parameter.type or 1]


def _has_type(parameter: Parameter, value: Any) -> bool:
    """Check a value's JSON type. Unlike in Python, a boolean is not an integer."""
    if isinstance(value, bool) or not isinstance(value, _type(parameter).python):
        return isinstance(value, bool) and _type(parameter).python == (bool,)
    return not isinstance(value, int) or parameter.type != _INTEGER or abs(value) <= MAX_INTEGER


def _is_allowed(parameter: Parameter, value: Any) -> bool:
    return not parameter.enum_json or value in [_decode(text) for text in parameter.enum_json]


def _allowed_values(parameter: Parameter) -> str:
    return ", ".join(parameter.enum_json)


def _decode(text: str) -> Any:
    """Decode JSON. If it is invalid or too deep, return a sentinel that matches no type."""
    try:
        return msgspec.json.decode(text)
    except msgspec.DecodeError, UnicodeDecodeError, UnicodeEncodeError, RecursionError:
        return _INVALID_JSON


_INVALID_JSON: Final = object()


def _invalid_declaration(field: str, message: str) -> Rejection:
    return Rejection("TEMPLATE_INVALID", f"{field}: {message}", field)


def _invalid_value(field: str, name: str, problem: str, **metadata: str) -> Rejection:
    message = f"{field}: {name + ' ' if name else ''}{problem}"
    return Rejection("PARAMETER_INVALID", message, field, {"parameter": name, **metadata})
