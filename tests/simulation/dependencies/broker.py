"""The in-process engine, with a worker that notes each run that it starts and completes."""

from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.messages.attempts import Claim, Settle
from anvilmq_broker.domain.messages.schedulers import (
    Dependency,
    FlowTarget,
    SchedulerSpec,
    UpsertScheduler,
)
from anvilmq_broker.domain.messages.templates import TemplateSpec, UpsertTemplate
from anvilmq_broker.domain.queues import limits
from anvilmq_broker.engine.inproc import InprocEngine
from anvilmq_broker.store.store import SqlStore
from tests.support import bundles, graphs
from tests.support.clock import FakeClock
from tests.support.rng import SeededRandom


class Broker:
    """Each scheduler has a queue and a job of its own name.

    Attributes:
        done: Each completed run, with the time of its completion.
        started: Each started run, with the number of runs that had completed by then.
    """

    def __init__(self, connect, start_ms):
        self.done = []
        self.started = []
        self._connect = connect
        self._clock = FakeClock(start_ms)
        self._rng = SeededRandom()
        self._names = {}

    @property
    def now_ms(self):
        return self._clock.wall_ms()

    async def start(self):
        store = SqlStore(self._connect(), rng=self._rng, limits=limits.NONE)
        self._engine = InprocEngine(store, self._clock, held=True)
        await self._engine.start()
        self._link = await self._engine.connect()

    async def stop(self):
        await self._link.close()
        await self._engine.stop()

    async def down(self, for_ms):
        await self.stop()
        self._clock.advance(for_ms)
        await self.start()

    async def send(self, command):
        outcome = await self._link.submit(command)
        assert not isinstance(outcome, Rejection), outcome
        await self._engine.settle()
        return outcome

    async def define(self, name, cron, after=(), *, is_flow=False, dry_run=False, **options):
        self._names[name] = None
        target = {"job": bundles.new_job(name, name)}
        if is_flow:
            nodes = graphs.template_nodes(graphs.step(name, job={"queue": name}))
            await self.send(UpsertTemplate(name, TemplateSpec(nodes, [])))
            target = {"flow": FlowTarget(name)}
        spec = SchedulerSpec(cron=cron, after=tuple(map(Dependency, after)), **target, **options)
        return await self.send(UpsertScheduler(name, spec, dry_run=dry_run))

    async def jump(self, by_ms):
        """Move the clock in one step. A tick that was due on the way counts as late."""
        self._clock.advance(by_ms)
        self._engine._wake()
        await self._engine.settle()

    async def work(self, failing=(), idle=()):
        """Run jobs until none is left, except in the idle queues."""
        queues = [name for name in self._names if name not in idle]
        while queues:
            runs = (await self.send(Claim(bundles.identity(), queues, 256))).deliveries
            if not runs:
                return
            settlements = []
            self.started += [(run, len(self.done)) for run in runs]
            for run in runs:
                if run.name in failing:
                    settlements.append(bundles.fail(run, non_retryable=True))
                else:
                    settlements.append(bundles.complete(run))
                    self.done.append((run, self.now_ms))
            await self.send(Settle(settlements))
