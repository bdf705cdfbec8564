"""Job definitions. A `JobRef` can add jobs, and a `JobDef` also has the handler that runs them."""

import copy
import functools
import inspect
import sys
import typing
from collections.abc import Callable, Coroutine, Iterable, Iterator, Mapping, Sequence
from typing import Any, Final, Literal, Protocol, cast, overload

from anvilmq._codec import type_hints
from anvilmq._jobs import signatures
from anvilmq._jobs.specs import JobRef as JobRef  # noqa: PLC0414
from anvilmq._jobs.specs import Spec as Spec  # noqa: PLC0414
from anvilmq._producer.protocols import App
from anvilmq.context import Job

Isolation = Literal["none", "process"]
ExceptionTypes = type[BaseException] | Sequence[type[BaseException]]
FailureCallback = Callable[[Job, Any, BaseException], object]

ANY_NAME: Final = "*"
"""A wildcard job name, which a registry resolves if it can run unregistered jobs on the queue."""


def check_isolation(isolation: str) -> None:
    """Raise ValueError unless this is a valid isolation mode."""
    if isolation not in typing.get_args(Isolation):
        raise ValueError(f'isolation must be "none" or "process", got {isolation!r}')


class ForeignJob[A, R](JobRef[A, R]):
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


class JobDef[A, R](JobRef[A, R]):
    """A job type with a handler, created by the `Anvil.job` decorator.

    Attributes:
        fn: The handler, as a function that takes `(job, args)`.
        is_async: Whether the handler is a coroutine function.
        no_retry_on: Exception types that fail the job without a retry.
        retry_on: The only exception types that are retried, or None for all types.
        queues: Every queue that the handler serves.
        aliases: Further job names that the handler runs. New jobs never have them.
        isolation: Where the handler runs, or None to use the worker's setting.
        ignore_result: Whether the handler's return value is discarded.
        strict: Whether the strict rules for durable handlers apply.
        on_final_failure: The function that is called when a job has failed and will not be retried,
            if any.
    """

    def __init__(
        self,
        app: App,
        queue: str,
        name: str,
        defaults: Mapping[str, Any],
        fn: Callable[..., Any],
        no_retry_on: tuple[type[BaseException], ...],
        isolation: Isolation | None = None,
        *,
        retry_on: tuple[type[BaseException], ...] | None = None,
        extra_queues: Sequence[str] = (),
        aliases: Sequence[str] = (),
        ignore_result: bool = False,
        strict: bool = True,
        on_final_failure: FailureCallback | None = None,
    ) -> None:
        if on_final_failure is not None:
            _check_failure_callback(on_final_failure)
        if isolation is not None:
            check_isolation(isolation)
        super().__init__(app, queue, name, defaults)
        signature = signatures.read(fn)
        self.fn: Callable[[Job, A], Any] = signature.adapt(fn)
        self.ignore_result = ignore_result
        self.strict = strict
        self.on_final_failure = on_final_failure
        self.isolation = isolation
        self.is_async = inspect.iscoroutinefunction(fn)
        self.no_retry_on = no_retry_on
        self.retry_on = retry_on
        self.queues = tuple(dict.fromkeys([queue, *extra_queues]))
        self.aliases = tuple(aliases)
        self._annotations: dict[str, object] = {}  # The copies for its aliases share this.
        self._args_name = signature.payload_name
        self._needs_payload = signature.payload_name is not None
        self.__doc__ = fn.__doc__
        self.__module__ = getattr(fn, "__module__", self.__module__)
        self.__wrapped__ = fn

    @functools.cached_property
    def payload_type(self) -> type[A]:
        """The annotation of the handler's payload parameter, or `Any` if it has none.

        Raises:
            TypeError: An annotation cannot be resolved.
        """
        return cast("type[A]", self._annotation(self._args_name) if self._args_name else Any)

    @functools.cached_property
    def result_type(self) -> type[R]:
        """The handler's return annotation, or `Any` if it has none.

        Raises:
            TypeError: An annotation cannot be resolved.
        """
        return cast("type[R]", Any if self.ignore_result else self._annotation("return"))

    def _check_queue(self, queue: str) -> None:
        if queue not in self.queues:
            raise ValueError(
                f"queue: {self.name} has no handler on {queue!r}. Define it with extra_queues=[{queue!r}]."
            )

    def _annotation(self, name: str) -> object:
        if name not in self._annotations:
            owner = f"handler {self.queue}/{self.name}"
            self._annotations[name] = type_hints.resolve(self.__wrapped__, name, owner)
        return self._annotations[name]


class AsyncJob[A, R](JobDef[A, R]):
    """A JobDef with an async handler."""

    def __call__(self, job: Job, args: A) -> Coroutine[Any, Any, R]:
        """Call the handler directly, without a broker or retries."""
        return cast("Coroutine[Any, Any, R]", self.fn(job, args))


class PlainJob[A, R](JobDef[A, R]):
    """A JobDef with a sync handler, which workers run in a thread."""

    def __call__(self, job: Job, args: A) -> R:
        """Call the handler directly, without a broker or retries."""
        return cast("R", self.fn(job, args))


