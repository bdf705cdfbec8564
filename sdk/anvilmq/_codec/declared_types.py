"""Looks inside type annotations: their aliases, union members, fields and type variables."""

import contextlib
import dataclasses
import functools
import sys
import types
import typing
from collections.abc import Callable, Mapping
from typing import Annotated, Any, Final

import msgspec

_MAX_PARTS: Final = 1_000
"""Ends the search of a generic type whose arguments grow at each level of recursion."""


def cached[T](function: Callable[..., T]) -> Callable[..., T]:
    """Cache a function that takes an annotation, whose metadata need not be hashable."""
    with_cache = functools.lru_cache(maxsize=1_024)(function)

    @functools.wraps(function)
    def call(*arguments: Any) -> T:
        try:
            hash(arguments)
        except TypeError:
            return function(*arguments)
        return with_cache(*arguments)

    return call


def is_alias(annotation: Any) -> bool:
    """Return whether the annotation was defined with the `type` statement, or its backport."""
    alias = typing.get_origin(annotation) or annotation
    return type(alias).__name__ == "TypeAliasType"


def expand(annotation: Any) -> Any:
    """Return the type that an alias stands for, or the annotation itself if it is not an alias.

    Raises NameError if the alias uses an undefined name.
    """
    while is_alias(annotation):
        annotation = _expand_once(annotation)
    return annotation


def _expand_once(annotation: Any) -> Any:
    alias = typing.get_origin(annotation) or annotation
    variables = _arguments_by_parameter(alias.__type_params__, typing.get_args(annotation))
    return substitute(_alias_value(alias), variables)


@functools.lru_cache(maxsize=1_024)
def _alias_value(alias: Any) -> Any:
    """Return an alias's value, with its quoted names evaluated."""
    module_names = getattr(sys.modules.get(alias.__module__), "__dict__", {})
    own_names = {named.__name__: named for named in (alias, *alias.__type_params__)}
    holder = types.SimpleNamespace(__annotations__={"value": alias.__value__})
    return typing.get_type_hints(holder, module_names, own_names, include_extras=True)["value"]


def _arguments_by_parameter(
    parameters: tuple[Any, ...], arguments: tuple[Any, ...]
) -> dict[Any, Any]:
    variables = dict(zip(parameters, arguments, strict=False))
    for parameter in parameters[len(arguments) :]:
        if getattr(parameter, "__default__", typing.NoDefault) is not typing.NoDefault:
            variables[parameter] = substitute(parameter.__default__, variables)
    return variables


def substitute(annotation: Any, variables: Mapping[Any, Any]) -> Any:
    """Replace the type variables in an annotation. Those without a value stay."""
    if isinstance(annotation, typing.TypeVar) or annotation is typing.Self:
        return variables.get(annotation, annotation)
    parameters = variables_of(annotation)
    if not any(parameter in variables for parameter in parameters):
        return annotation
    return annotation[tuple(variables.get(parameter, parameter) for parameter in parameters)]


def variables_of(annotation: Any) -> tuple[Any, ...]:
    """Return the type variables that an annotation uses."""
    if isinstance(annotation, typing.TypeVar):
        return (annotation,)
    if typing.get_origin(annotation):
        return tuple(getattr(annotation, "__parameters__", ()))
    # Pydantic makes `Page[T]` a class, and not a generic alias.
    return tuple(getattr(annotation, "__pydantic_generic_metadata__", {}).get("parameters", ()))


def members(annotation: Any) -> list[Any]:
    """Return the members of a union, also through aliases. Any other type is its only member."""
    annotation = expand(annotation)
    if typing.get_origin(annotation) is Annotated:
        inner = members(typing.get_args(annotation)[0])
        # Pydantic reads the metadata, which can name a union's discriminator.
        return [annotation] if len(inner) == 1 or any(map(contains_model, inner)) else inner
    if not isinstance(annotation, types.UnionType):
        return [annotation]
    return [inner for member in typing.get_args(annotation) for inner in members(member)]


def plain_members(annotation: Any) -> list[Any]:
    """Like `members`, but without `Annotated` and `NewType`, which no value has as its class."""
    plain = []
    for member in members(annotation):
        if typing.get_origin(member) is Annotated:
            plain += plain_members(typing.get_args(member)[0])
        elif isinstance(member, typing.NewType):
            plain += plain_members(member.__supertype__)
        else:
            plain.append(member)
    return plain


def class_of(annotation: Any) -> Any:
    """Return the class of an annotation's values, such as `list` for `list[int]`."""
    return dict if is_typed_dict(annotation) else typing.get_origin(annotation) or annotation


def is_typed_dict(annotation: Any) -> bool:
    return hasattr(typing.get_origin(annotation) or annotation, "__required_keys__")


def contains_model(annotation: Any) -> bool:
    """Return whether the annotation or one of its arguments is a pydantic type."""
    return hasattr(annotation, "__pydantic_validator__") or any(
        map(contains_model, typing.get_args(annotation))
    )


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
    variables = class_variables(annotation)
    return {name: substitute(hints[name], variables) for name in names}


def class_variables(annotation: Any) -> dict[Any, Any]:
    """Return the values of the type variables of a generic class and of its base classes."""
    cls = typing.get_origin(annotation) or annotation
    own = _arguments_by_parameter(getattr(cls, "__parameters__", ()), typing.get_args(annotation))
    inherited: dict[Any, Any] = {}
    for base in getattr(cls, "__orig_bases__", ()):
        if typing.get_origin(base) not in (None, typing.Generic, typing.Protocol):
            inherited |= class_variables(substitute(base, own))
    return inherited | own


def parts(annotation: Any, *, into_classes: bool = True) -> list[Any]:
    """Return the types that occur anywhere below an annotation.

    The annotation is among them only if it is recursive. The fields of pydantic models are left
    out, because pydantic decodes them.
    """
    reached = _direct_parts(annotation, into_classes=into_classes)
    for part in reached:
        if len(reached) > _MAX_PARTS:
            break
        inner = _direct_parts(part, into_classes=into_classes)
        reached += [new for new in inner if new not in reached]
    return reached


def _direct_parts(annotation: Any, *, into_classes: bool) -> list[Any]:
    if is_alias(annotation):
        return [_expand_once(annotation)]
    origin = typing.get_origin(annotation)
    if origin is typing.Literal:
        return []
    arguments = list(typing.get_args(annotation))
    if origin is Annotated:
        return arguments[:1]
    if into_classes and not hasattr(annotation, "model_fields"):
        # msgspec reports a name that is really undefined when it builds the decoder.
        with contextlib.suppress(NameError):
            arguments += field_types(annotation).values()
    return arguments
