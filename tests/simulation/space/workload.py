"""Writes every kind of row that a workload can leave, from jobs that run at the same time."""

from itertools import batched, count

from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.messages.adding import AddJobs
from anvilmq_broker.domain.messages.attempts import Claim, ErrorInfo, LogLine, Report, Settle
from anvilmq_broker.domain.messages.checkpoints import NewStep, SaveSteps, SendSignal
from anvilmq_broker.domain.messages.flows import AddFlows
from anvilmq_broker.domain.messages.schedulers import UpsertScheduler
from tests.support import bundles
from tests.support.trees import flat, node
from tests.unit.conformance.scheduling import spec

KINDS = ("results", "checkpoints", "errors", "logs", "signals", "keys", "groups", "queues", "ticks")
KIB = 1 << 10


class Refused(Exception):
    """The broker has refused a write because its volume is full."""


class Workload:
    """Each method that is named in KINDS writes one round of that kind."""

    def __init__(self, rig, rng):
        self.rig = rig
        self.rng = rng
        self.used_queues = set()
        self.flow_width = 20
        self._numbers = count()

    async def results(self):
        jobs = await self._start("results", 400, policy=bundles.policy(keep_completed=0))
        await self._settle(bundles.complete(job, self.rng.randbytes(3 * KIB)) for job in jobs)

    async def errors(self):
        jobs = await self._start("errors", 200)
        page = ErrorInfo("HTTPError", "<html>" + "x" * 4_000)
        await self._settle(bundles.fail(job, page, non_retryable=True) for job in jobs)

    async def logs(self):
        jobs = await self._start_children("logs")
        line = LogLine(self.rig.clock.wall_ms(), "info", "x" * 900)
        for _ in range(5):
            await self._send_all(Report(bundles.lease(job), lines=[line] * 20) for job in jobs)
        await self._settle(map(bundles.complete, jobs))

    async def checkpoints(self):
        jobs = await self._start_children("checkpoints")
        steps = [
            NewStep(bundles.lease(job), f"step-{number}", b"1" * 850)
            for number in range(100)
            for job in jobs
        ]
        await self._send_all(SaveSteps(list(part)) for part in batched(steps, 1_000, strict=False))
        await self._settle(map(bundles.complete, jobs))

    async def signals(self):
        jobs = await self._start("signals", 8)
        await self._send_all(
            SendSignal(bundles.ref(job), f"signal-{number}", b"1" * 16 * KIB)
            for number in range(20)
            for job in jobs
        )
        await self._settle(map(bundles.complete, jobs))

    async def keys(self):
        jobs = await self._start("keys", 1_000, unique_field="key")
        await self._settle(map(bundles.complete, jobs))

    async def groups(self):
        await self._send(AddJobs(self._new_jobs("groups", 1_000, unique_field="group_id")))

    async def queues(self):
        names = [self._long_name()[:128] for _ in range(100)]
        self.used_queues.update(names)
        await self._send(AddJobs([bundles.new_job(name, data=bytes(8 * KIB)) for name in names]))

    async def ticks(self):
        self.used_queues.add("ticks")
        job = bundles.new_job("ticks", data=bytes(4 * KIB))
        now_ms = self.rig.clock.wall_ms()
        definition = spec(job=job, end_at_ms=now_ms + 20_000)
        await self._send_all(UpsertScheduler(self._long_name()[:60], definition) for _ in range(10))
        await self.rig.engine.advance(20_000)

    async def write(self, kind):
        """Write one round. Raise Refused if the volume has become full."""
        await getattr(self, kind)()
        await self.rig.engine.advance(1_000)

    def _long_name(self):
        return f"n{next(self._numbers)}-{self.rng.randbytes(120).hex()}"

    def _new_jobs(self, queue, jobs, unique_field=None, **fields):
        self.used_queues.add(queue)
        if unique_field is None:
            return [bundles.new_job(queue, **fields)] * jobs
        return [bundles.new_job(queue, **{unique_field: self._long_name()}) for _ in range(jobs)]

    async def _start(self, queue, jobs, **fields):
        await self._send(AddJobs(self._new_jobs(queue, jobs, **fields)))
        return await self._claim(queue, jobs)

    async def _start_children(self, queue):
        """Start the children of a parent that stays, so that one deletion covers them all."""
        self.used_queues.add(queue)
        children = [node(f"item-{index}", queue=queue) for index in range(self.flow_width)]
        await self._send(AddFlows([flat(node("parent", *children, queue=queue, delay_ms=10**9))]))
        return await self._claim(queue, self.flow_width)

    async def _claim(self, queue, jobs):
        return (await self._send(Claim(bundles.identity(), [queue], jobs))).deliveries

    async def _settle(self, settlements):
        await self._send(Settle(list(settlements)))

    async def _send_all(self, commands):
        for command in commands:
            await self._send(command)

    async def _send(self, command):
        outcome = await self.rig.broker.submit(command)
        if isinstance(outcome, Rejection):
            assert outcome.reason == "STORAGE_FULL", outcome
            raise Refused
        return outcome
