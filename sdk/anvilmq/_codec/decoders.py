"""Builds a JSON decoder for a type annotation.

msgspec rejects a union of several classes anywhere in an annotation. Each such union, and each
class that contains one, is replaced by a placeholder type that is decoded separately.
"""

from __future__ import annotations

import contextlib
import dataclasses
import functools
import types
import typing
from collections.abc import Callable
from typing import Annotated, Any

import msgspec

from anvilmq._codec import models, type_hints

Decoder = Callable[[bytes], Any]


class _Placeholder(type):
    """The metaclass of types that stand for an unsupported annotation."""

    annotation: Any

    def __instancecheck__(cls, instance: object) -> bool:
        # msgspec checks the result of its decoding hook with isinstance.
        return True


@functools.lru_cache(maxsize=1_024)
def decoder(annotation: Any) -> Decoder:
    """Return a cached decoder. Creating one costs about as much as using it 100 times."""
    try:
        return _msgspec_decoder(annotation)
    except NameError as error:
        raise type_hints.unresolved_error(f"a field in {annotation}", error) from error
    except TypeError:
        origin, arguments = typing.get_origin(annotation), typing.get_args(annotation)
        if origin is Annotated and models.contains_model(annotation):
            return models.decoder(annotation)
        if origin is Annotated:
            return decoder(arguments[0])
        if union_members(annotation):
            return _union_decoder(annotation)
        if hasattr(annotation, "__value__"):  # An alias defined with the `type` statement.
            return decoder(annotation.__value__)
        if field_types(annotation):
            return _class_decoder(annotation)
        if origin is not None:
            return _msgspec_decoder(origin[tuple(map(_supported, arguments))])
        raise


def union_members(annotation: Any) -> tuple[Any, ...]:
    """Return the members of a union, or an empty tuple for any other annotation."""
    return typing.get_args(annotation) if isinstance(annotation, types.UnionType) else ()


def field_types(annotation: Any) -> dict[str, Any]:
    """Return the annotations of a class's fields, or an empty dict if the annotation is not a class
    with fields.
    """
    cls: Any = typing.get_origin(annotation) or annotation
    if not isinstance(cls, type):
        return {}
    if issubclass(cls, msgspec.Struct):
        return {field.name: field.type for field in msgspec.structs.fields(annotation)}
    if hasattr(cls, "model_fields"):
        return {name: field.annotation for name, field in cls.model_fields.items()}
    if not (dataclasses.is_dataclass(cls) or issubclass(cls, (dict, tuple))):
        return {}
    hints = typing.get_type_hints(cls, include_extras=not issubclass(cls, dict))
    names = (
        [field.name for field in dataclasses.fields(cls)]
        if dataclasses.is_dataclass(cls)
        else list(hints)
    )
    variables = dict(
        zip(getattr(cls, "__parameters__", ()), typing.get_args(annotation), strict=False)
    )
    return {name: _substitute(hints[name], variables) for name in names}


def _substitute(annotation: Any, variables: dict[Any, Any]) -> Any:
    if isinstance(annotation, typing.TypeVar):
        return variables.get(annotation, annotation)
    if typing.get_origin(annotation) and (parameters := getattr(annotation, "__parameters__", ())):
        return annotation[tuple(variables.get(parameter, parameter) for parameter in parameters)]
    return annotation


def _msgspec_decoder(annotation: Any) -> Decoder:
    return msgspec.json.Decoder(annotation, dec_hook=_decode_custom).decode


def _decode_custom(cls: type, value: object) -> object:
    if isinstance(cls, _Placeholder):
        return decoder(cls.annotation)(msgspec.json.encode(value))
    if hasattr(cls, "model_validate"):
        return models.validate(cls, value)
    if cls is object:
        return value
    if value is not None and issubclass(cls, type(value)):
        return cls(value)  # type: ignore[call-arg]  # A subclass of a JSON type, such as OrderedDict.
    raise TypeError(f"type {cls.__qualname__} cannot be decoded")


def _supported(annotation: Any) -> Any:
    """Return the annotation if msgspec supports it, and a placeholder otherwise."""
    try:
        if annotation is not ...:
            _msgspec_decoder(annotation)
    except TypeError:
        return _Placeholder("Placeholder", (), {"annotation": annotation})
    return annotation


def _union_decoder(union: Any) -> Decoder:
    if models.contains_model(union):
        # Prefer pydantic, which picks the best-matching union member. It raises for members such as
        # msgspec structs.
        with contextlib.suppress(TypeError, RuntimeError):
            return models.decoder(union)
    members = [member for member in union_members(union) if member is not msgspec.UnsetType]
    # Unknown fields are ignored, so a member with few fields would also accept the data of a larger
    # one.
    fields = {member: field_types(member).keys() for member in members}

    def decode(data: bytes) -> Any:
        value, failures = msgspec.json.decode(data), []
        keys = value.keys() if isinstance(value, dict) else set()
        for member in sorted(members, key=lambda member: len(fields[member] ^ keys)):
            try:
                return decoder(member)(data)
            except (ValueError, msgspec.ValidationError) as error:
                failures.append(str(error))
        raise ValueError(f"no member of the union matches ({'; '.join(failures)})")

    return decode


def _class_decoder(annotation: Any) -> Decoder:
    """Decode the fields into a temporary struct, and pass those that are present to the class."""
    cls = typing.get_origin(annotation) or annotation
    options: dict[str, Any] = {"array_like": issubclass(cls, tuple)}
    if issubclass(cls, msgspec.Struct):
        names = ("array_like", "tag", "tag_field", "forbid_unknown_fields")
        options = {name: getattr(cls.__struct_config__, name) for name in names}
        options["rename"] = {field.name: field.encode_name for field in msgspec.structs.fields(cls)}
    required = getattr(cls, "__required_keys__", ())
    fields = [
        (name, _supported(hint), msgspec.NODEFAULT if name in required else msgspec.UNSET)
        for name, hint in field_types(annotation).items()
    ]
    decode_fields = _msgspec_decoder(
        msgspec.defstruct(cls.__name__, fields, kw_only=True, **options)
    )
    not_in_init = {
        name for name, field in getattr(cls, "__dataclass_fields__", {}).items() if not field.init
    }

    def decode(data: bytes) -> Any:
        values = msgspec.structs.asdict(decode_fields(data))
        present = {name for name, value in values.items() if value is not msgspec.UNSET}
        try:
            instance = cls(
                **{name: values[name] for name in values if name in present - not_in_init}
            )
        except TypeError as error:
            raise ValueError(str(error)) from error
        for name in present & not_in_init:
            object.__setattr__(instance, name, values[name])
        return instance

    return decode
