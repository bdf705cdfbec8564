"""A real broker, a real worker and the real CLI on one manual clock."""

import asyncio
import contextlib
import io
from unittest import mock

from anvilmq._producer.client import Client
from anvilmq._testing.clock import EngineClock
from anvilmq._transport import silence
from anvilmq._transport.clock import ManualClock
from anvilmq._transport.iothread import InlineIo
from anvilmq._transport.loopback import Loopback
from anvilmq._transport.settings import Settings
from anvilmq._worker import dispatcher
from anvilmq.admin import Admin
from anvilmq.app import Anvil
from anvilmq.worker import Worker
from anvilmq_broker.app.inproc import Inproc
from anvilmq_broker.domain.schedules import waiting
from anvilmq_broker.engine import loop
from anvilmq_broker.engine.inproc import InprocEngine
from anvilmq_broker.engine.timers import pruner, scheduler
from anvilmq_broker.store.handlers.schedulers import repairs
from anvilmq_broker.store.store import SqlStore
from anvilmq_cli import exits, main, registration
from anvilmq_cli.context import Environment
from anvilmq_cli.output.terminal import Terminal
from anvilmq_proto.v1.job_service_pb2 import JobFilter, ListJobsRequest, WaitJobRequest
from tests.simulation.on_call.scenario import HOUR, START, WEEK
from tests.support.rng import SeededRandom

QUEUE = "work"
WRONG_QUEUE = "wrok"
DEAD_LETTERS = "dead"
SCHEDULE = "billing"
TEMPLATE = "invoices"
POLLS_PER_PERIOD = 40


@contextlib.contextmanager
def slow_timers(period_s):
    """Slow down the watchdogs and polls that would otherwise take nearly all of the CPU time."""
    poll_ms = period_s * 1_000 // POLLS_PER_PERIOD
    timers = [
        (dispatcher, "CHECK_EVERY_S", WEEK),
        (silence, "OVERDUE_AFTER_S", WEEK),
        (loop, "IDLE_MS", WEEK * 1_000),
        (pruner, "RECHECK_MS", HOUR * 1_000),
        (scheduler, "PAUSE_MS", 100 * WEEK * 1_000),  # A slower poll must not count as downtime.
        (repairs, "POLL_MS", poll_ms),
        (waiting, "poll_ms", lambda _definition: poll_ms),
    ]
    with contextlib.ExitStack() as stack:
        for module, name, value in timers:
            stack.enter_context(mock.patch.object(module, name, value))
        yield


async def settle():
    """Yield until nothing can happen without advancing the clock."""
    ready = asyncio.get_running_loop()._ready
    await asyncio.sleep(0)
    while ready:  # noqa: ASYNC110 - no event says that a loop is idle
        await asyncio.sleep(0)


class _Link(Loopback):
    """A connection that outlives a broker, and has no deadlines in real time."""

    def __init__(self):
        super().__init__(None)
        self.waits_for_job = asyncio.Event()

    def connect(self, broker):
        self._broker = broker

    async def unary(self, method, request, *, timeout_s):
        if isinstance(request, WaitJobRequest):
            self.waits_for_job.set()
        return await super().unary(method, request, timeout_s=None)


class Site:
    """The broker and its worker."""

    def __init__(self, scenario, create_database):
        self.clock = ManualClock(start_ms=round(START.timestamp() * 1_000))
        self._period_s = scenario.period_s
        self._create_database = create_database
        self._rng = SeededRandom(scenario.seed)
        self._link = _Link()
        self._engine = None
        self._broker = None
        self._worker = None
        self.admin = Admin(self._link)
        self.app = Anvil()
        settings = Settings(address="test:1")
        self._client = Client(settings, InlineIo(self.clock), lambda: self._link, rng=lambda: 0.0)
        self.app.use_client(self._client)

    @property
    def is_up(self):
        return self._broker is not None

    def now(self):
        """Return the time in periods."""
        return (self.clock.now_ms() / 1_000 - START.timestamp()) / self._period_s

    async def advance_to(self, moment):
        left_ms = round((moment - self.now()) * self._period_s * 1_000)
        if left_ms <= 0:
            return
        if self.is_up:
            await self._engine.advance(left_ms)
            assert self._engine.failure is None, self._engine.failure
        else:
            self.clock.advance(left_ms / 1_000)

    async def set_running(self, *, broker, worker):
        """Start or stop the broker and the worker. The worker runs only while the broker does."""
        if self._worker and not (broker and worker):
            await self._stop_worker()
        if self.is_up and not broker:
            broker_to_stop = self._broker
            self._broker = None
            await broker_to_stop.stop()
        if broker and not self.is_up:
            await self._start_broker()
        if broker and worker and not self._worker:
            self._worker = Worker(self.app, queues=[QUEUE], concurrency=64, prefetch=0)
            await self._worker.start()
        await settle()

    async def close(self):
        await self.set_running(broker=False, worker=False)
        await self._client.close()

    async def unfinished_jobs(self, queue=QUEUE):
        states = ["JOB_STATE_WAITING", "JOB_STATE_DELAYED", "JOB_STATE_ACTIVE"]
        request = ListJobsRequest(filter=JobFilter(queue=queue, states=states), page_size=500)
        return list((await self.admin.list_jobs(request)).jobs)

    async def cli(self, *words, stdin=""):
        """Return everything that a command prints."""
        event_loop = asyncio.get_running_loop()

        def run_on_this_loop(command, cli, values):
            coroutine = self._interrupt_if_waiting(command(cli, **values))
            return asyncio.run_coroutine_threadsafe(coroutine, event_loop).result()

        output = io.StringIO()
        terminal = Terminal(io.TextIOWrapper(io.BytesIO(stdin.encode())), output, output)
        connection = contextlib.nullcontext(self.admin)
        environment = Environment(terminal, lambda _: connection, lambda: self.clock)
        await settle()
        with mock.patch.object(registration, "_run", run_on_this_loop):
            code = await asyncio.to_thread(main.run, words, environment)
        await settle()
        assert code != exits.USAGE or "--help" not in output.getvalue(), output.getvalue()
        return output.getvalue()

    async def _interrupt_if_waiting(self, coroutine):
        """Run a command, and press Ctrl-C if it begins to wait for a job."""
        self._link.waits_for_job.clear()
        command = asyncio.create_task(coroutine)
        watcher = asyncio.create_task(self._link.waits_for_job.wait())
        await asyncio.wait([command, watcher], return_when=asyncio.FIRST_COMPLETED)
        command.cancel()
        watcher.cancel()
        await asyncio.wait([command, watcher])
        return exits.INTERRUPTED if command.cancelled() else command.result()

    async def _start_broker(self):
        clock = EngineClock(self.clock)
        store = SqlStore(self._create_database(), rng=self._rng)
        self._engine = InprocEngine(store, clock, held=True)
        self._engine.settle = settle
        self._broker = Inproc(
            self._engine, clock=clock, timers=self.clock, ping_every_ms=WEEK * 1_000
        )
        await self._broker.start()
        self._link.connect(self._broker)

    async def _stop_worker(self):
        stopping = asyncio.create_task(self._worker.stop(grace="0"))
        await settle()
        while not stopping.done():
            await self._engine.advance(1_000)
        await stopping
        self._worker = None
