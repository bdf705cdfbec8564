"""Runs groups, flows and a schedule through every replica, and checks the combined history.

Each client stays with one replica, so a deposed leader still has clients that it could mislead.
"""

import asyncio
import dataclasses
import itertools
import random
import time
from contextlib import AsyncExitStack, asynccontextmanager, suppress

from anvilmq import Job, errors
from anvilmq_proto.v1 import job_service_pb2 as job_pb
from anvilmq_proto.v1 import queue_service_pb2 as queue_pb
from anvilmq_proto.v1 import scheduler_service_pb2 as scheduler_pb
from anvilmq_proto.v1 import types_pb2
from tests.e2e.processes.flow_load import TREES, FlowLoad
from tests.e2e.processes.load import SLOTS, Load, admin
from tests.support.group_history import GroupHistory, Lease, Limits
from tests.support.history import Add, AddOutcome
from tests.support.waiting import until

QUEUE = "load"
TICK = "tick"
TICK_MS = 200
_PAUSE_S = 0.5
_GROUP_BATCH = 3


class Client(Load):
    """A producer and a worker. The producer pauses between adds unless `busy` is set, which keeps
    long runs cheap.
    """

    def __init__(self, replica, history, busy):
        super().__init__(replica.url, QUEUE)
        self.history = history
        self.added = 0
        self.ticks = set()
        self._name = replica.name
        self._busy = busy
        self._flows = FlowLoad(self, random.Random(replica.name))

        @self.app.job(queue=QUEUE, name="ordered")
        async def ordered(job: Job, args: str) -> None:
            started_s = time.monotonic()
            with self.running(job, args):
                await asyncio.sleep(0.01)
            history.leases.append(
                Lease(job.group_id, int(args.split()[1]), started_s, started_s, time.monotonic())
            )

        @self.app.job(queue=QUEUE, name=TICK)
        async def tick(job: Job, args: str) -> None:
            self.ticks.add((job.tick_at, job.id))
            with self.running(job, job.id):
                pass

        self._ordered = ordered

    async def produce_group(self):
        while not self.stopping:
            payload = f"{self._name} {self.added}"
            with suppress(errors.Unavailable):
                handle = await self._ordered.add(
                    payload, group_id=self._name, idempotency_key=payload
                )
                self.history.adds.append(Add(payload, AddOutcome.ACKNOWLEDGED, handle.id))
                self.added += 1
            if self.added % _GROUP_BATCH == 0:
                await self._pause()

    async def produce_flows(self, expected_errors=()):
        for number, tree in enumerate(itertools.cycle(TREES)):
            if self.stopping:
                return
            with suppress(*expected_errors):
                await self._flows.add(tree, f"{self._name}-flow-{number}")
            await self._pause()

    async def _pause(self):
        with suppress(TimeoutError):
            await asyncio.wait_for(self._busy.wait(), _PAUSE_S)


class Workload:
    def __init__(self, replicas):
        self.history = GroupHistory(limits={replica.name: Limits() for replica in replicas})
        self._busy = asyncio.Event()
        self._rng = random.Random(0)
        self.clients = {replica: Client(replica, self.history, self._busy) for replica in replicas}

    async def burst(self):
        """Produce at full speed for a moment, so that a fault that follows interrupts work in
        progress.
        """
        self._busy.set()
        await asyncio.sleep(self._rng.uniform(0.05, 0.25))
        self._busy.clear()

    async def progress(self, replicas):
        """Wait until each of the replicas has acknowledged an add that started after this call."""
        before = {self.clients[replica]: self.clients[replica].added for replica in replicas}
        await until(
            lambda: all(client.added > added + 1 for client, added in before.items()),
            in_thread=True,
        )


@asynccontextmanager
async def checked_workload(replicas):
    """Run the workload during the block. Then wait for its jobs to finish, and assert that every
    guarantee held.
    """
    workload = Workload(replicas)
    clients, history = list(workload.clients.values()), workload.history
    async with AsyncExitStack() as stack:
        await configure(replicas[0].url)
        for client in clients:
            await stack.enter_async_context(client.app)
            await stack.enter_async_context(
                client.app.worker(queues=[QUEUE, client.timed_queue], concurrency=SLOTS)
            )
        async with asyncio.TaskGroup() as producers:
            for client in clients:
                producers.create_task(client.produce_group())
                producers.create_task(client.produce_flows())
            await workload.progress(replicas)
            yield workload
            await workload.progress(replicas)
            for client in clients:
                client.stop_producing()
        api = await stack.enter_async_context(admin(replicas[0].url))
        suspend = scheduler_pb.SetSchedulerSuspendedRequest(name=TICK, suspended=True)
        scheduler = (await api.set_scheduler_suspended(suspend)).scheduler
        await clients[0].drained(within_s=120)
        runs = [job async for job in scheduled_runs(api)]
    # All scheduled jobs have the same payload, so the history identifies them by ID.
    history.adds += [Add(job.job_id, AddOutcome.ACKNOWLEDGED, job.job_id) for job in runs]
    history.finals = [
        dataclasses.replace(final, payload=final.job_id) if final.payload == TICK else final
        for final in history.finals
    ]
    ticks = sorted(job.tick_at_ms for job in runs)
    stalls = sum(final.stalled_count for final in history.finals)
    print(
        f"{len(history.finals)} jobs, {len(history.leases)} in groups, {len(ticks)} ticks, {stalls} expired leases"
    )
    assert history.violations() == []
    assert ticks == list(range(ticks[0], scheduler.last_tick_at_ms + TICK_MS, TICK_MS))
    assert len(ticks) == scheduler.run_count


async def configure(url):
    spec = scheduler_pb.SchedulerSpec(
        schedule=scheduler_pb.Schedule(every_ms=TICK_MS),
        job=types_pb2.JobSpec(queue=QUEUE, name=TICK, data=f'"{TICK}"'.encode()),
        catch_up=scheduler_pb.CATCH_UP_POLICY_ALL,
        max_catch_up_runs=1_000,
    )
    async with admin(url) as api:
        await api.update_queue(
            queue_pb.UpdateQueueRequest(queue=QUEUE, config=queue_pb.QueueConfig(max_completed=0))
        )
        await api.upsert_scheduler(
            scheduler_pb.UpsertSchedulerRequest(scheduler={"name": TICK, "spec": spec})
        )


async def scheduled_runs(api):
    request = job_pb.ListJobsRequest(filter=job_pb.JobFilter(scheduler=TICK), page_size=1_000)
    while True:
        page = await api.list_jobs(request)
        for job in page.jobs:
            yield job
        if not page.next_page_token:
            return
        request.page_token = page.next_page_token
