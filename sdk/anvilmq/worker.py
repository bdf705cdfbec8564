"""The worker that runs an app's job handlers."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import platform
import signal
import socket
import threading
import uuid
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from types import FrameType
from typing import Final, Protocol, Self

import msgspec

from anvilmq import durations
from anvilmq._protocols import App
from anvilmq._version import __version__
from anvilmq._worker.hooks import Hook, Lifespan
from anvilmq._worker.pools import Slots
from anvilmq._worker.runner import Observer
from anvilmq._worker.runtime import WorkerRuntime
from anvilmq.durations import Duration
from anvilmq.jobs import Registry
from anvilmq.middleware import Middleware
from anvilmq_proto.v1 import worker_service_pb2 as wire

_log = logging.getLogger("anvilmq.worker")

MAX_POOLS: Final = 32
MAX_QUEUES: Final = 64
EXIT_AFTER_S: Final = 1.0
"""Time after shutdown before `Worker.run` forces the process to exit, in case a handler is blocking the loop."""


class _WorkerApp(App, contextlib.AbstractAsyncContextManager[object], Protocol):
    registry: Registry
    middleware: list[Middleware]
    startup_hooks: list[Hook]
    shutdown_hooks: list[Hook]


class Pool(msgspec.Struct, frozen=True):
    """A concurrency limit shared by a set of queues. The least recently served queue goes first.

    Attributes:
        queues: From 1 to 64 queue names. A queue can belong to only one pool.
        concurrency: The maximum number of jobs that run at once.
    """

    queues: tuple[str, ...]
    concurrency: int = 8

    def __post_init__(self) -> None:
        if self.concurrency < 1:
            raise ValueError(f"concurrency must be at least 1, got {self.concurrency}")
        if not 1 <= len(self.queues) <= MAX_QUEUES:
            raise ValueError(f"a pool must have 1 to {MAX_QUEUES} queues, got {len(self.queues)}")


class Worker:
    """Receives jobs from the broker and runs their handlers.

    Use `async with app.worker()` inside an existing service, or `run` in a dedicated process. Leaving the block shuts
    the worker down gracefully.

    Async handlers run on the event loop that starts the worker, and sync handlers run in threads. A separate thread
    renews leases, so a blocking handler does not lose its job.

    Args:
        app: The app whose handlers to run.
        queues: The queues that share the `concurrency` limit. If neither `queues` nor `pools` is set, the worker serves
            all of the app's queues.
        concurrency: The maximum number of jobs from `queues` that run at once.
        pools: Separate limits for specific queues, as a mapping such as `{"pdf": 2}` or a list of `Pool` objects.
        prefetch: The maximum number of extra jobs to buffer per pool. None adapts to the workload, and 0 disables
            prefetching.
        name: The name shown by `anvilmq worker list`.
        grace: The shutdown grace period. Defaults to `ANVILMQ_GRACE`, or 25 seconds if that is unset.
        http: The `host:port` on which to serve `/healthz`, `/readyz` and `/metrics`. Disabled by default.
        observers: Objects whose `ended` method is called after each attempt.

    Raises:
        ValueError: There are no queues to serve, or a limit is out of range.
    """

    def __init__(
        self,
        app: _WorkerApp,
        *,
        queues: Sequence[str] = (),
        concurrency: int = 8,
        pools: Mapping[str, int] | Sequence[Pool] = (),
        prefetch: int | None = None,
        name: str = "",
        grace: Duration | None = None,
        http: str | None = None,
        observers: Sequence[Observer] = (),
    ) -> None:
        if prefetch is not None and prefetch < 0:
            raise ValueError(f"prefetch must be at least 0, got {prefetch}")
        self.id = uuid.uuid4().hex
        self.pools = _pools(queues or ([] if pools else [job.queue for job in app.registry]), concurrency, pools)
        self._app = app
        self._prefetch = prefetch
        self._name = name
        self._grace_s = None if grace is None else durations.parse_s(grace)
        self._http = http
        self._observers = tuple(observers)
        self._lifespan = Lifespan(app.startup_hooks, app.shutdown_hooks)
        self.runtime: WorkerRuntime | None = None

    async def start(self) -> None:
        """Run the startup hooks, then connect in the background. The broker does not need to be running yet.

        Raises:
            RuntimeError: The worker has already been started.
            ValueError: The app has no handler for any of the worker's queues.
            TypeError: A handler's type annotations cannot be resolved.
            SettingInvalid: A connection setting or the `http` address is invalid.
        """
        if self.runtime is not None:
            raise RuntimeError("this worker has already been started. Create a new worker.")
        await self._lifespan.start()
        try:
            self.runtime = self._create_runtime()
            await self.runtime.start()
        except BaseException:
            self.runtime = None
            await self._lifespan.stop()
            raise

    def _create_runtime(self) -> WorkerRuntime:
        served = dict.fromkeys(queue for pool in self.pools for queue in pool.queues)
        self._check_queues(served)
        for job in self._app.registry:
            if job.queue in served:
                _ = job.payload_type  # Report unresolvable annotations now instead of on every attempt.
        client = self._app.client
        return WorkerRuntime(
            client=client,
            registry=self._app.registry,
            codec=self._app.codec,
            identity=_identity(self.id, self._name),
            pools=[
                Slots(number, pool.queues, pool.concurrency, self._prefetch)
                for number, pool in enumerate(self.pools, start=1)
            ],
            grace_s=client.settings.grace_s if self._grace_s is None else self._grace_s,
            http=self._http,
            observers=self._observers,
            middleware=self._app.middleware,
        )

    def _check_queues(self, served: Iterable[str]) -> None:
        # This check runs at start, because handlers can be imported after the worker is created.
        all_unknown, message = find_strange_queues(self._app.registry, served)
        if all_unknown:
            raise ValueError(message)
        if message:
            _log.warning(message)

    async def stop(self, *, grace: Duration | None = None) -> None:
        """Shut down gracefully. It is safe to call this more than once.

        The worker stops accepting jobs and lets running handlers finish. It cancels the remaining handlers when a fifth
        of the grace period, or at most 5 seconds, is left. When the period ends, it returns unfinished jobs to the
        queue and waits up to 4 more seconds for the broker to confirm. It then runs the shutdown hooks.

        Args:
            grace: The grace period. Defaults to the worker's `grace` setting.
        """
        if self.runtime is not None:
            await self.runtime.shut_down(None if grace is None else durations.parse_s(grace))
            await self._lifespan.stop()

    async def wait(self) -> None:
        """Wait until the worker has shut down.

        Raises:
            RuntimeError: The worker has not been started.
            AnvilError: The worker stopped because of an unrecoverable error, such as an invalid token.
        """
        if self.runtime is None:
            raise RuntimeError("this worker has not been started")
        finished = self.runtime.dispatcher.finished
        try:
            await asyncio.wrap_future(finished)
        finally:
            if finished.done():
                await self._lifespan.stop()

    def drain(self) -> None:
        """Start a graceful shutdown without waiting for it. This method is thread-safe.

        A second call returns all running jobs to the queue immediately.
        """
        if self.runtime is not None:
            self.runtime.drain()

    @property
    def ready(self) -> bool:
        """Whether the worker is connected and accepting jobs."""
        return self.runtime is not None and self.runtime.session.ready

    @property
    def http_address(self) -> str | None:
        """The address that the health and metrics server is bound to, or None if it is disabled."""
        server = self.runtime and self.runtime.http
        return server.address if server else None

    async def __aenter__(self) -> Self:
        await self.start()
        return self

    async def __aexit__(self, *exc_info: object) -> None:
        await self.stop()

    def run(self) -> None:
        """Run the worker on a new event loop until it shuts down, then close the app.

        SIGTERM, SIGINT or a drain request from the broker starts the shutdown. Signals are handled only if you call
        this in the main thread. If a handler is still blocking the loop one second after shutdown, the process exits
        with code 0.
        """
        loop = asyncio.new_event_loop()
        try:
            asyncio.set_event_loop(loop)
            loop.run_until_complete(self._serve())
        finally:
            _close_loop(loop)
            asyncio.set_event_loop(None)

    async def _serve(self) -> None:
        # Signals keep their usual effect until the hooks have run, so that a slow startup can be interrupted.
        await self._lifespan.start()
        with _signals(self):
            async with self._app, self:
                await self._wait_and_ensure_exit()

    async def _wait_and_ensure_exit(self) -> None:
        assert self.runtime is not None
        client, ended = self._app.client, threading.Event()

        def end_process() -> None:
            if not ended.wait(EXIT_AFTER_S):
                client.exit()
                os._exit(0)

        def on_stopped(_: object) -> None:
            threading.Thread(target=end_process, name="anvilmq-exit", daemon=True).start()

        self.runtime.dispatcher.finished.add_done_callback(on_stopped)
        try:
            await asyncio.wrap_future(self.runtime.dispatcher.finished)
        finally:
            ended.set()


def find_strange_queues(jobs: Registry, asked: Iterable[str], app: str = "the app") -> tuple[bool, str]:
    """Check for requested queues that the app has no handlers for.

    Returns:
        Whether that applies to every queue, and a message for the user. The message is empty if there are none.
    """
    asked, known = dict.fromkeys(asked), dict.fromkeys(job.queue for job in jobs)
    if not known:
        return True, f"{app} has no jobs. Import the modules that define them before starting the worker."
    unknown = [queue for queue in asked if queue not in known]
    if not unknown:
        return False, ""
    return len(unknown) == len(
        asked
    ), f"{app} has no handlers for queue {', '.join(unknown)}. Known queues: {', '.join(known)}"


def _identity(worker_id: str, name: str) -> wire.WorkerIdentity:
    # In Kubernetes, the host name is the pod name.
    return wire.WorkerIdentity(
        worker_id=worker_id, name=name, pod=platform.node()[:128], sdk="python", sdk_version=__version__
    )


def _pools(queues: Sequence[str], concurrency: int, dedicated: Mapping[str, int] | Sequence[Pool]) -> tuple[Pool, ...]:
    """Build and validate the pools. Queues without a dedicated pool share the first one."""
    if isinstance(dedicated, Mapping):
        dedicated = [Pool((queue,), slots) for queue, slots in dedicated.items()]
    named = [queue for pool in dedicated for queue in pool.queues]
    common = [queue for queue in dict.fromkeys(queues) if queue not in set(named)]
    pools = (Pool(tuple(common), concurrency), *dedicated) if common else tuple(dedicated)
    if len(named) != len(set(named)):
        raise ValueError(f"each queue can belong to only one pool, got {', '.join(sorted(named))}")
    if not pools:
        raise ValueError("the app has no jobs. Import the modules that define them first, or pass queues=.")
    if len(pools) > MAX_POOLS:
        raise ValueError(f"a worker can have at most {MAX_POOLS} pools, got {len(pools)}")
    return pools


@contextlib.contextmanager
def _signals(worker: Worker) -> Iterator[None]:
    """Call `worker.drain` on each SIGTERM or SIGINT."""
    if threading.current_thread() is not threading.main_thread():
        yield
        return

    def ignore(_number: int, _frame: FrameType | None) -> None:
        """Do nothing. Python writes to the wakeup socket only for signals that have a handler."""

    # Python and asyncio signal handlers run in the main thread, which a job may be blocking. Read signals from the
    # wakeup socket in a separate thread instead.
    reader, writer = socket.socketpair()
    writer.setblocking(False)
    before = {number: signal.signal(number, ignore) for number in (signal.SIGTERM, signal.SIGINT)}
    wakeup = signal.set_wakeup_fd(writer.fileno(), warn_on_full_buffer=False)
    listener = threading.Thread(target=_listen, args=(reader, frozenset(before), worker.drain), daemon=True)
    listener.name = "anvilmq-signals"
    listener.start()
    try:
        yield
    finally:
        signal.set_wakeup_fd(wakeup)
        for number, handler in before.items():
            signal.signal(number, handler)
        writer.close()
        listener.join()


def _listen(reader: socket.socket, numbers: frozenset[int], on_signal: Callable[[], None]) -> None:
    with reader:
        while data := reader.recv(64):
            for number in data:
                if number in numbers:
                    on_signal()


def _close_loop(loop: asyncio.AbstractEventLoop) -> None:
    """Cancel the remaining tasks, wait briefly for them, and close the loop."""
    if tasks := asyncio.all_tasks(loop):
        for task in tasks:
            task.cancel()
        loop.run_until_complete(asyncio.wait(tasks, timeout=EXIT_AFTER_S))
    loop.run_until_complete(loop.shutdown_asyncgens())
    loop.close()
