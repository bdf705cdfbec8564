"""The `Anvil` application object."""

import functools
import inspect
import os
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Unpack, cast, overload

from anvilmq import bulk, durations, queues
from anvilmq._app.flows import FlowCalls
from anvilmq._app.schedules import ScheduleCalls
from anvilmq._app.signals import SignalCalls
from anvilmq._codec import Codec, option_values
from anvilmq._jobs import signatures
from anvilmq._producer.bulks import BATCH_TIMEOUT_S
from anvilmq._transport.routines import blocking, drive
from anvilmq._worker import hooks
from anvilmq._worker.execution import Observer
from anvilmq._worker.hooks import Hook, StartupHook
from anvilmq.bulk import BulkResult, Progress
from anvilmq.durations import Duration
from anvilmq.events import EventStream
from anvilmq.handles import Handle, _AnyHandle
from anvilmq.jobs import (
    AsyncJob,
    Decorator,
    ExceptionTypes,
    FailureCallback,
    ForeignJob,
    Isolation,
    JobDef,
    JobRef,
    PlainJob,
    Registry,
    ShortJob,
    Spec,
    exception_types,
)
from anvilmq.middleware import Middleware
from anvilmq.options import JobOptions
from anvilmq.outbox import Relay
from anvilmq.queues import Queue, QueueInfo
from anvilmq.worker import DEFAULT_MAX_HUNG, Pool, Worker
from anvilmq_proto.v1 import event_service_pb2, types_pb2


def _require_queue_keyword[**P, R](job: Callable[P, R]) -> Callable[P, R]:
    """Raise a helpful error for `@app.job` and `@app.job("orders")` without changing the method's
    signature.
    """

    @functools.wraps(job)
    def checked(*args: P.args, **options: P.kwargs) -> R:
        if len(args) > 1:
            argument = args[1]
            queue = "..." if callable(argument) else argument
            raise TypeError(f"queue must be a keyword argument. Use @app.job(queue={queue!r})")
        return job(*args, **options)

    return checked


