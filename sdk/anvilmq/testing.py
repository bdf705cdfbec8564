"""Test handlers against a real in-memory broker with a manual clock.

    async def test_resize_survives_a_worker_crash():
        async with testing.env(app) as env:
            env.crash_worker(on=resize)
            handle = await resize.add(Resize("u"))
            await env.advance("31s")  # The lease expires and the job runs again.
            assert await handle.result() == ...

`env_sync` is the same environment for tests that are not async. Both require the `broker` extra. To
call a handler without a broker, use `Job.stub`.
"""

import asyncio
import contextlib
import functools
import random
import threading
from collections import Counter
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator, Sequence
from datetime import UTC, datetime
from typing import Any, Final, Literal, NoReturn, Self, cast

from google.protobuf.message import Message

from anvilmq import durations
from anvilmq._jobs.attempts import Attempt, AttemptResult
from anvilmq._jobs.stubs import Reports
from anvilmq._producer.client import Client
from anvilmq._testing.claims import ClaimGate
from anvilmq._testing.clock import EngineClock
from anvilmq._testing.handler_waits import HandlerWaits, waits_for_clock
from anvilmq._testing.loops import BlockingEnvIo, EnvIo, background_loop
from anvilmq._testing.manifests import Paths, StubbedManifests
from anvilmq._transport import Method, threads
from anvilmq._transport.clock import Clock, ManualClock
from anvilmq._transport.loopback import InprocBroker, Loopback
from anvilmq._transport.settings import Settings
from anvilmq._worker.runtime import WorkerRuntime
from anvilmq.admin import Admin
from anvilmq.app import Anvil
from anvilmq.context import Job
from anvilmq.durations import Duration
from anvilmq.handles import State
from anvilmq.jobs import JobDef
from anvilmq.rpc import proto_values
from anvilmq.rpc.paging import all_pages
from anvilmq.worker import Pool, Worker
from anvilmq_local.stubs import Stub, StubCall, StubRequest
from anvilmq_proto.v1 import job_service_pb2 as wire
from anvilmq_proto.v1 import types_pb2 as types

__all__ = [
    "Env",
    "Reports",
    "Stub",
    "StubCall",
    "StubRequest",
    "SyncEnv",
    "env",
    "env_sync",
    "fixture",
    "reports",
]

START_MS: Final = 1_800_000_000_000
"""2027-01-15 08:00 UTC, for tests that need a fixed `start`."""
REAL_WAIT_S: Final = 1.0
"""Real time to wait before reporting a deadlock."""
MAX_ITERATIONS: Final = 200_000
MAX_RUNS: Final = 10_000
_IDLE_ITERATIONS: Final = 3
_POLL_S: Final = 0.05


def env(
    app: Anvil | None = None,
    *,
    concurrency: int = 8,
    work: bool = True,
    seed: int = 0,
    start: datetime | None = None,
    manifests: Paths = (),
) -> Env:
    """Create a test environment with an in-memory broker and a worker.

    Args:
        app: The app to connect to the test broker. Without one, use `Env.app`.
        concurrency: The number of jobs that the worker runs at once, across all of the app's
            queues. It does not limit the stubs of pods and requests.
        work: Whether to start a worker. If false, jobs stay queued.
        seed: The random seed, which makes jitter reproducible.
        start: The time at which the clock starts, with a time zone. Defaults to the current time,
            which freezegun or time-machine may have set.
        manifests: Files or directories with FlowTemplates, JobSchedulers, Queues, WorkerPools,
            Secrets and ConfigMaps. Each of their pods and requests needs a stub, because a test
            starts no container and sends no request. FlowRuns are not started.

    Returns:
        An async context manager. The app's previous connection is restored on exit.

    Raises:
        ValueError: A manifest is invalid.
    """
    return Env(app, concurrency=concurrency, work=work, seed=seed, start=start, manifests=manifests)


def env_sync(
    app: Anvil | None = None,
    *,
    concurrency: int = 8,
    work: bool = True,
    seed: int = 0,
    start: datetime | None = None,
    manifests: Paths = (),
) -> SyncEnv:
    """Create a test environment for a test that is not async. It takes the same arguments as `env`.

    Returns:
        A context manager. The app's previous connection is restored on exit.
    """
    return SyncEnv(
        Env(app, concurrency=concurrency, work=work, seed=seed, start=start, manifests=manifests)
    )


