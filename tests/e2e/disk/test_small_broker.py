"""No workload stops a broker that has 512 MiB of memory and a volume of 1 GiB.

The tests need root, and the image's libSQL library, which `make libsql` compiles.
"""

import asyncio
import json
import logging
import os
import random
from contextlib import ExitStack, asynccontextmanager
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from anvilmq import Anvil, errors
from tests.e2e.cli.commands import Commands
from tests.e2e.disk.confinement import MemoryLimit, volume
from tests.e2e.disk.large_jobs import QUEUES, LargeJobs
from tests.support import postgres
from tests.support.broker_process import BrokerProcess
from tests.support.waiting import until

pytestmark = [pytest.mark.thorough, pytest.mark.timeout(3_000)]

LIBRARY = Path(__file__).parents[3] / "build" / "libsqlite3.so.0"
SEED = int(os.environ.get("ANVILMQ_TEST_SEED", "1"))
PATIENCE_S = 600
UNFINISHED = ("waiting", "delayed", "active", "waiting_children")


class Site:
    """A confined broker, its application and its administrator."""

    def __init__(self, broker, limit, rng, *, has_volume):
        self.broker = broker
        self.limit = limit
        self.rng = rng
        self.has_volume = has_volume
        self.jobs = LargeJobs(broker.url, rng)
        self.commands = Commands(broker.url, broker.directory)
        self.peak_mib = 0

    async def cli(self, line):
        words = [*line.split(), "--timeout", "120s"]
        return await asyncio.to_thread(self.commands.run, *words, timeout_s=PATIENCE_S)

    async def succeed(self, line):
        result = await self.cli(line)
        assert result.code == 0, (line, result.err)
        return result

    async def watch_memory(self):
        while True:
            self.peak_mib = max(self.peak_mib, self.limit.anonymous_mib())
            assert self.limit.kills() == 0, "the kernel killed the broker for its memory"
            await asyncio.sleep(0.05)

    async def crash(self, until_time=None):
        """Kill the broker with SIGKILL, and start it again."""
        self.broker.kill_all()
        if until_time is not None:
            await asyncio.sleep((until_time - datetime.now(UTC)).total_seconds())
        await asyncio.to_thread(self.broker.start)

    async def crash_soon(self):
        await asyncio.sleep(self.rng.uniform(0.5, 4))
        await self.crash()

    async def count(self, queue, *states):
        """Count a queue's jobs in these states. Return None while the broker is unreachable."""
        try:
            info = await self.jobs.app.queue(queue).info()
        except errors.Unavailable, errors.DeadlineExceeded:
            return None
        return sum(info.counts.get(state, 0) for state in states)

    async def wait_for(self, queue):
        await until(lambda: self.count(queue, *UNFINISHED), 0, timeout=PATIENCE_S, interval=0.5)

    @asynccontextmanager
    async def working(self, *queues):
        async with self.jobs.app.worker(queues=list(queues), concurrency=32):
            yield

    async def clean(self, queue, state):
        await self.succeed(f"queue clean {queue} --state {state} --older-than 0s --yes")

    async def doctor(self):
        return (await self.cli("doctor")).out

    async def empty(self):
        """Delete every finished job with the CLI, and let a worker read the dead letters."""
        await self.clean("failing", "failed")
        await self.clean("expiring", "cancelled")
        async with self.working("dead"):
            await self.wait_for("dead")
        for queue in QUEUES:
            await self.clean(queue, "completed")
        storage = await self.succeed("admin storage -o json")
        assert int(storage.json.get("jobCount", 0)) == 0


async def expire_during_an_outage(site):
    expiry = datetime.now(UTC) + timedelta(seconds=45)
    await site.jobs.add("expiring", 400, expires_at=expiry)
    await site.crash(until_time=expiry)
    await site.crash_soon()
    await site.wait_for("expiring")


async def fail_a_backlog_that_fills_the_disk(site):
    assert await site.jobs.add("failing", 1_100) == site.has_volume
    async with site.working("failing"):
        await site.crash_soon()
        await site.wait_for("failing")
    if site.has_volume:
        assert "has yet to add the dead letters" in await site.doctor()
    await site.crash()


async def return_more_results_than_the_disk_holds(site):
    await site.jobs.add("results", 1_400, large=False)
    async with site.working("results"):
        await asyncio.gather(site.crash_soon(), site.cli("admin backup"))
        await site.wait_for("results")


