"""Tests of handlers and of what they add: with the broker's real engine, in the test's own process and loop.

    async def test_an_image_survives_a_lost_worker():
        async with testing.env(app) as env:  # memory for a store, a clock that stands, no sockets
            handle = await resize.add(Resize("u"))
            env.crash_worker(on=resize)  # it dies inside; the lease runs out
            await env.advance("31s")  # fires what falls due, in order
            assert await handle.result() == ...

A wait for the result of a job that is not due, with or without a timeout, raises RuntimeError after a second in which
nothing happens: time has to be let pass first.

Needs AnvilMQ with its extra `broker`. For a handler alone: `Job.stub(attempt=2)`.
"""

from __future__ import annotations

import asyncio
import math
import random
from collections import Counter
from collections.abc import Callable, Sequence
from datetime import UTC, datetime
from types import TracebackType
from typing import TYPE_CHECKING, Any, Final, Literal, Self, cast

from anvilmq import _words, durations
from anvilmq._attempts import Attempt
from anvilmq._clock import ManualClock
from anvilmq._producer.client import Client
from anvilmq._settings import Settings
from anvilmq._stubs import Reports, reports
from anvilmq._transport import Method, Req, Resp
from anvilmq._transport.iothread import InlineIo
from anvilmq._transport.loopback import InprocBroker, Loopback
from anvilmq.admin import Admin
from anvilmq.context import Job
from anvilmq.durations import Duration
from anvilmq.handles import State
from anvilmq.worker import Worker
from anvilmq_proto.v1 import job_service_pb2 as wire
from anvilmq_proto.v1 import types_pb2 as types

if TYPE_CHECKING:
    from anvilmq._attempts import Ending
    from anvilmq.app import Anvil
    from anvilmq.jobs import JobDef

__all__ = ["Env", "Reports", "env", "reports"]

START_MS: Final = 1_800_000_000_000
"""The time of day at which every environment begins: 15 January 2027, 08:00 UTC."""
PATIENCE_S: Final = 1.0
"""Real seconds that plain handlers, which run in threads, get to end before the test goes on."""
MOST_TURNS: Final = 200_000
MOST_RUNS: Final = 10_000
_QUIET_TURNS: Final = 3


def env(app: Anvil, *, concurrency: int = 8, work: bool = True, seed: int = 0) -> Env:
    """An environment for one test: `async with testing.env(app) as env`. Until its end the app talks to it.

    concurrency: slots of its worker, which serves all queues of the app; work=False: no worker, jobs only wait.
    seed: of all chance, so that a test repeats itself.
    """
    return Env(app, concurrency=concurrency, work=work, seed=seed)


