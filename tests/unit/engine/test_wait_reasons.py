"""In any state, the reason that is given for a job not running is true."""

import random
from collections import Counter

import pytest

from anvilmq_broker.domain.errors import StorageFull
from anvilmq_broker.domain.messages import groups
from anvilmq_broker.domain.messages.adding import AddJobs
from anvilmq_broker.domain.messages.admin import PromoteJob, UpdateJob
from anvilmq_broker.domain.messages.attempts import Settle
from anvilmq_broker.domain.messages.deduplication import Deduplication, Mode
from anvilmq_broker.domain.messages.flows import AddFlows, NewNode
from anvilmq_broker.domain.messages.jobs import CancelJob, JobFilter, ListJobs
from anvilmq_broker.domain.messages.maintenance import Reap
from anvilmq_broker.domain.messages.queues import GetQueue, UpdateQueue
from anvilmq_broker.domain.messages.storage import SetMaintenance
from anvilmq_broker.domain.messages.workers import Drained
from anvilmq_broker.domain.queues.rate_limit import RateLimit
from anvilmq_broker.domain.state import TERMINAL, ChildFailure, State, WaitReason
from anvilmq_broker.ipc.link import Backlog
from anvilmq_broker.store.batch import SqlBatch
from anvilmq_broker.store.handlers.running.suspects import RECHECK_MS
from tests.support import bundles
from tests.support.rules import rule
from tests.unit.engine.rig import Rig

QUEUES = ["a", "b"]
GROUPS = ["g", "h"]
UNFINISHED = JobFilter(states=sorted(set(State) - TERMINAL))
KEEP_LAST = Deduplication("d", Mode.KEEP_LAST_IF_ACTIVE)
POLICY = bundles.policy(lease_ms=3_600_000, max_stalled=100, max_attempts=100)


