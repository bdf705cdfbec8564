"""Builds a JSON decoder for a type annotation.

msgspec rejects a union of several classes anywhere in an annotation, and overflows the stack on a
recursive alias. Each such type, and each class that contains one, is replaced by a placeholder type
that is decoded separately.
"""

import contextlib
import types
import typing
from collections.abc import Callable
from typing import Annotated, Any

import msgspec

from anvilmq._codec import declared_types, models, type_hints

Decoder = Callable[[bytes], Any]


class _Placeholder(type):
    """The metaclass of types that stand for an unsupported annotation."""

    annotation: Any

    def __instancecheck__(cls, instance: object) -> bool:
        # msgspec checks the result of its decoding hook with isinstance.
        return True


@declared_types.cached
def document_decoder(annotation: Any) -> Decoder:
    """Return the decoder of a whole payload or result."""
    whole = decoder(annotation)
    members = declared_types.members(annotation)
    if members == [bytes]:
        return bytes
    if bytes in members and str in members:
        # Bytes are not sent as JSON, so a string must not be taken for their Base64 form.
        return decoder(_union([member for member in members if member is not bytes]))
    return whole


@declared_types.cached
def decoder(annotation: Any) -> Decoder:
    """Return a cached decoder. Creating one costs about as much as using it 100 times."""
    try:
        return _msgspec_decoder(annotation)
    except NameError as error:
        raise type_hints.unresolved_error(f"a field in {annotation}", error) from error
    except TypeError:
        origin, arguments = typing.get_origin(annotation), typing.get_args(annotation)
        if isinstance(annotation, (typing.ForwardRef, str)):
            # An alias without the `type` statement refers to itself by a name, but not to a module.
            return decoder(Any)
        if origin is Annotated and declared_types.contains_model(annotation):
            return models.decoder(annotation)
        if origin is Annotated:
            return decoder(arguments[0])
        if isinstance(annotation, types.UnionType):
            return _union_decoder(annotation)
        if declared_types.is_alias(annotation):
            return decoder(declared_types.expand(annotation))
        if declared_types.field_types(annotation):
            return _class_decoder(annotation)
        if origin is typing.Literal:
            return _literal_decoder(arguments)
        if origin is not None:
            supported = origin[tuple(map(_supported, arguments))]
            return msgspec.json.Decoder(supported, dec_hook=_decode_custom).decode
        raise


def _union(members: list[Any]) -> Any:
    return typing.Union[tuple(members)]  # noqa: UP007 - the number of members varies


def _msgspec_decoder(annotation: Any) -> Decoder:
    """Return msgspec's own decoder, or raise TypeError if it does not support the annotation."""
    for part in (annotation, *declared_types.parts(annotation)):
        if isinstance(part, (typing.ForwardRef, str)) or _is_unsupported_alias(part):
            raise TypeError(f"msgspec does not support {part}")
    return msgspec.json.Decoder(annotation, dec_hook=_decode_custom).decode


def _is_unsupported_alias(annotation: Any) -> bool:
    if not declared_types.is_alias(annotation):
        return False
    if len(typing.get_args(annotation)) > 1:
        return True  # msgspec binds them in the order of their use, and not of their declaration.
    # msgspec supports recursion only if it passes through a class.
    return annotation in declared_types.parts(annotation, into_classes=False)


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


def _literal_decoder(options: tuple[Any, ...]) -> Decoder:
    """Decode a Literal with options that msgspec does not support, such as members of an enum."""
    by_json = {msgspec.json.encode(option): option for option in options}

    def decode(data: bytes) -> Any:
        try:
            return by_json[msgspec.json.encode(msgspec.json.decode(data))]
        except KeyError:
            raise ValueError(f"expected one of {', '.join(map(repr, options))}") from None

    return decode


def _union_decoder(union: Any) -> Decoder:
    members = [
        member for member in declared_types.members(union) if member is not msgspec.UnsetType
    ]
    if any(map(declared_types.contains_model, members)):
        # Prefer pydantic, which picks the best-matching union member. It raises for members such as
        # msgspec structs.
        with contextlib.suppress(TypeError, RuntimeError):
            return models.decoder(union)
    candidates = [_Member(member) for member in members]

    def decode(data: bytes) -> Any:
        value, failures = msgspec.json.decode(data), []
        for candidate in sorted(candidates, key=lambda candidate: candidate.distance(value)):
            try:
                return decoder(candidate.annotation)(data)
            except (ValueError, msgspec.ValidationError) as error:
                failures.append(str(error))
        raise ValueError(f"no member of the union matches ({'; '.join(failures)})")

    return decode


class _Member:
    """One member of a union."""

    def __init__(self, annotation: Any) -> None:
        self.annotation = annotation
        [self._plain, *_] = declared_types.plain_members(annotation)
        cls = declared_types.class_of(self._plain)
        renamed = getattr(cls, "__struct_encode_fields__", None)
        self._keys = set(renamed or declared_types.field_types(self._plain))

    def distance(self, value: object) -> tuple[int, int]:
        """Return how badly the member fits a JSON value. The best member is tried first."""
        if isinstance(value, dict):
            # Unknown fields are ignored, so a member with few fields would also accept the data of
            # a larger one.
            return len(value.keys() - self._keys), len(self._keys - value.keys())
        if isinstance(value, (int, float)):
            # `float` and `Decimal` also accept an integer.
            return 0, type(value) is not self._plain
        return 0, len(self._keys)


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
        for name, hint in declared_types.field_types(annotation).items()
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