class ShortJob[A, R, **P, T](JobDef[A, R]):
    """A JobDef whose handler omits the job, the payload or both."""

    def __call__(self, *args: P.args, **kwargs: P.kwargs) -> T:
        """Call the handler directly with its own parameters, without a broker or retries."""
        return cast("T", self.__wrapped__(*args, **kwargs))


class Decorator(Protocol):
    """The type of the decorator that `Anvil.job` returns."""

    # An async handler matches both overloads, so this one must come first.
    @overload
    def __call__[A, R](  # type: ignore[overload-overlap]
        self, fn: Callable[[Job, A], Coroutine[Any, Any, R]], /
    ) -> AsyncJob[A, R]: ...
    @overload
    def __call__[A, R](self, fn: Callable[[Job, A], R], /) -> PlainJob[A, R]: ...
    @overload
    def __call__[R](  # type: ignore[overload-overlap]
        self, fn: Callable[[Job], Coroutine[Any, Any, R]], /
    ) -> ShortJob[None, R, [Job], Coroutine[Any, Any, R]]: ...
    @overload
    def __call__[R](self, fn: Callable[[Job], R], /) -> ShortJob[None, R, [Job], R]: ...
    @overload
    def __call__[A, R](
        self, fn: Callable[[A], Coroutine[Any, Any, R]], /
    ) -> ShortJob[A, R, [A], Coroutine[Any, Any, R]]: ...
    @overload
    def __call__[A, R](self, fn: Callable[[A], R], /) -> ShortJob[A, R, [A], R]: ...
    @overload
    def __call__[R](
        self, fn: Callable[[], Coroutine[Any, Any, R]], /
    ) -> ShortJob[None, R, [], Coroutine[Any, Any, R]]: ...
    @overload
    def __call__[R](self, fn: Callable[[], R], /) -> ShortJob[None, R, [], R]: ...


class Registry:
    """An app's job definitions, indexed by queue and name.

    Attributes:
        resolvers: Functions that supply a definition for a queue and name that is not registered.
            They must not block.
    """

    def __init__(self) -> None:
        self.resolvers: list[Callable[[str, str], JobDef[Any, Any] | None]] = []
        self._jobs: dict[tuple[str, str], JobDef[Any, Any]] = {}

    def __iter__(self) -> Iterator[JobDef[Any, Any]]:
        return iter(self._jobs.values())

    def __len__(self) -> int:
        return len(self._jobs)

    def get(self, queue: str, name: str) -> JobDef[Any, Any] | None:
        """Return the registered definition, or None."""
        return self._jobs.get((queue, name))

    def find(self, queue: str, name: str) -> JobDef[Any, Any] | None:
        """Return the registered definition, or one from a resolver, or None."""
        return self._jobs.get((queue, name)) or next(
            filter(None, (find(queue, name) for find in self.resolvers)), None
        )

    def add(self, job: JobDef[Any, Any]) -> None:
        """Register a definition under each of its queues and names.

        Raise ValueError if one is already registered.
        """
        keys = [(queue, name) for queue in job.queues for name in (job.name, *job.aliases)]
        for queue, name in keys:
            earlier = self.get(queue, name)
            if (
                earlier is not None
                and self.get(job.queue, job.name) is not job
                and not _redefines(job, earlier)
            ):
                remedy = (
                    "remove the alias"
                    if name in (*job.aliases, *earlier.aliases)
                    else "pass a different name= to one of them"
                )
                raise ValueError(
                    f"job {name!r} of queue {queue!r} is defined twice: {_handler_name(earlier)} and"
                    f" {_handler_name(job)}; {remedy}"
                )
        for key in keys:
            served = self._jobs[key] = job if key == (job.queue, job.name) else copy.copy(job)
            served.queue, served.name = key


def exception_types(option: str, value: ExceptionTypes) -> tuple[type[BaseException], ...]:
    """Return an option's exception classes as a tuple.

    Raise TypeError if it holds anything else.
    """
    classes: tuple[Any, ...] = (
        tuple(value) if isinstance(value, Iterable) and not isinstance(value, type) else (value,)
    )
    if not all(isinstance(item, type) and issubclass(item, BaseException) for item in classes):
        raise TypeError(
            f"{option} must be a list of exception classes, such as [ValueError], got {value!r}"
        )
    return classes


def _check_failure_callback(callback: FailureCallback) -> None:
    try:
        type_hints.signature(callback).bind(None, None, None)
    except TypeError:
        raise TypeError(
            f"on_final_failure must be a function that accepts (job, args, error), got {callback!r}"
        ) from None


def _redefines(job: JobDef[Any, Any], earlier: JobDef[Any, Any]) -> bool:
    """Return whether a notebook or an interactive interpreter is running the same definition
    again.
    """
    namespace = getattr(inspect.unwrap(job.fn), "__globals__", {})
    interactive = namespace.get("__name__") == "__main__" and (
        "__file__" not in namespace or hasattr(sys, "ps1")
    )
    return interactive and _handler_name(job) == _handler_name(earlier)


def _handler_name(job: JobDef[Any, Any]) -> str:
    return f"{job.fn.__module__}.{job.fn.__qualname__}"