class World:
    """Changes a broker at random, and remembers the conditions that queries do not show."""

    def __init__(self, rig, seed):
        self.rig, self.rng = rig, random.Random(seed)
        self.workers, self.deliveries = {}, {}
        self.backlogged = set()
        self.maintenance = False

    def pick(self, *choices):
        return self.rng.choice(choices)

    def new_job(self, **fields):
        group_id = self.pick("", "", *GROUPS)
        lifo = not (group_id or fields) and self.pick(False, True)
        delay_ms = 0 if lifo else self.pick(0, 0, 0, 500)
        return bundles.new_job(
            self.pick(*QUEUES),
            group_id=group_id,
            lifo=lifo,
            delay_ms=delay_ms,
            policy=POLICY,
            **fields,
        )

    async def add(self):
        root, child = NewNode(self.new_job(), -1, "", ChildFailure.IGNORE), self.new_job()
        await self.rig.broker.submit(
            self.pick(
                AddJobs([self.new_job(), self.new_job()]),
                AddJobs([self.new_job(deduplication=KEEP_LAST)]),
                AddFlows([[root, NewNode(child, 0, "child", ChildFailure.BLOCK_PARENT)]]),
            )
        )

    async def work(self):
        active = [
            self.deliveries[job.number] for job in await self.jobs() if job.state == State.ACTIVE
        ]
        if active:
            one = self.pick(*active)
            await self.rig.broker.submit(
                self.pick(
                    Settle([bundles.complete(one)]),
                    Settle([bundles.fail(one, non_retryable=self.pick(True, False))]),
                    Settle([bundles.release(one, delay_ms=self.pick(0, 500))]),
                    *[Reap(stalled=list(map(bundles.lease, active)))] * 3,
                )
            )

    async def edit(self):
        if jobs := await self.jobs():
            job = bundles.ref(self.pick(*jobs))
            await self.rig.broker.submit(
                self.pick(
                    UpdateJob(job, delay_ms=500),
                    UpdateJob(job, lifo=True),
                    PromoteJob(job),
                    CancelJob(job),
                )
            )

    async def control(self):
        queue, group, rate = (
            self.pick(*QUEUES),
            self.pick(*GROUPS),
            self.pick(RateLimit(), RateLimit(1, 900)),
        )
        await self.rig.broker.submit(
            self.pick(
                bundles.configure(queue, max_active=self.pick(0, 0, 1), rate_limit=rate),
                bundles.configure(
                    queue, ordering_delay_ms=self.pick(0, 700), on_group_failure=self.pick(1, 2)
                ),
                UpdateQueue(queue, paused=self.pick(True, False, False)),
                groups.UpdateGroup(queue, group, self.pick(0, 2), rate),
                self.pick(groups.PauseGroup, groups.ResumeGroup, groups.ResumeGroup)(queue, group),
            )
        )

    async def connect(self):
        name = self.pick("w1", "w2")
        if name not in self.workers:
            self.workers[name] = (
                self.rig.worker(name, *self.rng.sample(QUEUES, self.pick(1, 2))).open().credit(8)
            )
            return
        worker, action = (
            self.workers[name],
            self.pick("credit", "credit", "credit", "backlog", "drain", "close"),
        )
        if action == "credit" and not worker.of(Drained):
            worker.credit(8)
        elif action == "backlog":
            self.backlogged ^= {name}
            self.rig.broker.attach(Backlog(worker.session, name in self.backlogged))
        elif action == "drain":
            worker.drain()
        else:
            self.workers.pop(name).close()
            self.backlogged.discard(name)

    async def disturb(self):
        if self.pick(True, False, False):
            self.rig.clock.set_wall(self.rig.clock.wall_ms() + self.pick(-1, 1) * 86_400_000)
        else:
            self.maintenance = not self.maintenance and self.pick(True, False)
            await self.rig.broker.query(SetMaintenance(self.maintenance, ""))

    async def step(self):
        await self.pick(
            self.add,
            self.work,
            self.work,
            self.edit,
            self.control,
            self.connect,
            self.connect,
            self.disturb,
        )()
        await self.rig.engine.advance(RECHECK_MS)
        self.deliveries |= {
            one.number: one for worker in self.workers.values() for one in worker.deliveries
        }

    async def jobs(self):
        return (await self.rig.broker.query(ListJobs(UNFINISHED, 1_000))).jobs

    async def is_true(self, job):
        wait, rig, now_ms = job.wait, self.rig, self.rig.clock.wall_ms()
        holder = wait.holder and await rig.job(wait.holder)
        (queue,) = (await rig.broker.query(GetQueue(job.queue))).queues
        group = (
            job.group_id
            and (await rig.broker.query(groups.GetGroup(job.queue, job.group_id))).group
        )
        workers = await rig.workers(queue=job.queue)
        available = [
            one
            for one in workers
            if not one.draining and one.identity.worker_id not in self.backlogged
        ]
        match wait.reason:
            case WaitReason.NEXT:
                return (
                    available
                    and not self.maintenance
                    and not any(worker.open_credit for worker in available)
                )
            case WaitReason.NO_WORKER:
                return not workers
            case WaitReason.WORKERS_UNAVAILABLE:
                return workers and not available
            case WaitReason.MAINTENANCE:
                return self.maintenance
            case WaitReason.SUSPECT:
                suspect = await rig.job(group.head) if wait.by_group else job
                names = [worker.identity.worker_id for worker in available]
                return (
                    min(suspect.stalled, holder.stalled) > 1
                    and holder.state == State.ACTIVE
                    and holder.worker_id in names
                )
            case WaitReason.DELAY:
                return job.state == State.DELAYED and wait.until_at_ms == job.due_at_ms > now_ms
            case WaitReason.CHILDREN:
                return job.state == State.WAITING_CHILDREN and holder.state != State.COMPLETED
            case WaitReason.DEDUPLICATION:
                return (
                    holder.deduplication_id == job.deduplication_id and holder.state not in TERMINAL
                )
            case WaitReason.QUEUE_PAUSED:
                return queue.controls.paused
            case WaitReason.CONCURRENCY:
                return 0 < queue.controls.settings.max_active <= queue.counts[State.ACTIVE]
            case WaitReason.RATE_LIMITED:
                limit = group.rate_limit if wait.by_group else queue.controls.settings.rate_limit
                return limit.max and now_ms < wait.until_at_ms
            case WaitReason.GROUP_BUSY:
                return group.active >= group.concurrency and holder.state == State.ACTIVE
            case WaitReason.GROUP_BACKOFF:
                return wait.holder == group.head and holder.wait.reason == WaitReason.DELAY
            case WaitReason.GROUP_PAUSED:
                return group.paused or holder.state == State.FAILED


@pytest.mark.thorough
@rule("1.1")
async def test_reason_is_true_in_random_states():
    seen = Counter()
    for seed in range(12):
        async with Rig() as rig:
            world = World(rig, seed)
            for step in range(90):
                await world.step()
                jobs = [job for job in await world.jobs() if job.state != State.ACTIVE]
                for listed in world.rng.sample(jobs, min(4, len(jobs))):
                    job = await rig.job(bundles.ref(listed))
                    assert await world.is_true(job), (seed, step, job.wait)
                    seen[job.wait.reason] += 1
    in_graphs = {WaitReason.STEPS, WaitReason.PARALLELISM, WaitReason.APPROVAL, WaitReason.SLOT}
    assert set(WaitReason) - set(seen) == {
        WaitReason.STORAGE,
        WaitReason.GROUP_UPDATING,
        WaitReason.SUSPENDED,
        WaitReason.RESTORE_HOLD,
        *in_graphs,
    }, seen


async def test_job_that_cannot_start_on_a_full_disk_says_so(monkeypatch):
    def commit(_batch):
        raise StorageFull("the disk is full")

    async with Rig() as rig:
        ref = await rig.add_one()
        monkeypatch.setattr(SqlBatch, "commit", commit)
        await rig.working()
        assert (await rig.job(ref)).wait.reason == WaitReason.STORAGE