class Env:
    """A broker and a worker, both on this loop. Made by `env`."""

    def __init__(self, app: Anvil, *, concurrency: int, work: bool, seed: int) -> None:
        self.app = app
        self._concurrency = concurrency
        self._work = work and len(app.registry) > 0
        self._seed = seed
        self._runs: Counter[str] = Counter()
        self._crashes: set[asyncio.Task[None]] = set()
        self._ended = asyncio.Event()
        self._worker: Worker | None = None

    async def __aenter__(self) -> Self:
        from anvilmq_broker.app import inproc

        self._loop = asyncio.get_running_loop()
        self._clock = ManualClock(start_ms=START_MS)
        self._broker, self._engine = inproc.in_memory(
            _EngineClock(self._clock), self._clock, draw=random.Random(self._seed).randbytes
        )
        await self._broker.start()
        self._loopback = _Wire(self._broker, self._may_go_on)
        # No chance in the waits of the SDK: it connects again at once, so that no test has to let time pass for it.
        self._client = Client(
            Settings(address="testing:1"), InlineIo(self._clock), lambda: self._loopback, chance=lambda: 0.0
        )
        self._before = self.app.use_client(self._client)
        if self._work:
            await self._start_worker()
        await self._settle()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._runs.clear()
        await asyncio.gather(*self._crashes)
        try:
            await self._drive(self._end())
        finally:
            self.app.use_client(self._before)
            await self._broker.stop()

    # -------------------------------------------------------------------------------------------------------- time

    @property
    def now(self) -> datetime:
        """What the broker takes for the time, UTC."""
        return datetime.fromtimestamp(self._clock.now_ms() / 1_000, UTC)

    async def advance(self, duration: Duration) -> None:
        """Let time pass, and whatever falls due on the way happen at its moment, in order. Nothing sleeps.

        Before, between and after, all runs that can run, as `run_until_idle` says.
        """
        end_ms = self._now_ms() + durations.parse_ms(duration)
        await self._settle()
        while (left_ms := end_ms - self._now_ms()) > 0:
            due_at = self._clock.next_due_at()
            until_due_ms = left_ms if due_at is None else math.ceil(due_at * 1_000 - 1e-6) - self._now_ms()
            await self._engine.advance(max(1, min(left_ms, until_due_ms)))
            await self._settle()

    async def run_until_idle(self) -> None:
        """Return when nothing can happen any more without time passing.

        An async handler that waits for something outside (a socket, `asyncio.sleep`, an event that the test sets) is
        left waiting: await what it waits for, or the job's result. Plain handlers get a second of real time to end.
        RuntimeError, naming the job, when handlers go on and on, such as one that adds itself.
        """
        self._runs.clear()
        await self._settle()

    # ------------------------------------------------------------------------------------------------------ faults

    def crash_worker(self, *, on: JobDef[Any, Any], at: Literal["start", "end"] = "start") -> None:
        """Kill the worker inside the next attempt of that job; another one starts at once, as in a Deployment.

        at: before the first line of the handler, or after its last, when all is done but nothing said.
        The job runs again when its lease has run out. Other handlers of that worker are cancelled, unsettled.
        """
        handler = on.fn

        async def dying(job: Job, args: object) -> None:
            on.fn = handler
            if at == "end":
                await handler(job, args)
            self._crash()
            await asyncio.Event().wait()

        def dying_plain(job: Job, args: object) -> None:
            on.fn = handler
            if at == "end":
                handler(job, args)
            asyncio.run_coroutine_threadsafe(self._crash_now(), self._loop).result()
            job.check()

        on.fn = dying if on.is_async else dying_plain

    def lose_answer(self, method: str) -> None:
        """Break the next call of that method, such as "AddJobStream" or "Work", after the broker has acted."""
        self._loopback.lose_answer(method)

    # ------------------------------------------------------------------------------------------------ what there is

    async def jobs(self, of: JobDef[Any, Any] | str | None = None, *, state: State | None = None) -> list[types.Job]:
        """All jobs of a definition or of a queue, or all there are; in that state only. Oldest first, with payloads."""
        filter_ = wire.JobFilter()
        if isinstance(of, str):
            filter_.queue = of
        elif of is not None:
            filter_.queue, filter_.name = of.queue, of.name
        if state is not None:
            filter_.states.append(cast("types.JobState", types.JobState.Value(f"JOB_STATE_{state.upper()}")))
        request = wire.ListJobsRequest(filter=filter_, oldest_first=True, view=types.JOB_VIEW_FULL)
        found: list[types.Job] = []
        while True:
            page = await Admin(self._loopback).list_jobs(request)
            found.extend(page.jobs)
            if not page.next_page_token:
                return found
            request.page_token = page.next_page_token

    def ended(self, attempt: Attempt, ending: Ending, run_s: float | None) -> None:
        """The worker's observer: not for tests."""
        self._runs[f"{attempt.delivery.queue}/{attempt.delivery.name}"] += 1
        self._loop.call_soon_threadsafe(self._hear)

    # ------------------------------------------------------------------------------------------------------ inside

    def _now_ms(self) -> int:
        return round(self._clock.monotonic() * 1_000)

    async def _start_worker(self) -> None:
        # Without prefetch every lease that is held has a slot, which `_runs_in_thread` relies on.
        self._worker = Worker(self.app, concurrency=self._concurrency, prefetch=0, observers=[self])
        await self._worker.start()

    async def _settle(self) -> None:
        await self._take_turns()
        end_at = self._loop.time() + PATIENCE_S
        while self._runs_in_thread() and (left_s := end_at - self._loop.time()) > 0:
            self._ended.clear()
            await asyncio.wait([asyncio.ensure_future(self._ended.wait())], timeout=left_s)
            await self._take_turns()

    async def _take_turns(self) -> None:
        """Until the loop has nothing to call but at a later time."""
        # The only exact sign; a loop without this list, such as uvloop's, is given a number of turns instead.
        ready: Sequence[object] | None = vars(self._loop).get("_ready")
        quiet = 0
        for _ in range(MOST_TURNS):
            await asyncio.sleep(0)
            quiet = 0 if ready else quiet + 1
            if quiet > (_QUIET_TURNS if ready is not None else 10 * _QUIET_TURNS):
                return
            self._check_circles()
        raise RuntimeError(f"something on this loop never comes to rest; ran so far: {dict(self._runs)}")

    def _check_circles(self) -> None:
        for name, runs in self._runs.most_common(1):
            if runs > MOST_RUNS:
                raise RuntimeError(f"{name} ran {runs} times without time passing: does it add or release itself?")

    def _may_go_on(self) -> object:
        """What differs after a while if something happens here; None while a handler runs, which may take its time."""
        crew = None if self._worker is None else self._worker.crew
        if crew is not None and any(crew.dispatcher.running()):
            return None
        return self._clock.now_ms(), self._runs.total()

    def _hear(self) -> None:
        """An attempt has ended. Its thread may take a while to wake the session, so that is done here."""
        if self._worker is not None and self._worker.crew is not None:
            self._worker.crew.session.summon()
        self._ended.set()

    def _runs_in_thread(self) -> bool:
        """Whether a plain handler runs, or has ended and the session has not heard how."""
        crew = None if self._worker is None else self._worker.crew
        if crew is None:
            return False
        # A slot is free before the settlement is said: only the lease tells that one is still to come.
        unheard = (lease.owner for lease in crew.session.leases.held() if not lease.settling)
        return any(not it.definition.is_async for it in (*crew.dispatcher.running(), *unheard))

    def _crash(self) -> None:
        crash = self._loop.create_task(self._crash_now())
        self._crashes.add(crash)
        crash.add_done_callback(self._crashes.discard)

    async def _crash_now(self) -> None:
        worker, self._worker = self._worker, None
        if worker is not None and worker.crew is not None:
            await worker.crew.dispatcher.vanish()
            await self._start_worker()

    async def _end(self) -> None:
        if self._worker is not None:
            await self._worker.stop(grace="0")
        await self._client.close()

    async def _drive(self, work: Any) -> None:
        """Do something that may wait for time to pass, and let it pass."""
        task = asyncio.ensure_future(work)
        while not task.done():
            await asyncio.wait([task], timeout=0)
            await self._take_turns()
            if not task.done():
                await self._engine.advance(1_000)
        await task