def fixture(
    app: Anvil | None = None,
    *,
    concurrency: int = 8,
    work: bool = True,
    seed: int = 0,
    start: datetime | None = None,
    manifests: Paths = (),
) -> object:
    """Create a pytest fixture that gives each test a new `SyncEnv`. See `env` for the arguments.

    Assign the result to a variable in `conftest.py`, such as `anvil = testing.fixture(app)`. The
    variable's name is the fixture's name.
    """
    import pytest

    def environment() -> Iterator[SyncEnv]:
        with env_sync(
            app, concurrency=concurrency, work=work, seed=seed, start=start, manifests=manifests
        ) as started:
            yield started

    return pytest.fixture(environment)


def reports(job: Job) -> Reports:
    """Return the progress updates, log lines and step results that a handler reported.

    Args:
        job: A job created by `Job.stub`.

    Raises:
        TypeError: The job is not a stub.
    """
    recorded = job._attempt.reports  # noqa: SLF001
    if not isinstance(recorded, Reports):
        raise TypeError(f"{job!r} was not created by Job.stub()")
    return recorded


def _current_time() -> datetime:
    return datetime.now(UTC)


class Env:
    """A broker and worker that run on the test's event loop. Create one with `env`.

    Time passes only when you call `advance`. Waiting for the result of a job that is not yet due
    raises RuntimeError after one idle second instead of hanging.
    """

    def __init__(
        self,
        app: Anvil | None,
        *,
        concurrency: int,
        work: bool,
        seed: int,
        start: datetime | None = None,
        manifests: Paths = (),
    ) -> None:
        if start is not None and (not isinstance(start, datetime) or start.utcoffset() is None):
            raise ValueError(
                f"start must be a datetime with a time zone, such as datetime.now(UTC), got {start!r}"
            )
        self._start = start
        self.app = Anvil() if app is None else app
        # With manifests, `_start_manifests` replaces this with a copy of the app that uses the
        # stubs.
        self._worker_app = self.app
        self._manifests = StubbedManifests(manifests) if manifests else None
        self._should_run_stubs = work
        self._stub_worker: Worker | None = None
        self._concurrency = concurrency
        self._should_run_app = work and len(self.app.registry) > 0
        self._seed = seed
        # Counts each handler's attempts since the clock last moved, to detect an endless job loop.
        self._runs: Counter[str] = Counter()
        self._last_run_ms = 0
        self._crash_tasks: set[asyncio.Task[None]] = set()
        self._attempt_ended = asyncio.Event()
        self._idle_check_lock = asyncio.Lock()
        self._worker: Worker | None = None
        # These two defaults suit an async test: the empty gate pauses no queue. SyncEnv replaces
        # both, so that sync handlers run on the test's thread, and only while the test waits.
        self._gate = ClaimGate(())
        self._create_io: Callable[[Clock], EnvIo] = EnvIo

    def __enter__(self) -> NoReturn:
        raise TypeError(
            "testing.env requires `async with`. In a test that is not async, use testing.env_sync."
        )

    def __exit__(self, *exc_info: object) -> None: ...

    async def __aenter__(self) -> Self:
        """Start the broker, connect the app to it, apply any manifests, and start the workers."""
        from anvilmq_broker.app import inproc

        self._loop = asyncio.get_running_loop()
        self._clock = ManualClock(
            start_ms=round((self._start or _current_time()).timestamp() * 1_000)
        )
        self._engine_clock = EngineClock(self._clock)
        self._broker = inproc.MemoryInproc(
            self._engine_clock, self._clock, draw=random.Random(self._seed).randbytes
        )
        self._engine = self._broker.engine
        await self._broker.start()
        self._io = self._create_io(self._clock)
        # This in-process connection to the broker raises an error if a wait can never end.
        self._loopback = _DeadlockDetector(self._broker, self._running_jobs, self._progress_marker)
        # Zero jitter makes the SDK reconnect immediately, without the test having to advance the
        # clock.
        self._client = Client(
            Settings(address="testing:1"), self._io, lambda: self._loopback, rng=lambda: 0.0
        )
        # Send every bulk add as a unary call, so that `lose_answer("AddJobBulk")` can drop its
        # response.
        self._client.lanes.may_stream = False
        # Keep this client even if the tested code closes the app, as a FastAPI lifespan does.
        # Otherwise the next call would connect to a real broker.
        self._client.outlives_app = True
        self._previous_client = self.app.use_client(self._client)
        try:
            await self._start_manifests()
        except ValueError:
            self.app.use_client(self._previous_client)
            await self._broker.stop()
            raise
        if self._should_run_app:
            await self._start_worker()
        # Under SyncEnv, the queues of sync handlers are paused until the test waits for jobs. An
        # async handler on such a queue should not have to wait, so this task resumes the queues
        # briefly whenever that handler has a waiting job.
        self._gate_opener = asyncio.create_task(
            self._gate.admit_async_jobs(self._is_waiting, self._run_ready_callbacks)
        )
        await self._run_ready_callbacks()
        return self

    async def __aexit__(self, *exc_info: object) -> None:
        """Stop the workers and the broker, and restore the app's previous connection.

        Then raise any mistake that the jobs have revealed in the test, such as a missing stub.
        """
        # `_runs` counts attempts to detect an endless job loop. Reset it, so that the test's
        # earlier attempts do not trigger that error during the shutdown.
        self._runs.clear()
        if self._manifests is not None:
            # Let due steps start, so that a missing stub is noticed.
            await self._run_ready_callbacks()
        self._gate_opener.cancel()
        await asyncio.wait([self._gate_opener])
        # Let any crash from `crash_worker` finish restarting the worker.
        await asyncio.gather(*self._crash_tasks)
        try:
            await self._run_advancing_clock(self._shut_down())
        finally:
            self.app.use_client(self._previous_client)
            await self._broker.stop()
        self._raise_mistake()

    @property
    def now(self) -> datetime:
        """The current simulated time, in UTC."""
        return datetime.fromtimestamp(self._clock.now_ms() / 1_000, UTC)

    async def advance(self, duration: Duration) -> None:
        """Advance the clock without sleeping, running jobs and timers in order as they become due.

        The clock stands still while handlers are running, as described for `run_until_idle`.

        Args:
            duration: How far to advance, such as "5m".
        """
        end_ms = self._now_ms() + durations.parse_ms(duration)
        waits = HandlerWaits()
        async with self._running_jobs():
            await self._wait_idle(waits)
            while (left_ms := end_ms - self._now_ms()) > 0:
                await self._engine.advance(self._engine_clock.limit_step(left_ms))
                await self._wait_idle(waits)

    async def run_until_idle(self) -> None:
        """Run jobs until nothing more can happen without advancing the clock.

        This waits for running handlers, but gives up if none of them finishes for five seconds of
        real time. It does not wait at all for an async handler that sleeps for longer than that, or
        that awaits another job or its own `asyncio.Event`.

        Raises:
            RuntimeError: Jobs never stop running, for example because a handler keeps adding its
                own job.
        """
        self._runs.clear()
        async with self._running_jobs():
            await self._wait_idle(HandlerWaits())

    def stub(
        self,
        step: str,
        function: Callable[[StubCall], object] | None = None,
        *,
        result: object = None,
        error: str | None = None,
        exit_code: int = 1,
        duration: Duration = "0s",
    ) -> Stub:
        """Replace the pod, the request or the handler of a step in the manifests.

        A step that has neither a stub nor a handler in the app makes `advance`, a wait for a
        result, or the end of the test raise RuntimeError. A name takes precedence over a pattern,
        and otherwise the latest stub applies.

        Args:
            step: A step's path, such as "load", "load.0" for one item, or "build.push" inside a
                nested template. It can also be a pattern such as "*", or the name of a scheduler or
                a job. A step of a template is also stubbed wherever that template is nested.
            function: Returns the result for a call, and can be async. An exception fails the
                attempt, except that an AssertionError fails the test.
            result: The step's result. It passes through the limits of the step's `resultFrom`.
            error: Fail each attempt with this message.
            exit_code: The exit code of a pod that fails.
            duration: The simulated time that each attempt takes.

        Returns:
            The stub, which records its calls.

        Raises:
            ValueError: No step matches, or several of `function`, `result` and `error` are set.
        """
        options = [function, result, error]
        options_set = len(options) - options.count(None)
        if options_set > 1:
            raise ValueError("set only one of function, result and error")
        if not 1 <= exit_code <= 255:
            raise ValueError(f"exit_code must be from 1 to 255, got {exit_code}")
        if self._manifests is None:
            raise ValueError(
                "only the steps of manifests can be stubbed; pass manifests= to the environment"
            )
        duration_s = durations.parse_s(duration)
        stub = Stub(
            step,
            result=result,
            error=error,
            exit_code=exit_code,
            duration_s=duration_s,
            function=function,
        )
        self._manifests.add_stub(stub)
        return stub

    def crash_worker(self, *, on: JobDef[Any, Any], at: Literal["start", "end"] = "start") -> None:
        """Crash the worker during a job's next attempt and start a replacement.

        The job runs again after its lease expires. The worker's other handlers are cancelled
        without reporting a result.

        Args:
            on: The job that triggers the crash.
            at: "start" crashes before the handler runs. "end" crashes after it returns but before
                the result is reported.
        """
        handler = on.fn

        async def crash_async(job: Job, args: object) -> None:
            on.fn = handler
            if at == "end":
                await handler(job, args)
            self._crash()
            await asyncio.Event().wait()

        def crash_sync(job: Job, args: object) -> None:
            on.fn = handler
            if at == "end":
                handler(job, args)
            asyncio.run_coroutine_threadsafe(self._crash_now(), self._loop).result()
            job.check()

        on.fn = crash_async if on.is_async else crash_sync

    def lose_answer(self, method: str) -> None:
        """Simulate a connection failure after the broker has processed a request.

        Args:
            method: The RPC whose next response is dropped, such as "AddJobStream" or "Work".
        """
        self._loopback.lose_answer(method)

    async def jobs(
        self, of: JobDef[Any, Any] | str | None = None, *, state: State | None = None
    ) -> list[types.Job]:
        """List the jobs stored in the broker.

        Args:
            of: A job definition or queue name to filter by.
            state: A state to filter by.

        Returns:
            Protobuf `Job` messages with their payloads, oldest first. `JobRef.jobs` and
            `Queue.jobs` return typed details instead.
        """
        filter_ = wire.JobFilter()
        if isinstance(of, str):
            filter_.queue = of
        elif of is not None:
            filter_.queue, filter_.name = of.queue, of.name
        if state is not None:
            filter_.states.append(
                cast("types.JobState", types.JobState.Value(f"JOB_STATE_{state.upper()}"))
            )
        request = wire.ListJobsRequest(filter=filter_, oldest_first=True, view=types.JOB_VIEW_FULL)
        pages = all_pages(request, lambda: Admin(self._loopback).list_jobs(request))
        return [job async for page in pages for job in page.jobs]

    def ended(self, attempt: Attempt, ending: AttemptResult, run_s: float | None) -> None:
        if self._last_run_ms != self._now_ms():
            self._last_run_ms = self._now_ms()
            self._runs.clear()
        self._runs[f"{attempt.delivery.queue}/{attempt.delivery.name}"] += 1
        self._loop.call_soon_threadsafe(self._flush_settlements)

    def _now_ms(self) -> int:
        return round(self._clock.monotonic() * 1_000)

    async def _start_manifests(self) -> None:
        """Apply the manifests, and start a second worker for steps without a handler in the app.

        The second worker runs `runner_app`, whose handlers call the stubs. The main worker gets a
        copy of the tested app, in which each stubbed handler is replaced by its stub.
        """
        if self._manifests is None:
            return
        await self._manifests.apply(Admin(self._loopback), self._broker)
        self._manifests.runner_app.use_client(self._client)
        self._worker_app = self._manifests.route(self.app, self._clock)
        if self._should_run_stubs:
            self._stub_worker = await self._manifests.start_worker(observer=self)

    def _raise_mistake(self) -> None:
        """Raise the first mistake in the test that a step has revealed, such as a missing stub."""
        if self._manifests is not None:
            self._manifests.raise_mistake()

    def _runtimes(self) -> list[WorkerRuntime]:
        return [
            worker.runtime
            for worker in (self._worker, self._stub_worker)
            if worker and worker.runtime
        ]

    async def _start_worker(self) -> None:
        """Start the worker that runs the tested app's handlers."""
        self._worker = _InProcessWorker(
            self._io,
            self._gate,
            self._worker_app,
            queues=[job.queue for job in self.app.registry],
            concurrency=self._concurrency,
            # Under SyncEnv, the queues of sync handlers get their own pool. The gate pauses that
            # pool, except while the test waits for jobs.
            pools=[Pool(self._gate.queues, self._concurrency)] if self._gate.queues else (),
            # A prefetched job is leased before it starts, so `_unfinished` would mistake it for a
            # running one.
            prefetch=0,
            observers=[self],
        )
        await self._worker.start()

    @contextlib.asynccontextmanager
    async def _running_jobs(self) -> AsyncIterator[None]:
        """Let sync handlers run while the test waits for jobs inside this block.

        SyncEnv runs sync handlers on the test's own thread, which is free only while the test
        waits. Their queues are therefore resumed on entry and paused again on exit.

        If a step found an error in the test's setup, such as a missing stub, it is raised on exit.
        """
        try:
            with self._io.waiting_for_jobs(), self._gate.opened():
                yield
        finally:
            if self._gate.queues:
                # The gate has paused the queues of sync handlers again. Let the worker tell the
                # broker now. Otherwise the broker would immediately deliver the test's next job.
                await self._run_ready_callbacks()
            self._raise_mistake()

    async def _is_waiting(self, job: JobDef[Any, Any]) -> bool:
        filter_ = wire.JobFilter(queue=job.queue, name=job.name, states=[types.JOB_STATE_WAITING])
        request = wire.ListJobsRequest(filter=filter_, page_size=1)
        response = await Admin(Loopback(self._broker)).list_jobs(request)
        return bool(response.jobs)

    async def _wait_idle(self, waits: HandlerWaits) -> None:
        """Wait until no handler is running that could finish without help from the test.

        `waits.select` returns the attempts that can finish on their own. If none of them ends for
        `waits.timeout_s` of real time, log a warning and stop waiting. The timeout restarts
        whenever an attempt ends.
        """
        await self._run_ready_callbacks()
        give_up_at = self._loop.time() + waits.timeout_s
        while attempts := waits.select(self._unfinished()):
            if self._loop.time() >= give_up_at:
                waits.abandon(attempts)
                return
            self._attempt_ended.clear()
            # Wake up periodically too. A handler may start to wait for the test instead of
            # finishing, and that sets no event.
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(self._attempt_ended.wait(), _POLL_S)
            await self._run_ready_callbacks()
            if self._attempt_ended.is_set():
                give_up_at = self._loop.time() + waits.timeout_s

    async def _run_ready_callbacks(self) -> None:
        """Yield to the event loop until it has no ready callbacks."""
        # Only asyncio's own loop exposes its queue of ready callbacks. With another loop, such as
        # uvloop, there is no way to tell whether it is idle, so yield ten times as often instead.
        ready: Sequence[object] | None = vars(self._loop).get("_ready")
        idle_limit = _IDLE_ITERATIONS if ready is not None else 10 * _IDLE_ITERATIONS
        idle_in_a_row = 0
        # Allow one caller at a time. Two callers that yield in turn would keep the loop busy, so
        # neither would ever find it idle.
        async with self._idle_check_lock:
            for _ in range(MAX_ITERATIONS):
                await asyncio.sleep(0)
                idle_in_a_row = 0 if ready else idle_in_a_row + 1
                if idle_in_a_row > idle_limit:
                    return
                self._check_runaway()  # This raises if a job keeps running without time passing.
        raise RuntimeError(
            f"the event loop never became idle. Handler runs so far: {dict(self._runs)}"
        )

    def _check_runaway(self) -> None:
        # The I/O thread can add a name at any time, so iterate over a copy.
        for name, runs in dict(self._runs).items():
            if runs > MAX_RUNS:
                raise RuntimeError(
                    f"{name} ran {runs} times without time passing. Check whether it adds or releases itself."
                )

    def _progress_marker(self) -> object:
        """Return a value that changes when the clock advances or a handler finishes.

        If the value stays the same while the test waits for a result, the test is deadlocked.

        Return None if there can be no deadlock, because a running handler may still finish without
        the clock advancing.
        """
        for runtime in self._runtimes():
            if not all(map(waits_for_clock, runtime.dispatcher.running())):
                return None
        return self._clock.now_ms(), self._runs.total()

    def _flush_settlements(self) -> None:
        """Make the workers report finished jobs to the broker now, and wake up `_wait_idle`."""
        for runtime in self._runtimes():
            runtime.session.schedule_flush()
        self._attempt_ended.set()

    def _unfinished(self) -> set[Attempt]:
        """Return the attempts that are running, or whose outcome the worker has yet to send."""
        attempts: set[Attempt] = set()
        for runtime in self._runtimes():
            attempts.update(runtime.dispatcher.running())
            # When a handler returns, its attempt leaves `running()`, and only later is its lease
            # marked as `settling` (being reported). Include the attempts that are between the two.
            attempts.update(
                lease.owner for lease in runtime.session.leases.held() if not lease.settling
            )
        return attempts

    def _crash(self) -> None:
        crash = self._loop.create_task(self._crash_now())
        self._crash_tasks.add(crash)
        crash.add_done_callback(self._crash_tasks.discard)

    async def _crash_now(self) -> None:
        worker, self._worker = self._worker, None
        if worker is not None and worker.runtime is not None:
            await worker.runtime.dispatcher.kill()
            await self._start_worker()

    async def _shut_down(self) -> None:
        for worker in filter(None, (self._worker, self._stub_worker)):
            await worker.stop(grace="0")
        await self._client.close()

    async def _run_advancing_clock(self, work: Any) -> None:
        """Run a coroutine, advancing the clock until it finishes."""
        task = asyncio.ensure_future(work)
        while not task.done():
            await self._run_ready_callbacks()
            if not task.done():
                await self._engine.advance(1_000)
        await task


