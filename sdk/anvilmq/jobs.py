"""Job definitions. A `JobRef` can add jobs, and a `JobDef` also has the handler that runs them."""

from __future__ import annotations

import functools
import inspect
import sys
import types
import typing
from collections.abc import Callable, Coroutine, Iterator, Mapping
from typing import Any, Literal, Protocol, TypeVar, cast, overload

from anvilmq._jobs.specs import JobRef as JobRef  # noqa: PLC0414
from anvilmq._jobs.specs import Spec as Spec  # noqa: PLC0414
from anvilmq._producer.protocols import App
from anvilmq.context import Job

A = TypeVar("A")
R = TypeVar("R")

Isolation = Literal["none", "process"]


def check_isolation(isolation: str) -> None:
    """Raise ValueError unless this is a valid isolation mode."""
    if isolation not in typing.get_args(Isolation):
        raise ValueError(f'isolation must be "none" or "process", got {isolation!r}')


class ForeignJob(JobRef[A, R]):
    """A job whose handler is defined in another program."""

    def __init__(
        self,
        app: App,
        queue: str,
        name: str,
        defaults: Mapping[str, Any],
        payload_type: type[A],
        result_type: type[R],
    ) -> None:
        super().__init__(app, queue, name, defaults)
        self._payload_type = payload_type
        self._result_type = result_type

    @property
    def payload_type(self) -> type[A]:
        return self._payload_type

    @property
    def result_type(self) -> type[R]:
        return self._result_type


class JobDef(JobRef[A, R]):
    """A job type with a handler, created by the `Anvil.job` decorator.

    Attributes:
        fn: The handler function.
        is_async: Whether the handler is a coroutine function.
        no_retry_on: Exception types that fail the job without a retry.
        isolation: Where the handler runs, or None to use the worker's setting.
    """

    def __init__(
        self,
        app: App,
        queue: str,
        name: str,
        defaults: Mapping[str, Any],
        fn: Callable[[Job, A], Any],
        no_retry_on: tuple[type[BaseException], ...],
        isolation: Isolation | None = None,
    ) -> None:
        if isolation is not None:
            check_isolation(isolation)
        super().__init__(app, queue, name, defaults)
        self.fn = fn
        self.isolation = isolation
        self.is_async = inspect.iscoroutinefunction(fn)
        self.no_retry_on = no_retry_on
        self._args_name = _second_parameter(fn)
        self.__doc__ = fn.__doc__
        self.__module__ = getattr(fn, "__module__", self.__module__)
        self.__wrapped__ = fn

    @functools.cached_property
    def payload_type(self) -> type[A]:
        """The annotation of the handler's second parameter, or `Any` if it has none.

        Raises:
            TypeError: An annotation cannot be resolved.
        """
        return cast("type[A]", self._annotation(self._args_name))

    @functools.cached_property
    def result_type(self) -> type[R]:
        """The handler's return annotation, or `Any` if it has none.

        Raises:
            TypeError: An annotation cannot be resolved.
        """
        return cast("type[R]", self._annotation("return"))

    def _annotation(self, name: str) -> object:
        """Resolve one annotation on first use. The others may name types that are imported only for type checking."""
        signature = _signature(self.fn)
        annotation = signature.return_annotation if name == "return" else signature.parameters[name].annotation
        if annotation is signature.empty:
            return Any
        function = inspect.unwrap(self.fn.func if isinstance(self.fn, functools.partial) else self.fn)
        namespace = getattr(function, "__globals__", None) or getattr(inspect.getmodule(function), "__dict__", {})
        type_parameters = {parameter.__name__: parameter for parameter in getattr(function, "__type_params__", ())}
        holder = types.SimpleNamespace(__annotations__={name: annotation})
        try:
            return typing.get_type_hints(holder, namespace, type_parameters)[name]
        except (NameError, AttributeError, SyntaxError) as error:
            raise TypeError(
                f"cannot resolve a type annotation of handler {self.queue}/{self.name}: {error}. "
                "Define or import the type at module level, outside `if TYPE_CHECKING`"
            ) from error


class AsyncJob(JobDef[A, R]):
    """A JobDef with an async handler."""

    def __call__(self, job: Job, args: A) -> Coroutine[Any, Any, R]:
        """Call the handler directly, without a broker or retries."""
        return cast("Coroutine[Any, Any, R]", self.fn(job, args))


class PlainJob(JobDef[A, R]):
    """A JobDef with a sync handler, which workers run in a thread."""

    def __call__(self, job: Job, args: A) -> R:
        """Call the handler directly, without a broker or retries."""
        return cast("R", self.fn(job, args))


class Decorator(Protocol):
    """The type of the decorator that `Anvil.job` returns."""

    # An async handler matches both overloads, so this one must come first.
    @overload
    def __call__(  # type: ignore[overload-overlap]
        self, fn: Callable[[Job, A], Coroutine[Any, Any, R]], /
    ) -> AsyncJob[A, R]: ...
    @overload
    def __call__(self, fn: Callable[[Job, A], R], /) -> PlainJob[A, R]: ...


class Registry:
    """An app's job definitions, indexed by queue and name."""

    def __init__(self) -> None:
        self._jobs: dict[tuple[str, str], JobDef[Any, Any]] = {}

    def __iter__(self) -> Iterator[JobDef[Any, Any]]:
        return iter(self._jobs.values())

    def __len__(self) -> int:
        return len(self._jobs)

    def find(self, queue: str, name: str) -> JobDef[Any, Any] | None:
        """Return the matching definition, or None."""
        return self._jobs.get((queue, name))

    def add(self, job: JobDef[Any, Any]) -> None:
        """Register a definition. Raise ValueError if its queue and name are already registered."""
        earlier = self._jobs.setdefault((job.queue, job.name), job)
        if earlier is not job:
            raise ValueError(
                f"job {job.name!r} of queue {job.queue!r} is defined twice: {_handler_name(earlier)} and {_handler_name(job)};"
                " pass a different name= to one of them"
            )


def _signature(fn: Callable[..., Any]) -> inspect.Signature:
    if sys.version_info >= (3, 14):
        from annotationlib import Format

        # The default format evaluates every annotation.
        return inspect.signature(fn, annotation_format=Format.FORWARDREF)
    return inspect.signature(fn)


def _second_parameter(fn: Callable[..., Any]) -> str:
    kinds = inspect.Parameter
    positional = [
        parameter
        for parameter in _signature(fn).parameters.values()
        if parameter.kind in {kinds.POSITIONAL_ONLY, kinds.POSITIONAL_OR_KEYWORD}
    ]
    if len(positional) < 2 or any(parameter.default is kinds.empty for parameter in positional[2:]):
        raise TypeError(
            f"{getattr(fn, '__qualname__', fn)} must accept (job, args). Use `args: None` if there is no payload."
        )
    return positional[1].name


def _handler_name(job: JobDef[Any, Any]) -> str:
    return f"{job.fn.__module__}.{job.fn.__qualname__}"
