"""JSON encoding and decoding of pydantic models. Pydantic is optional, so it is imported only when
a model is used.
"""

import contextlib
import functools
from collections.abc import Callable, Collection, Iterator, Mapping
from typing import Any, Final

import msgspec

from anvilmq._codec import declared_types, unset_fields

_SECRET_MASK: Final = b'"**********"'


def encode(model: Any) -> bytes:
    """Serialize a model, and mark its unset fields."""
    data = _serialize(model)
    try:
        return unset_fields.mark(model, data)
    except msgspec.DecodeError:
        return data  # Pydantic can be configured to write NaN, which the receiver reports.


def _serialize(model: Any) -> bytes:
    """Serialize a model in a form that decodes to an equal model.

    The model's default JSON is preferred, because other consumers expect it and the broker compares
    those bytes when an idempotency key is reused. With aliases, computed fields or `Json` fields,
    the default JSON may not decode, so pydantic's `round_trip` output is tried next. Raises
    ValueError if the model has a secret, which pydantic would replace with asterisks.
    """
    serializer = model.__pydantic_serializer__
    default: bytes = serializer.to_json(model)
    if _SECRET_MASK in default:
        secret_path = next(_secret_paths(serializer.to_python(model)), None)
        if secret_path is not None:
            raise ValueError(
                f"{type(model).__name__}{secret_path} is a secret and would be stored as "
                "asterisks. Send a reference to it instead, or add a field_serializer that "
                "returns get_secret_value()"
            )
    alternatives = [
        serializer.to_json(model, round_trip=True, by_alias=by_alias) for by_alias in (False, True)
    ]
    candidates: list[bytes] = list(dict.fromkeys([default, *alternatives]))
    if len(candidates) == 1:
        return default
    readable = []
    for data in candidates:
        # Validators and __eq__ are user code and can raise anything.
        with contextlib.suppress(Exception):
            decoded = _read_back(model, data)
            readable.append(data)
            if decoded == model:
                return data
    # No encoding gave an equal model, which is normal with excluded fields, private attributes or
    # validators that transform their input. Use the first one that can be decoded.
    return readable[0] if readable else default


def _read_back(model: Any, data: bytes) -> object:
    def decode(candidate: bytes) -> object:
        return validate(type(model), msgspec.json.decode(candidate))

    try:
        return decode(data)
    except ValueError:
        return unset_fields.decode(unset_fields.mark(model, data), decode)


def validate(model_type: Any, value: object) -> object:
    """Build a model from parsed JSON."""
    if model_type.model_validate.__module__ != "pydantic.main":
        # The class overrides validation, as SQLModel does.
        return model_type.model_validate(value)
    try:
        # A strict model accepts a string for a UUID or datetime only in JSON mode.
        return decoder(model_type)(msgspec.json.encode(value))
    except ValueError as error:
        # Some custom types and validators work only in Python mode.
        try:
            return model_type.model_validate(value, by_name=True)
        except ValueError:
            raise error from None


@declared_types.cached
def decoder(annotation: Any) -> Callable[[bytes], Any]:
    """Return a JSON decoder that accepts both field names and aliases."""
    from pydantic import TypeAdapter

    return functools.partial(TypeAdapter(annotation).validate_json, by_name=True)


def _secret_paths(value: object, path: str = "") -> Iterator[str]:
    if hasattr(value, "get_secret_value"):
        yield path
    elif isinstance(value, Collection) and not isinstance(value, (str, bytes)):
        for key, item in value.items() if isinstance(value, Mapping) else enumerate(value):
            yield from _secret_paths(item, f"{path}.{key}")