class _Wire(Loopback):
    """The loopback of an environment. Waiting for a job that only time can end would be for ever: it is told instead.

    look: see Env._may_go_on.
    """

    def __init__(self, broker: InprocBroker, look: Callable[[], object]) -> None:
        super().__init__(broker)
        self._look = look

    async def unary(self, method: Method[Req, Resp], request: Req, *, timeout_s: float) -> Resp:
        """See Transport."""
        call = asyncio.ensure_future(super().unary(method, request, timeout_s=timeout_s))
        try:
            while isinstance(request, wire.WaitJobRequest) and not call.done():
                before = self._look()
                await asyncio.wait([call], timeout=PATIENCE_S)
                if not call.done() and before is not None and before == self._look():
                    raise RuntimeError(await self._told(request.job_id))
            return await call
        finally:
            call.cancel()

    async def _told(self, job_id: str) -> str:
        job = (await Admin(self).get_job(wire.GetJobRequest(job_id=job_id))).job
        due = f" until {datetime.fromtimestamp(job.due_at_ms / 1_000, UTC):%H:%M:%S}" if job.due_at_ms else ""
        return (
            f"{job.queue}/{job.name} {job_id} is {_words.word(types.JobState, job.state)}{due}, nothing runs, and no"
            ' time passes here by itself: let it pass with `await env.advance("…")` before you wait for the result'
        )


class _EngineClock:
    """The engine's clock: both of a machine, and the SDK's moves along."""

    def __init__(self, clock: ManualClock) -> None:
        self._clock = clock

    def wall_ms(self) -> int:
        return self._clock.now_ms()

    def monotonic_ms(self) -> float:
        return round(self._clock.monotonic() * 1_000)

    def advance(self, by_ms: int) -> None:
        self._clock.advance_to((self.monotonic_ms() + by_ms) / 1_000)