async def keep_results_until_nothing_can_be_written(site):
    await site.jobs.add("kept", 1_400, large=False)
    async with site.working("kept"):
        if site.has_volume:
            await until(site.broker.tail, lambda log: "storage_full" in log, timeout=PATIENCE_S)
            await until_no_job_completes(site, "kept")
            assert "the disk is full" in await site.doctor()
            assert json.loads(site.broker.get("/statusz"))["diskFull"]
            await site.crash()
            await until_no_job_completes(site, "kept")
            await site.clean("kept", "completed")
        else:
            await site.crash_soon()
        await site.wait_for("kept")


async def until_no_job_completes(site, queue):
    counts = []

    async def recent_counts():
        counts.append(await site.count(queue, "completed"))
        return counts[-5:]

    await until(recent_counts, lambda last: last == [last[0] or 1] * 5, interval=1)


async def mix_loops_retries_and_backups(site):
    jobs = site.jobs
    jobs.is_repaired = False
    async with site.working("loops", "flaky", "failing", "results", "kept", "dead"):
        await asyncio.gather(
            jobs.add_loop(900),
            jobs.add("flaky", 150),
            jobs.add("failing", 80),
            jobs.add("expiring", 80, expires_after="2s"),
            jobs.add("results", 80),
            jobs.add("kept", 80),
            site.crash_soon(),
        )
        await site.wait_for("flaky")
        jobs.is_repaired = True
        await asyncio.gather(
            site.succeed("job retry --queue flaky --state failed --yes"),
            site.clean("kept", "completed"),
            site.succeed("admin backup") if site.has_volume else asyncio.sleep(0),
        )
        await site.crash_soon()
        for queue in QUEUES:
            await site.wait_for(queue)


ROUNDS = [
    expire_during_an_outage,
    fail_a_backlog_that_fills_the_disk,
    return_more_results_than_the_disk_holds,
    keep_results_until_nothing_can_be_written,
    mix_loops_retries_and_backups,
]


@pytest.fixture
def limit():
    with MemoryLimit(512) as limit:
        yield limit


@pytest.fixture
def broker(request, tmp_path, limit):
    with ExitStack() as stack:
        if request.param == "postgres":
            url = stack.enter_context(postgres.server().schema())
            settings = {"ANVILMQ_STORE": "postgres", "ANVILMQ_POSTGRES_URL": url}
        else:
            settings = {
                "ANVILMQ_DATA_DIR": str(stack.enter_context(volume(tmp_path / "data", 1_024))),
                "ANVILMQ_LIBSQL_LIBRARY": str(LIBRARY),
                "ANVILMQ_BACKUP_LOCATION": str(tmp_path / "backups"),
            }
        broker = BrokerProcess(tmp_path, settings=settings | {"ANVILMQ_LOCK_WAIT": "60s"})
        broker.command_prefix = limit.command_prefix
        yield stack.enter_context(broker)


@pytest.mark.parametrize("broker", ["libsql", "postgres"], indirect=True)
async def test_large_jobs_neither_exhaust_the_broker_nor_get_lost(broker, limit, caplog):
    caplog.set_level(logging.CRITICAL)
    rng = random.Random(SEED)
    site = Site(broker, limit, rng, has_volume=broker.settings["ANVILMQ_STORE"] == "libsql")
    async with site.jobs.app, asyncio.TaskGroup() as tasks:
        watching = tasks.create_task(site.watch_memory())
        await site.jobs.configure()
        for run_round in rng.sample(ROUNDS, len(ROUNDS)):
            await run_round(site)
            await site.empty()
            print(f"{run_round.__name__}: at most {site.peak_mib} MiB so far")
            assert site.jobs.faults() == []
        watching.cancel()


def engine_peak_mib(broker):
    [pid] = (pid for pid, role in broker.children().items() if role == "engine")
    lines = Path(f"/proc/{pid}/status").read_text().splitlines()
    [peak_kib] = (line.split()[1] for line in lines if line.startswith("VmHWM"))
    return int(peak_kib) >> 10


def test_start_with_five_million_expiring_jobs_needs_little_more_memory(tmp_path, limit):
    broker = BrokerProcess(tmp_path, settings={"ANVILMQ_LIBSQL_LIBRARY": str(LIBRARY)})
    broker.command_prefix = limit.command_prefix
    with broker, Anvil(broker.url) as app:
        empty_mib = engine_peak_mib(broker)
        specs = [app.ref("push", "notify").spec(1, expires_after="24h")] * 50_000
        for _ in range(100):
            app.add_bulk_sync(specs, timeout="600s").raise_for_errors()
    with broker, Anvil(broker.url) as app:
        assert app.queue("push").info_sync().counts["waiting"] == 5_000_000
        print(f"empty: {empty_mib} MiB, with the jobs: {engine_peak_mib(broker)} MiB")
        assert engine_peak_mib(broker) - empty_mib <= 32
    assert limit.kills() == 0
