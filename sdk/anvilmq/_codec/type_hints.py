"""Reads the type annotations of user functions."""

from __future__ import annotations

import functools
import inspect
import types
import typing
from annotationlib import Format
from collections.abc import Callable
from typing import Any

from anvilmq._codec import declared_types


def signature(fn: Callable[..., Any]) -> inspect.Signature:
    # The default format evaluates every annotation.
    return inspect.signature(fn, annotation_format=Format.FORWARDREF)


def resolve(fn: Callable[..., Any], name: str, owner: str) -> Any:
    """Resolve the annotation of one parameter, or of "return". The others may be imported only for
    type checking.

    Raises:
        TypeError: The annotation cannot be resolved. `owner` names the function in the message.
    """
    declared = signature(fn)
    annotation = (
        declared.return_annotation if name == "return" else declared.parameters[name].annotation
    )
    if annotation is declared.empty:
        return Any
    function = inspect.unwrap(fn.func if isinstance(fn, functools.partial) else fn)
    namespace = getattr(function, "__globals__", None) or getattr(
        inspect.getmodule(function), "__dict__", {}
    )
    type_parameters = {
        parameter.__name__: parameter for parameter in getattr(function, "__type_params__", ())
    }
    holder = types.SimpleNamespace(__annotations__={name: annotation})
    try:
        resolved = typing.get_type_hints(holder, namespace, type_parameters)[name]
        return declared_types.expand(resolved)
    except (NameError, AttributeError, SyntaxError) as error:
        raise unresolved_error(owner, error) from error


def unresolved_error(owner: str, error: Exception) -> TypeError:
    """Return the error for an annotation of `owner` that could not be evaluated."""
    return TypeError(
        f"cannot resolve a type annotation of {owner}: {error}. "
        "Define or import the type at module level, outside `if TYPE_CHECKING`"
    )