class SyncEnv:
    """A blocking version of `Env`, with its broker in a background thread. See `env_sync`.

    The jobs of sync handlers stay in the queue until `run_until_idle`, `advance` or a wait for a
    result. They then run on the test's own thread, so they see the test's database transaction. If
    another thread waits for a result, they run in worker threads. Async handlers run in the
    background thread as soon as they are due.
    """

    def __init__(self, environment: Env) -> None:
        self.app = environment.app
        self._env = environment

    def __enter__(self) -> Self:
        if threads.running_loop():
            raise RuntimeError(
                "env_sync() blocks the running event loop. Use `async with testing.env(app)` instead."
            )
        # Run sync handlers on this thread, and pause their queues until the test waits for jobs.
        self._env._create_io = functools.partial(BlockingEnvIo, threading.get_ident())  # noqa: SLF001
        self._env._gate = ClaimGate(list(self.app.registry) if self._env._should_run_app else ())  # noqa: SLF001
        with contextlib.ExitStack() as stack:
            loop = stack.enter_context(background_loop())
            asyncio.run_coroutine_threadsafe(self._env.__aenter__(), loop).result()
            stack.callback(
                lambda: asyncio.run_coroutine_threadsafe(self._env.__aexit__(), loop).result()
            )
            self._cleanup = stack.pop_all()  # Startup succeeded, so leave the clean-up to __exit__.
        return self

    def __exit__(self, *exc_info: object) -> None:
        self._cleanup.close()

    @property
    def now(self) -> datetime:
        """The current simulated time, in UTC."""
        return self._env.now

    def advance(self, duration: Duration) -> None:
        """Advance the clock, such as by "5m", and run jobs that become due. See `Env.advance`."""
        self._run(lambda: self._env.advance(duration))

    def run_until_idle(self) -> None:
        """Run jobs until only advancing the clock could start more. See `Env.run_until_idle`."""
        self._run(self._env.run_until_idle)

    def stub(
        self,
        step: str,
        function: Callable[[StubCall], object] | None = None,
        *,
        result: object = None,
        error: str | None = None,
        exit_code: int = 1,
        duration: Duration = "0s",
    ) -> Stub:
        """Replace the pod, request or handler of a step in the manifests. See `Env.stub`."""
        return self._env.stub(
            step, function, result=result, error=error, exit_code=exit_code, duration=duration
        )

    def crash_worker(self, *, on: JobDef[Any, Any], at: Literal["start", "end"] = "start") -> None:
        """Crash the worker during a job's next attempt. See `Env.crash_worker`."""
        self._env.crash_worker(on=on, at=at)

    def lose_answer(self, method: str) -> None:
        """Drop the next response of an RPC. See `Env.lose_answer`."""
        self._env.lose_answer(method)

    def _run(self, work: Callable[[], Coroutine[Any, Any, None]]) -> None:
        io = cast("BlockingEnvIo", self._env._io)  # noqa: SLF001
        io.run(work).result()
        while io.overran:
            io.overran = False
            io.run(self._env.run_until_idle).result()


