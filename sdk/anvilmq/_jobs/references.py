"""`Reference`, which `anvilmq.graphs` exports, and the encoding of values that contain
references.
"""

import re
from collections.abc import Mapping
from typing import Any, Final, NamedTuple, NoReturn

import msgspec

from anvilmq import _codec, errors
from anvilmq._codec import checked

_FIELD: Final = re.compile(r'[^.()"\\\x00-\x1f]+')
_JSON_STRING: Final = re.compile(rb'("[^"\\]*(?:\\.[^"\\]*)*")(\s*:)?')
_MARK: Final = b"\x00"
"""Encloses a reference while a value is being encoded. JSON cannot contain this byte."""

Scalar = str | int | float | bool | None

_BOOLEAN_USE: Final = (
    "a condition has no value until the flow runs, so `and`, `or`, `not` and `if` cannot evaluate it. "
    "Use when=[first, second] or when=AnyOf(first, second), and compare with None to test for an absent condition."
)


class Condition(NamedTuple):
    """The `when` option of a step. Create one with `Reference.is_in` or `Reference.not_in`."""

    value: Reference
    options: tuple[Scalar, ...]
    negated: bool

    def __bool__(self) -> bool:
        raise TypeError(_BOOLEAN_USE)


class Bound(NamedTuple):
    """A condition on a number. Create one with `Reference.greater_than` or
    `Reference.less_than`.
    """

    value: Reference
    limit: float | Reference
    is_upper: bool

    def __bool__(self) -> bool:
        raise TypeError(_BOOLEAN_USE)


class Reference:
    """A value that the broker fills in before a step starts, such as the result of an earlier step.

    Index it to refer to a field or an array element, as in `listing.result["files"][0]`.
    """

    __slots__ = ("_name",)

    def __init__(self, name: str) -> None:
        self._name = name

    def __repr__(self) -> str:
        return f"<reference to {self._name}>"

    def __getitem__(self, field: str | int) -> Reference:
        if not self._name.startswith(("steps.", "item", "flow.errors", "params.")):
            raise TypeError(f"{self!r} cannot be indexed. Only results, items and parameters can.")
        is_index = type(field) is int and field >= 0
        if not is_index and not (isinstance(field, str) and _FIELD.fullmatch(field)):
            raise ValueError(
                f'a field must be an index from 0, or a name without . ( ) " or \\, got {field!r}'
            )
        return Reference(f"{self._name}.{field}")

    def _unavailable(self, *_: object) -> NoReturn:
        raise TypeError(
            f"{self!r} has no value until the flow runs. Pass it as a whole value in a step's payload."
        )

    # These would otherwise silently send the repr, always be true, or index forever.
    __str__ = __format__ = __bool__ = __iter__ = _unavailable

    def is_in(self, *options: Scalar) -> Condition:
        """Return a condition that runs a step only if the value equals one of the options.

        Args:
            *options: Up to 64 strings, numbers, booleans or None.
        """
        return Condition(self, options, negated=False)

    def not_in(self, *options: Scalar) -> Condition:
        """Return a condition that skips a step if the value equals one of the options.

        Args:
            *options: Up to 64 strings, numbers, booleans or None.
        """
        return Condition(self, options, negated=True)

    def greater_than(self, limit: float | Reference) -> Bound:
        """Return a condition that runs a step only if the value exceeds a limit.

        Any value but a number fails the step.

        Args:
            limit: A number, or a reference to one.
        """
        return Bound(self, limit, is_upper=False)

    def less_than(self, limit: float | Reference) -> Bound:
        """Like `greater_than`, for a value that must be below the limit.

        Args:
            limit: A number, or a reference to one.
        """
        return Bound(self, limit, is_upper=True)


def encode(value: Any) -> tuple[bytes, bool]:
    """Return a value as JSON in the syntax of steps, and whether it contains references. Raises
    PayloadInvalid.
    """

    def mark(custom: object) -> object:
        if isinstance(custom, Reference):
            return msgspec.Raw(_MARK + custom._name.encode() + _MARK)  # noqa: SLF001
        if isinstance(getattr(custom, "result", None), Reference):
            raise TypeError(
                f"{custom!r} is not a value. Pass step.result, or list the step in depends_on"
            )
        return _codec.encode_custom(custom)

    try:
        pieces = msgspec.json.encode(value, enc_hook=mark).split(_MARK)
    except (TypeError, ValueError, OverflowError, RecursionError) as error:
        raise errors.PayloadInvalid(
            "$", f"{type(value).__name__} cannot be encoded: {error}"
        ) from error
    pieces[::2] = map(escape, pieces[::2])
    pieces[1::2] = [b'"$(%s)"' % name for name in pieces[1::2]]
    data = b"".join(pieces)
    checked.check_untyped(value, data)
    return data, len(pieces) > 1


def encode_parameters(parameters: Mapping[str, Any]) -> str:
    """Return a scheduler's parameters as JSON. Unlike `encode`, this keeps placeholders in text."""

    def to_placeholder(custom: object) -> object:
        if isinstance(custom, Reference):
            return f"$({custom._name})"  # noqa: SLF001
        return _codec.encode_custom(custom)

    data = msgspec.json.encode(dict(parameters), enc_hook=to_placeholder)
    checked.check_untyped(parameters, data)
    return data.decode()


def escape(data: bytes) -> bytes:
    """Keep the broker from treating `$(` in JSON as a placeholder."""
    if b"$(" not in data:
        return data
    # The broker does not scan object keys, which are the strings before a colon.
    return _JSON_STRING.sub(
        lambda match: match[0] if match[2] else match[1].replace(b"$(", b"$$("), data
    )
