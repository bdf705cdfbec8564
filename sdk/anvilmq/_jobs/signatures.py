"""Checks a handler's signature, which can omit the job, the payload or both."""

import functools
import inspect
import re
import typing
from collections.abc import Callable
from typing import Any, Final, NamedTuple

from anvilmq._codec import declared_types, type_hints
from anvilmq._durable.api import DurableCalls

_JOB_NAME: Final = re.compile(r"^_|^j$|(job|task|self|ctx|context)(?!.*_(id|name|type)s?$)")


class Signature(NamedTuple):
    """Whether a handler takes the job, and the name of its payload parameter if it has one."""

    takes_job: bool
    payload_name: str | None

    @property
    def is_complete(self) -> bool:
        return self.takes_job and self.payload_name is not None

    def adapt(self, fn: Callable[..., Any]) -> Callable[[Any, Any], Any]:
        """Return a function that takes `(job, args)` and calls the handler."""
        if self.is_complete:
            return fn
        wanted = slice(0 if self.takes_job else 1, 2 if self.payload_name else 1)
        return functools.wraps(fn)(lambda *arguments: fn(*arguments[wanted]))


def positional(fn: Callable[..., Any]) -> list[inspect.Parameter]:
    kinds = (inspect.Parameter.POSITIONAL_ONLY, inspect.Parameter.POSITIONAL_OR_KEYWORD)
    return [
        parameter
        for parameter in type_hints.signature(fn).parameters.values()
        if parameter.kind in kinds
    ]


def read(fn: Callable[..., Any]) -> Signature:
    """Return a handler's signature. Raise TypeError if a worker could not call it."""
    kinds, name = inspect.Parameter, getattr(fn, "__qualname__", fn)
    parameters = type_hints.signature(fn).parameters.values()
    named = positional(fn)
    others = named[2:]
    if len(named) < 2:
        others = [
            item for item in parameters if item.kind in {kinds.VAR_POSITIONAL, kinds.KEYWORD_ONLY}
        ]
    if any(item.default is kinds.empty for item in others):
        raise TypeError(
            f"{name} must accept (job, args), (job), (args) or no arguments. Pass several values in one dataclass or"
            " dictionary."
        )
    if not named:
        return Signature(False, None)
    if len(named) == 1:
        return Signature(True, None) if _is_job(fn, named[0]) else Signature(False, named[0].name)
    if not _may_be_a_job(fn, named[0]):
        raise TypeError(
            f"{name} would receive the Job as {named[0].name!r} and the whole payload as {named[1].name!r}. Define"
            " it as (job: Job, args), and pass several values in one dataclass or dictionary."
        )
    return Signature(True, named[1].name)


def _is_job(fn: Callable[..., Any], parameter: inspect.Parameter) -> bool:
    """Decide by the annotation, or by the name if there is none. An application can have its own
    class named Job.
    """
    if parameter.annotation is parameter.empty:
        return parameter.name.lstrip("_") == "job"
    try:
        annotation = type_hints.resolve(fn, parameter.name, "")
    except TypeError:  # It is imported only for type checking, or is defined later.
        text = getattr(parameter.annotation, "__forward_arg__", parameter.annotation)
        return re.fullmatch(r"['\"]?(anvilmq\.)?Job['\"]?", str(text)) is not None
    if annotation is Any:
        return parameter.name.lstrip("_") == "job"
    members = declared_types.plain_members(annotation)
    return any(type(member) is type and issubclass(member, DurableCalls) for member in members)


def _may_be_a_job(fn: Callable[..., Any], parameter: inspect.Parameter) -> bool:
    """Return whether the first of two parameters can be meant for the job."""
    has_job_name = _JOB_NAME.search(parameter.name) is not None
    if parameter.annotation is parameter.empty:
        return has_job_name
    if "Job" in str(parameter.annotation):
        return True  # An application may describe the job with a class of its own.
    try:
        annotation = type_hints.resolve(fn, parameter.name, "")
    except TypeError:  # It is imported only for type checking, or is defined later.
        return has_job_name
    return any(map(_accepts_job, declared_types.plain_members(annotation)))


def _accepts_job(annotation: Any) -> bool:
    cls = declared_types.class_of(annotation)
    if cls in (Any, object) or not isinstance(cls, type):
        return cls is not typing.Literal
    return typing.is_protocol(cls) or issubclass(cls, DurableCalls)