class _InProcessWorker(Worker):
    """A worker that ignores process isolation.

    A child process could not reach the test's broker or see its mocks.
    """

    def __init__(self, io: EnvIo, gate: ClaimGate, app: Anvil, **options: Any) -> None:
        super().__init__(app, **options)
        self._io = io
        self._gate = gate

    def _create_runtime(self) -> WorkerRuntime:
        runtime = super()._create_runtime()
        self._io.attach(runtime.handlers)
        self._gate.attach(runtime)
        return runtime

    def _start_relays(self) -> None:
        """Start no relays, because their threads could not see the test's transaction.

        Tests call `Relay.flush` instead.
        """

    def _create_processes(self, count: int) -> None:
        return None


class _DeadlockDetector(Loopback):
    """A transport that raises if a test waits for a job that needs the clock to advance."""

    def __init__(
        self,
        broker: InprocBroker,
        running_jobs: Callable[[], contextlib.AbstractAsyncContextManager[None]],
        progress_marker: Callable[[], object],
    ) -> None:
        super().__init__(broker)
        self._running_jobs = running_jobs
        self._progress_marker = progress_marker

    async def unary[Req: Message, Resp: Message](
        self, method: Method[Req, Resp], request: Req, *, timeout_s: float
    ) -> Resp:
        if not isinstance(request, wire.WaitJobRequest):
            return await super().unary(method, request, timeout_s=timeout_s)
        call = asyncio.ensure_future(super().unary(method, request, timeout_s=timeout_s))
        try:
            async with self._running_jobs():
                while not call.done():
                    before = self._progress_marker()
                    await asyncio.wait([call], timeout=REAL_WAIT_S)
                    if not call.done() and before is not None and before == self._progress_marker():
                        raise RuntimeError(await self._describe_deadlock(request.job_id))
            return await call
        finally:
            call.cancel()

    async def _describe_deadlock(self, job_id: str) -> str:
        job = (await Admin(self).get_job(wire.GetJobRequest(job_id=job_id))).job
        due = (
            f" until {datetime.fromtimestamp(job.due_at_ms / 1_000, UTC):%H:%M:%S}"
            if job.due_at_ms
            else ""
        )
        remedy = (
            'The test clock is frozen, so call `env.advance("...")` before waiting for the result.'
        )
        if signals := [wait.signal for wait in job.wait.checkpoints if wait.signal]:
            remedy = f"It is waiting for the signal {signals[0]!r}, so call `handle.signal({signals[0]!r})` first."
        elif messages := [name for wait in job.wait.checkpoints for name in wait.signals]:
            remedy = f"It is waiting for the message {messages[0]!r}, so call `handle.send({messages[0]!r})` first."
        return (
            f"{job.queue}/{job.name} {job_id} is {proto_values.enum_name(types.JobState, job.state)}{due} and no handler is running."
            f" {remedy}"
        )
