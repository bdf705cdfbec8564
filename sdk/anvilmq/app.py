"""Anvil: the jobs of a program, and its connection to a broker. Its calls about flows and schedules: `_app_*`."""

from __future__ import annotations

import functools
import inspect
import os
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, ParamSpec, TypeVar, Unpack, cast, overload

from anvilmq import bulk, durations
from anvilmq._app.flows import FlowCalls
from anvilmq._app.schedules import ScheduleCalls
from anvilmq._codec import Codec
from anvilmq._producer.bulks import TRY_S
from anvilmq._transport.iothread import forbid_on_loop
from anvilmq.bulk import BulkResult, Progress
from anvilmq.durations import Duration
from anvilmq.jobs import AsyncJob, Decorator, ForeignJob, JobDef, JobRef, PlainJob, Registry, Spec
from anvilmq.options import JobOptions

if TYPE_CHECKING:
    from anvilmq._worker.runner import Observer
    from anvilmq.context import Job
    from anvilmq.worker import Pool, Worker
    from anvilmq_proto.v1 import types_pb2

A = TypeVar("A")
R = TypeVar("R")
P = ParamSpec("P")


def _named_queue(job: Callable[P, R]) -> Callable[P, R]:
    """Tell who writes `@app.job` or `@app.job("orders")` what to write. Type checkers see `job` as it is."""

    @functools.wraps(job)
    def checked(*args: P.args, **options: P.kwargs) -> R:
        if len(args) > 1:
            given = args[1]
            queue = "…" if callable(given) else given
            raise TypeError(f"a job's queue is given by name: write @app.job(queue={queue!r})")
        return job(*args, **options)

    return checked


class Anvil(ScheduleCalls, FlowCalls):
    """The jobs of a program, and its connection to a broker. Making one does no I/O and starts no thread.

    What is not given comes from the environment at first use: ANVILMQ_URL ("localhost:50051", "anvilmq://host:port";
    "anvilmqs://…" with TLS), ANVILMQ_TOKEN or ANVILMQ_TOKEN_FILE, ANVILMQ_CA_FILE.
    codec: changes payloads and results on their way, for encryption.

    Use it from any loop and any thread. `async with`, or `with` in a program without a loop, closes it at the end.
    """

    def __init__(
        self,
        url: str | None = None,
        *,
        token: str | None = None,
        token_file: str | os.PathLike[str] | None = None,
        ca_file: str | os.PathLike[str] | None = None,
        codec: Codec | None = None,
    ) -> None:
        super().__init__(url, token, token_file, ca_file)
        self.registry = Registry()
        self.codec = codec

    # ------------------------------------------------------------------------------------------------ definitions

    @_named_queue
    def job(
        self,
        *,
        queue: str,
        name: str | None = None,
        no_retry_on: Sequence[type[BaseException]] = (),
        **options: Unpack[JobOptions],
    ) -> Decorator:
        """Define a job by its handler, `(job, args)`; a plain `def` runs in a thread of the worker.

        The annotation of `args` is the type of the payload, by default at most 1 MiB, the return annotation that of the
        result, at most 256 KiB: a larger one fails the job for good. name: by default the function's. no_retry_on:
        exceptions after which it is not tried again. Options: see anvilmq.options.JobOptions. ValueError when the app
        has a job of that queue and name.
        """

        def define(fn: Callable[[Job, Any], Any], /) -> JobDef[Any, Any]:
            kind: type[JobDef[Any, Any]] = AsyncJob if inspect.iscoroutinefunction(fn) else PlainJob
            defined = kind(self, queue, name or fn.__name__, options, fn, tuple(no_retry_on))
            self.registry.add(defined)
            return defined

        return cast("Decorator", define)

    @overload
    def ref(self, queue: str, name: str, **options: Unpack[JobOptions]) -> JobRef[Any, Any]: ...
    @overload
    def ref(self, queue: str, name: str, payload: type[A], **options: Unpack[JobOptions]) -> JobRef[A, Any]: ...
    @overload
    def ref(
        self, queue: str, name: str, payload: type[A], result: type[R], **options: Unpack[JobOptions]
    ) -> JobRef[A, R]: ...
    def ref(
        self, queue: str, name: str, payload: Any = Any, result: Any = Any, **options: Unpack[JobOptions]
    ) -> JobRef[Any, Any]:
        """A job whose handler is in another program: to add it there, with the types that were agreed on.

        None stands for the type of None.
        """
        return ForeignJob(self, queue, name, cast("Mapping[str, Any]", options), payload, result)

    def _ref_of(self, job: types_pb2.Job) -> JobRef[Any, Any]:
        """See AppConnection."""
        return self.registry.find(job.queue, job.name) or self.ref(job.queue, job.name)

    # ------------------------------------------------------------------------------------------------------- bulk

    async def add_bulk(
        self,
        specs: Iterable[Spec[R]],
        *,
        atomic: bool = False,
        timeout: Duration | None = None,
        on_progress: Progress | None = None,
    ) -> BulkResult[R]:
        """Add many jobs, in batches of up to 1 000; each item has its own answer, and none is added twice.

        specs: made by `job.spec(…)`, taken one batch at a time. atomic: all or nothing, in one batch at most; the
        error's `index` names the item that was refused. timeout: for each batch, by default 30 s.
        BulkStopped when a batch as a whole does not come through: it has the answers so far.
        """
        return await bulk.drive(self._bulk(specs, atomic, timeout, on_progress))

    def add_bulk_sync(
        self,
        specs: Iterable[Spec[R]],
        *,
        atomic: bool = False,
        timeout: Duration | None = None,
        on_progress: Progress | None = None,
    ) -> BulkResult[R]:
        """The same in a thread without a loop."""
        forbid_on_loop("add_bulk_sync()", "await add_bulk()")
        return bulk.drive_sync(self._bulk(specs, atomic, timeout, on_progress))

    def _bulk(
        self, specs: Iterable[Spec[R]], atomic: bool, timeout: Duration | None, on_progress: Progress | None
    ) -> bulk.Steps[R]:
        timeout_s = TRY_S if timeout is None else durations.parse_s(timeout)
        return bulk.steps(self.client, specs, atomic=atomic, timeout_s=timeout_s, on_progress=on_progress)

    # ------------------------------------------------------------------------------------------------------- work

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
    ) -> Worker:
        """A worker for the jobs of this app, to be run with `async with`, or by `run()`. See Worker."""
        from anvilmq.worker import Worker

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
        )
