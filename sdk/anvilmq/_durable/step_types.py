"""Finds the type that a step's saved result is decoded to."""

import asyncio
import contextlib
import functools
import inspect
import typing
import uuid
import weakref
from collections.abc import Awaitable, Callable, Coroutine, Mapping
from datetime import date
from typing import Any, Final, NamedTuple

from anvilmq._codec import declared_types, type_hints

_UUID_FUNCTIONS: Final = (
    uuid.uuid1,
    uuid.uuid3,
    uuid.uuid4,
    uuid.uuid5,
    uuid.uuid6,
    uuid.uuid7,
    uuid.uuid8,
)
_UUID_FUNCTION_IDS: Final = frozenset(map(id, _UUID_FUNCTIONS))
_AWAITABLES: Final = (Awaitable, Coroutine, asyncio.Future, asyncio.Task)


class _Declaration(NamedTuple):
    """A function's return annotation.

    Attributes:
        is_generic: Whether the annotation depends on the call.
        parameters: The annotations of the parameters that have type variables.
    """

    annotation: Any
    is_generic: bool
    parameters: Mapping[str, Any]


_DECLARATIONS: Final[weakref.WeakKeyDictionary[Any, _Declaration]] = weakref.WeakKeyDictionary()


def return_type(
    fn: Callable[..., Any], args: tuple[Any, ...], kwargs: Mapping[str, Any], step: str
) -> Any:
    """Return the type of `fn(*args, **kwargs)`, or Any if it is not declared."""
    if not callable(fn):
        if inspect.iscoroutine(fn):
            fn.close()
        raise TypeError(
            f"step {step!r} needs a function, got {type(fn).__name__}. Write job.step(name, fn, *args)."
        )
    if isinstance(fn, functools.partial):
        return return_type(fn.func, (*fn.args, *args), {**fn.keywords, **kwargs}, step)
    if fn is asyncio.to_thread and args:
        return return_type(args[0], args[1:], kwargs, step)
    if isinstance(fn, type):
        return fn
    # The standard library has no annotations, and these are the values that handlers most often
    # need to keep.
    if id(fn) in _UUID_FUNCTION_IDS:
        return uuid.UUID
    owner = getattr(fn, "__self__", None)
    if isinstance(owner, type) and issubclass(owner, date) and inspect.isbuiltin(fn):
        return owner
    declaration = _declaration(fn, step)
    if not declaration.is_generic:
        return declaration.annotation
    variables = _bind_variables(fn, declaration, args, kwargs)
    return _substitute(declaration.annotation, variables)


def _declaration(fn: Callable[..., Any], step: str) -> _Declaration:
    function = getattr(fn, "__func__", fn)
    with contextlib.suppress(KeyError, TypeError):
        return _DECLARATIONS[function]
    try:
        annotation = type_hints.resolve(fn, "return", f"step {step!r}")
    except ValueError:  # Some built-in functions have no signature.
        return _Declaration(Any, is_generic=False, parameters={})
    if typing.get_origin(annotation) in _AWAITABLES:
        annotation = (typing.get_args(annotation) or [Any])[-1]
    is_generic = _is_generic(annotation)
    declaration = _Declaration(
        annotation, is_generic, _generic_parameters(fn) if is_generic else {}
    )
    with contextlib.suppress(TypeError):  # Not every callable can be hashed or weakly referenced.
        _DECLARATIONS[function] = declaration
    return declaration


def _is_generic(annotation: Any) -> bool:
    if annotation is typing.Self or declared_types.variables_of(annotation):
        return True
    return any(map(_is_generic, typing.get_args(annotation)))


def _generic_parameters(fn: Callable[..., Any]) -> dict[str, Any]:
    parameters = {}
    for name in type_hints.signature(fn).parameters:
        with contextlib.suppress(TypeError):  # The type is imported only for type checking.
            annotation = type_hints.resolve(fn, name, "")
            if declared_types.variables_of(annotation):
                parameters[name] = annotation
    return parameters


def _bind_variables(
    fn: Callable[..., Any],
    declaration: _Declaration,
    args: tuple[Any, ...],
    kwargs: Mapping[str, Any],
) -> dict[Any, Any]:
    """Return the values of the type variables that a call determines."""
    variables: dict[Any, Any] = {}
    if (owner := getattr(fn, "__self__", None)) is not None:
        owner_type = owner if isinstance(owner, type) else type(owner)
        variables = declared_types.class_variables(getattr(owner, "__orig_class__", owner_type))
        variables[typing.Self] = owner_type
    try:
        call = type_hints.signature(fn).bind(*args, **kwargs)
    except TypeError:
        return variables  # The call itself raises this error.
    call.apply_defaults()
    for name, annotation in declaration.parameters.items():
        for member in declared_types.members(annotation):
            variables |= _variables_from(member, call.arguments.get(name))
    return variables


def _variables_from(annotation: Any, argument: Any) -> dict[Any, Any]:
    """Match an argument with a parameter of the form `type[T]`, or of the form `T`."""
    if typing.get_origin(annotation) is type and argument is not None:
        [variable] = typing.get_args(annotation)
        return {variable: argument}
    # A value has lost the types of its items, so only a class with fields is informative.
    if isinstance(annotation, typing.TypeVar) and declared_types.field_types(type(argument)):
        return {annotation: type(argument)}
    return {}


def _substitute(annotation: Any, variables: Mapping[Any, Any]) -> Any:
    """Like `declared_types.substitute`, but also replace Self inside other types."""
    arguments = typing.get_args(annotation)
    if any(argument is typing.Self for argument in arguments):
        replaced = tuple(_substitute(argument, variables) for argument in arguments)
        return typing.get_origin(annotation)[replaced]
    return declared_types.substitute(annotation, variables)
