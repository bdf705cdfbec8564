"""Killing the engine under load never breaks group order, exclusion, pauses or limits.

The clients use the engine's socket, as a gateway does. Set ANVILMQ_TEST_KILLS to change the number
of kills.
"""

import asyncio
import itertools
import os
import random
import sys
import tempfile
from collections import Counter
from pathlib import Path
from time import monotonic

import pytest

from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.messages.adding import AddJobs
from anvilmq_broker.domain.messages.attempts import Claim, Settle
from anvilmq_broker.domain.messages.groups import PauseGroup, ResumeGroup, UpdateGroup
from anvilmq_broker.domain.messages.jobs import JobFilter, ListJobs
from anvilmq_broker.domain.messages.maintenance import Reap
from anvilmq_broker.domain.messages.queues import UpdateQueue
from anvilmq_broker.domain.queues.rate_limit import RateLimit
from anvilmq_broker.ipc.client import SocketBroker
from anvilmq_broker.ipc.link import EngineLost
from tests.support import bundles, thorough
from tests.support.bundles import QUEUE
from tests.support.group_history import WHOLE_QUEUE, GroupHistory, Lease, Limits, Pause
from tests.support.history import Add, AddOutcome, Final, Start
from tests.support.rules import rule
from tests.unit.conformance.grouping import HALT, update_queue

KILLS = thorough.size("ANVILMQ_TEST_KILLS", 10)
GROUPS = {
    "serial": Limits(),
    "paused": Limits(),
    "halted": Limits(),
    "parallel": Limits(3),
    "limited": Limits(2, starts=3, window_s=0.6),
}
QUEUE_LIMITS = Limits(6, starts=20, window_s=0.1)
POLICY = bundles.policy(lease_ms=3_600_000, max_attempts=100, max_stalled=100)


class EngineClient:
    """Repeats each command until an engine responds."""

    def __init__(self, process, socket_path):
        self._process, self._socket_path = process, socket_path
        self._connected = asyncio.Event()
        self.interrupted_calls = 0

    async def connect(self):
        assert await self._process.stdout.readline() == b"ready\n"
        self.connection = await SocketBroker.connect(self._socket_path)
        self._connected.set()

    async def kill(self):
        self._process.stdin.write(b"kill\n")
        await self.connection.lost
        await self.connect()

    async def submit(self, command):
        while True:
            if self.connection.lost.done():
                self._connected.clear()
                await self._connected.wait()
            try:
                outcome = await self.connection.submit(command)
            except EngineLost:
                self.interrupted_calls += 1
            else:
                assert not isinstance(outcome, Rejection), outcome
                return outcome


class GroupLoad:
    """Producers, workers and administrators that record what they observe."""

    def __init__(self, engine):
        self.history = GroupHistory(limits=GROUPS | {WHOLE_QUEUE: QUEUE_LIMITS})
        self.stopping = False
        self._submit = engine.submit
        self._rng = random.Random(0)
        self._unfinished = Counter()

    async def produce(self, group):
        positions = itertools.count()
        while not self.stopping:
            if self._unfinished[group] >= 8:
                await asyncio.sleep(0.01)
                continue
            self._unfinished[group] += 4
            batch = list(itertools.islice(positions, 4))
            delays = self._rng.choices([0, 50], [9, 1], k=4)
            jobs = [
                bundles.new_job(
                    name=f"{group} {position}", group_id=group, policy=POLICY, delay_ms=delay_ms
                )
                for position, delay_ms in zip(batch, delays, strict=True)
            ]
            added = await self._submit(AddJobs(jobs, producer_id=group, seq=batch[-1]))
            for number, job in enumerate(jobs, added.first_number):
                ends = "failed" if fails_permanently(job.name) else "completed"
                self.history.adds.append(
                    Add(job.name, AddOutcome.ACKNOWLEDGED, str(number), ends=ends)
                )

    async def work(self, worker_id):
        claim_ids = map(str, itertools.count())
        while not self.stopping or self._unfinished.total():
            requested_s = monotonic()
            claim = Claim(
                bundles.identity(worker_id), [QUEUE], 4, wait_ms=20, claim_id=next(claim_ids)
            )
            claimed = await self._submit(claim)
            await asyncio.gather(*(self._run(job, requested_s) for job in claimed.deliveries))

    async def toggle(self, group, pause, resume, max_commits):
        while not self.stopping:
            await self._submit(pause)
            await self._resume_later(group, resume)
            await self._wait_for_commits(self._rng.randrange(max_commits))

    async def _wait_for_commits(self, count):
        """Wait in step with the engine, so that it has the same chances to start a job on a slow
        machine.
        """
        for _ in range(count):
            await self._submit(Reap())

    async def _resume_later(self, group, resume):
        from_s = monotonic()
        await self._wait_for_commits(6 if group == WHOLE_QUEUE else 20)
        self.history.pauses.append(Pause(group, from_s, monotonic()))
        await self._submit(resume)

    async def _run(self, job, requested_s):
        received_s, halts, final = (
            monotonic(),
            fails_permanently(job.name),
            self._rng.random() < 0.75,
        )
        self.history.starts.append(
            Start(job.name, str(job.number), job.starts, job.attempt, received_s)
        )
        await self._wait_for_commits(self._rng.choice([0, 0, 1, 5]))
        position = int(job.name.split()[1])
        self.history.leases.append(
            Lease(job.group_id, position, requested_s, received_s, monotonic(), final)
        )
        if not final:
            await self._put_back(job)
            return
        settlement = bundles.fail(job, non_retryable=True) if halts else bundles.complete(job)
        assert not (await self._submit(Settle([settlement]))).rejected
        if halts:
            await self._resume_later(job.group_id, ResumeGroup(QUEUE, job.group_id))
        self._unfinished[job.group_id] -= 1

    async def _put_back(self, job):
        settlement = self._rng.choice(
            [bundles.fail(job, retry_after_ms=10), bundles.release(job, delay_ms=10), None]
        )
        if settlement is not None:
            await self._submit(Settle([settlement]))
        else:
            await self._submit(Reap(stalled=[bundles.lease(job)]))
            assert (await self._submit(Settle([bundles.complete(job)]))).rejected