class Anvil(ScheduleCalls, SignalCalls, FlowCalls):
    """An application's job definitions and its connection to a broker.

    The app reads the environment and connects on first use, so you can create it at import time,
    and pass the connection settings to `configure` later. It is safe to use from any thread,
    greenlet, event loop or forked child. Use `async with` or `with` to close it automatically.

    Args:
        url: The broker address, as `host:port`, `anvilmq://host:port` or, for TLS,
            `anvilmqs://host:port`. Defaults to `ANVILMQ_URL`, or `localhost:50051` if that is
            unset.
        token: A bearer token. Defaults to `ANVILMQ_TOKEN`.
        token_file: A file that contains the token. It is reloaded when the broker rejects the
            token. Defaults to `ANVILMQ_TOKEN_FILE`.
        ca_file: A PEM file of CA certificates to trust. Defaults to `ANVILMQ_CA_FILE`.
        client_cert_file: A PEM certificate for mutual TLS. Defaults to `ANVILMQ_CLIENT_CERT_FILE`.
        client_key_file: The certificate's private key, if it is in a separate file. Defaults to
            `ANVILMQ_CLIENT_KEY_FILE`.
        codec: An object that transforms payloads and results, for example to encrypt them. Its
            `encode` and `decode` methods each take and return the data and its content type.
        strict_payloads: Reject a payload or result if encoding and decoding it would change it. By
            default, changes such as a tuple that arrives as a list are allowed, and are logged once
            per job type.
    """

    def __init__(
        self,
        url: str | None = None,
        *,
        token: str | None = None,
        token_file: str | os.PathLike[str] | None = None,
        ca_file: str | os.PathLike[str] | None = None,
        client_cert_file: str | os.PathLike[str] | None = None,
        client_key_file: str | os.PathLike[str] | None = None,
        codec: Codec | None = None,
        strict_payloads: bool = False,
    ) -> None:
        super().__init__()
        self.configure(
            url,
            token=token,
            token_file=token_file,
            ca_file=ca_file,
            client_cert_file=client_cert_file,
            client_key_file=client_key_file,
        )
        self.registry = Registry()
        self.codec = codec
        self.strict_payloads = strict_payloads
        self.startup_hooks: list[StartupHook] = []
        self.shutdown_hooks: list[Hook] = []
        self.relays: list[Relay] = []

    @_require_queue_keyword
    def job(
        self,
        *,
        queue: str,
        name: str | None = None,
        aliases: Sequence[str] = (),
        extra_queues: Sequence[str] = (),
        retry_on: ExceptionTypes | None = None,
        no_retry_on: ExceptionTypes = (),
        isolation: Isolation | None = None,
        ignore_result: bool = False,
        strict: bool = True,
        on_final_failure: FailureCallback | None = None,
        **options: Unpack[JobOptions],
    ) -> Decorator:
        """Register a function as a job handler.

        The handler takes `(job, args)`, and can omit either parameter or both. A single parameter
        is the job if it is annotated with `Job`, or is named `job` and has no annotation. The
        first of two parameters must have such an annotation, or a name such as `job` or `ctx`. The
        annotation of `args` sets the payload type, and the return annotation sets the result type.
        A result over the size limit fails the job permanently. Async handlers run on the worker's
        event loop, and sync handlers run in threads.

        Args:
            queue: The queue that the job is added to.
            name: The job name. Defaults to the function's name.
            aliases: Further names that this handler runs, such as its name before a rename. New
                jobs never get them.
            extra_queues: Other queues on which workers run this handler. A call selects one with
                its `queue` option.
            retry_on: The only exception types to retry. By default, every exception is retried.
                `Retry`, timeouts and crashes are retried in either case.
            no_retry_on: Exception types that fail the job without a retry, even if they match
                `retry_on`.
            isolation: "process" runs the handler in a child process, which is killed on a timeout
                or cancellation. "none" runs it in the worker's process. Defaults to the worker's
                setting.
            ignore_result: Discard whatever the handler returns, so that the job completes without a
                result.
            strict: Hold a durable job whose handler no longer matches its saved steps. Pass False
                to let held jobs continue, at the risk of repeating a renamed step. A cancellation
                then does not stop called jobs.
            on_final_failure: A sync or async function that the worker calls with
                `(job, args, error)` when an attempt has failed and the job will not be retried. Its
                exceptions are logged.
            **options: Default options for this job. See `JobOptions`.

        Returns:
            A decorator that turns the handler into a `JobDef`.

        Raises:
            ValueError: A name or option is invalid, or the app already has a job with this queue
                and name.
            TypeError: The handler needs other arguments, or an option has the wrong type.
        """
        if isinstance(extra_queues, str) or not all(map(option_values.is_queue_name, extra_queues)):
            raise ValueError(
                f"extra_queues must be a list of queue names, such as ['urgent'], got {extra_queues!r}"
            )
        if isinstance(aliases, str) or not all(
            isinstance(alias, str) and option_values.is_job_name(alias) for alias in aliases
        ):
            raise ValueError(
                f"aliases must be a list of job names, such as ['old_name'], got {aliases!r}"
            )
        if callable(on_final_failure):
            hooks.require_runnable(on_final_failure, "on_final_failure")
        final_errors = exception_types("no_retry_on", no_retry_on)
        retried_errors = None if retry_on is None else exception_types("retry_on", retry_on)

        def define(fn: Callable[..., Any], /) -> JobDef[Any, Any]:
            """Register a handler with the options above, and return its definition."""
            job_class: type[JobDef[Any, Any]]
            takes_job_and_payload = len(signatures.positional(fn)) > 1
            if not takes_job_and_payload:
                job_class = ShortJob
            elif inspect.iscoroutinefunction(fn):
                job_class = AsyncJob
            else:
                job_class = PlainJob
            definition = job_class(
                self,
                queue,
                name or fn.__name__,
                options,
                fn,
                final_errors,
                isolation,
                retry_on=retried_errors,
                extra_queues=extra_queues,
                aliases=aliases,
                ignore_result=ignore_result,
                strict=strict,
                on_final_failure=on_final_failure,
            )
            self.registry.add(definition)
            return definition

        return cast("Decorator", define)

    @overload
    def ref(self, queue: str, name: str, **options: Unpack[JobOptions]) -> JobRef[Any, Any]: ...
    @overload
    def ref[A](
        self, queue: str, name: str, payload: type[A], **options: Unpack[JobOptions]
    ) -> JobRef[A, Any]: ...
    @overload
    def ref[A, R](
        self,
        queue: str,
        name: str,
        payload: type[A],
        result: type[R],
        **options: Unpack[JobOptions],
    ) -> JobRef[A, R]: ...
    def ref(
        self,
        queue: str,
        name: str,
        payload: Any = Any,
        result: Any = Any,
        **options: Unpack[JobOptions],
    ) -> JobRef[Any, Any]:
        """Refer to a job whose handler is defined in another program.

        Args:
            queue: The queue name.
            name: The job name.
            payload: The payload type.
            result: The result type.
            **options: Default options for this job. See `JobOptions`.

        Returns:
            A reference that can add jobs and read their results.
        """
        return ForeignJob(self, queue, name, cast("Mapping[str, Any]", options), payload, result)

    def handle(self, job_id: str) -> Handle[Any]:
        """Return a handle to any job without contacting the broker.

        If this app has a handler for the job, the payload and result are decoded to the types that
        the handler declares. Otherwise they are plain JSON values.

        Args:
            job_id: The job ID.
        """
        return _AnyHandle(self.ref("any", "any"), job_id)

    def _ref_of(self, job: types_pb2.Job) -> JobRef[Any, Any]:
        declared = None if job.jobless else self.registry.find(job.queue, job.name)
        return declared or self.ref(job.queue, job.name)

    async def add_bulk[R](
        self,
        specs: Iterable[Spec[R]],
        *,
        atomic: bool = False,
        timeout: Duration | None = None,
        on_progress: Progress | None = None,
    ) -> BulkResult[R]:
        """Add many jobs in batches of up to 1,000. A lost connection never adds a job twice.

        Args:
            specs: Jobs created with `JobRef.spec`. The iterable is consumed one batch at a time.
            atomic: Add all jobs or none. If a job is rejected, its error is raised with `index` set
                to its position.
            timeout: Time limit per batch. Defaults to 30 seconds.
            on_progress: Called after each batch with the number of jobs processed and the total,
                which is None if unknown.

        Returns:
            A handle for each job.

        Raises:
            BulkRejected: Some jobs were rejected. This is raised after the last batch.
            BulkStopped: An entire batch failed. The error contains the results of earlier batches.
            ValueError: `atomic` is set and the jobs do not fit in one batch.
        """
        timeout_s = BATCH_TIMEOUT_S if timeout is None else durations.parse_s(timeout)
        steps = bulk.steps(
            self.client,
            specs,
            atomic=atomic,
            timeout_s=timeout_s,
            has_own_timeout=timeout is not None,
            on_progress=on_progress,
            middleware=self.middleware,
        )
        return await drive(steps)

    add_bulk_sync = blocking(add_bulk)

    def add_middleware(self, middleware: Middleware) -> None:
        """Wrap this app's enqueue calls and attempts. The first middleware added is outermost.

        Args:
            middleware: An instance of a `Middleware` subclass.

        Raises:
            TypeError: The argument is not a `Middleware` instance, or a method lacks its context
                manager decorator.
        """
        if not isinstance(middleware, Middleware):
            raise TypeError(
                f"middleware must be an instance of a Middleware subclass, got {middleware!r}"
            )
        undecorated = (
            inspect.isgeneratorfunction,
            inspect.isasyncgenfunction,
            inspect.iscoroutinefunction,
        )
        for name in ("enqueue", "attempt", "attempt_async", "outbox_poll"):
            if any(check(getattr(middleware, name)) for check in undecorated):
                keyword, prefix = ("async def", "async") if name == "attempt_async" else ("def", "")
                raise TypeError(
                    f"{type(middleware).__name__}.{name} must return a context manager. "
                    f"Write it with `{keyword}` and `yield`, and decorate it with @contextlib.{prefix}contextmanager."
                )
        self.middleware.append(middleware)

    def on_startup[S: StartupHook](self, hook: S) -> S:
        """Register a hook that each worker process runs before it accepts jobs.

        Hooks run in registration order. If one raises an exception, the worker does not start.

        A hook can also be a lifespan, which is a context manager or a generator function that
        yields once. Its clean-up code runs after the shutdown hooks, or as soon as a later startup
        hook fails.

        Args:
            hook: A function without arguments, or a lifespan, which can take this app as its
                argument. Async code runs on the handlers' event loop, and sync code runs in a
                thread.

        Returns:
            The hook, so that this method works as a decorator.
        """
        hooks.require_runnable(hook, "on_startup", allow_lifespan=True)
        takes_app = inspect.isroutine(hook) and any(
            item.default is item.empty for item in signatures.positional(hook)
        )
        function = cast("Callable[..., object]", hook)
        self.startup_hooks.append(
            functools.partial(function, self) if takes_app and hooks.is_lifespan(hook) else hook
        )
        return hook

    def on_shutdown[H: Hook](self, hook: H) -> H:
        """Register a function that each worker process calls after its last job.

        Hooks run in reverse registration order, and only if all startup hooks succeeded. Exceptions
        are logged.

        Args:
            hook: An async or sync function, as for `on_startup`.

        Returns:
            The hook, so that this method works as a decorator.
        """
        hooks.require_runnable(hook, "on_shutdown")
        self.shutdown_hooks.append(hook)
        return hook

    def queue(self, name: str) -> Queue:
        """Refer to a queue in order to inspect, configure or pause it.

        This does not contact the broker.

        Args:
            name: The queue name.
        """
        return Queue(self, name)

    async def queues(self, *, prefix: str = "") -> list[QueueInfo]:
        """List the queues that the token is authorized for.

        Args:
            prefix: Include only names that start with this prefix.

        Returns:
            The matching queues, sorted by name.
        """
        return await self.client.run(queues.list_all, prefix)

    queues_sync = blocking(queues)

    def events(
        self,
        *,
        queues: Sequence[str] = (),
        kinds: Sequence[str] = (),
        job_id: str | None = None,
        flow_id: str | None = None,
        scheduler: str | None = None,
        cursor: str | None = None,
        include_payload: bool = False,
    ) -> EventStream:
        """Watch the events that match all of the given filters, in the order they were committed.

        Args:
            queues: Queue names. Defaults to every queue that the token can read.
            kinds: Event kinds, such as "completed" and "failed". A "gap" is reported regardless of
                the filters.
            job_id: Only watch this job.
            flow_id: Only watch the jobs of this flow.
            scheduler: Only watch this scheduler and the jobs that it creates.
            cursor: Resume after this cursor, or pass "oldest" for all stored events. Defaults to
                new events only.
            include_payload: Include results and progress values.

        Returns:
            An iterator for async or blocking code. It raises `Unavailable` if the watch cannot
            start within 5 seconds, `PermissionDenied` if the token cannot read a queue, and
            `InvalidArgument` for an invalid cursor or filter.

        Raises:
            TypeError: `queues` or `kinds` is a single string.
            ValueError: A kind is unknown.
        """
        for name, value in (("queues", queues), ("kinds", kinds)):
            if isinstance(value, str):
                raise TypeError(f"{name} must be a list. Use {name}=[{value!r}]")
        with option_values.naming("kinds"):
            kind_values: list[Any] = list(
                map(option_values.one_of(event_service_pb2.EventKind), kinds)
            )
        request = event_service_pb2.WatchEventsRequest(
            queues=queues,
            kinds=kind_values,
            job_id=job_id,
            flow_id=flow_id,
            scheduler=scheduler,
            cursor=cursor,
            include_payload=include_payload,
        )
        return EventStream(self, request)

    def worker(
        self,
        *,
        queues: Sequence[str] = (),
        concurrency: int = 8,
        pools: Mapping[str, int] | Sequence[Pool] = (),
        prefetch: int | None = None,
        name: str = "",
        grace: Duration | None = None,
        http: str | None = None,
        observers: Sequence[Observer] = (),
        isolation: Isolation = "none",
        import_path: str | None = None,
        max_jobs: int | None = None,
        max_memory: int | str | None = None,
        max_hung: int = DEFAULT_MAX_HUNG,
        max_jobs_per_child: int | None = None,
        max_memory_per_child: int | str | None = None,
    ) -> Worker:
        """Create a worker for this app's jobs. See `Worker` for the arguments.

        Returns:
            A worker that you start with `async with` or `Worker.run`.
        """
        return Worker(
            self,
            queues=queues,
            concurrency=concurrency,
            pools=pools,
            prefetch=prefetch,
            name=name,
            grace=grace,
            http=http,
            observers=observers,
            isolation=isolation,
            import_path=import_path,
            max_jobs=max_jobs,
            max_memory=max_memory,
            max_hung=max_hung,
            max_jobs_per_child=max_jobs_per_child,
            max_memory_per_child=max_memory_per_child,
        )