def fails_permanently(name):
    return name.startswith("halted") and name.endswith("3")


def rate_limit(limits):
    return RateLimit(limits.starts, round(limits.window_s * 1_000))


@pytest.fixture
async def engine(pytestconfig):
    # pytest's temporary paths can be too long for a Unix socket.
    with tempfile.TemporaryDirectory(prefix="anvilmq-") as directory:
        command = (sys.executable, "-m", "tests.e2e.processes.forking_engine", directory)
        pipe, env = asyncio.subprocess.PIPE, os.environ | {"PYTHONPATH": str(pytestconfig.rootpath)}
        process = await asyncio.create_subprocess_exec(*command, stdin=pipe, stdout=pipe, env=env)
        try:
            client = EngineClient(process, Path(directory) / "engine")
            await client.connect()
            yield client
            await client.connection.close()
        finally:
            process.stdin.close()
            await process.communicate()


async def final_states(engine):
    after = 0
    while after is not None:
        page = await engine.connection.query(ListJobs(JobFilter(), 500, after, oldest_first=True))
        for job in page.jobs:
            yield Final(
                job.name, str(job.number), job.state.name.lower(), job.attempt, POLICY.max_attempts
            )
        after = page.next


@rule("3.5")
@rule("3.6")
@pytest.mark.timeout(120 + 3 * KILLS)
async def test_kills_preserve_group_order_exclusion_pauses_and_limits(engine):
    limits = {"max_active": QUEUE_LIMITS.concurrency, "rate_limit": rate_limit(QUEUE_LIMITS)}
    await engine.submit(update_queue(on_group_failure=HALT, max_completed=10**9, **limits))
    for group, own in GROUPS.items():
        await engine.submit(UpdateGroup(QUEUE, group, own.concurrency, rate_limit(own)))
    load, rng = GroupLoad(engine), random.Random(0)
    history = load.history
    async with asyncio.TaskGroup() as tasks:
        for client in (
            *map(load.produce, GROUPS),
            *map(load.work, "abcdefg"),
            load.toggle("paused", PauseGroup(QUEUE, "paused"), ResumeGroup(QUEUE, "paused"), 30),
            load.toggle(
                WHOLE_QUEUE, *(UpdateQueue(QUEUE, paused=paused) for paused in (True, False)), 80
            ),
        ):
            tasks.create_task(client)
        for kill in range(1, KILLS + 1):
            await asyncio.sleep(rng.uniform(0, 0.1))
            while len(history.leases) < 15 * kill:
                assert not engine.connection.lost.done(), "the engine exited by itself"
                await asyncio.sleep(rng.uniform(0, 0.05))
            await engine.kill()
        load.stopping = True
    history.finals = [final async for final in final_states(engine)]
    print(f"{KILLS} kills interrupted {engine.interrupted_calls} calls")
    print(
        f"{len(history.adds)} jobs, {len(history.leases)} attempts, {len(history.pauses)} pauses and halts"
    )
    assert history.violations() == []
    assert engine.interrupted_calls
    assert {pause.group for pause in history.pauses} == {"paused", "halted", WHOLE_QUEUE}
