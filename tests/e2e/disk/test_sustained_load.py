"""A broker on a volume of 1 GiB accepts every job and every backup under sustained load.

The tests need root. ANVILMQ_TEST_LOAD_SECONDS sets the duration of the first, and the others take a
tenth of it. ANVILMQ_TEST_LOAD_RATE limits the jobs per second.
"""

import asyncio
import os
import time
from contextlib import asynccontextmanager

import pytest

from anvilmq import Anvil
from tests.e2e.cli.commands import TIMEOUT_S, Commands
from tests.e2e.disk.confinement import volume
from tests.support.broker_process import BrokerProcess

SECONDS = int(os.environ.get("ANVILMQ_TEST_LOAD_SECONDS", "1800"))
MAX_RATE = float(os.environ.get("ANVILMQ_TEST_LOAD_RATE", "inf"))
BACKUPS = 6
BACKUP_TIMEOUT_S = 300
BATCH = 500
PAYLOAD_BYTES = 8_000

pytestmark = [pytest.mark.thorough, pytest.mark.timeout(SECONDS + 900)]


class Load:
    """Adds a batch of jobs whenever a worker has completed the previous one."""

    def __init__(self, broker, backups):
        self.broker = broker
        self.backups = backups
        self.commands = Commands(broker.url, broker.directory)
        self.app = Anvil(broker.url)
        self.jobs = 0

        @self.app.job(queue="load")
        async def work(payload: str) -> None:
            pass

        self.work = work

    async def run_batch(self):
        earliest_end = time.monotonic() + BATCH / MAX_RATE
        payload = os.urandom(PAYLOAD_BYTES // 2).hex()
        added = await self.app.add_bulk(self.work.spec(payload) for _ in range(BATCH))
        await list(added)[-1].result(timeout="5m")
        self.jobs += BATCH
        await asyncio.sleep(earliest_end - time.monotonic())

    async def run_until(self, is_done):
        while not is_done():
            await self.run_batch()

    def back_up(self):
        arguments = ("admin", "backup", "--timeout", f"{BACKUP_TIMEOUT_S}s")
        return self.commands.run(*arguments, timeout_s=BACKUP_TIMEOUT_S + TIMEOUT_S)

    async def run_with_backups(self, seconds):
        began = time.monotonic()
        for number in range(1, BACKUPS + 1):
            backup = asyncio.create_task(asyncio.to_thread(self.back_up))
            await self.run_until(backup.done)
            assert backup.result().code == 0, backup.result().err
            # The broker removes only scheduled backups, so keep the last two here.
            for old in sorted(self.backups.glob("*.db"))[:-2]:
                old.unlink()
            ends = began + seconds * number / BACKUPS
            await self.run_until(lambda ends=ends: time.monotonic() >= ends)
        print(f"{self.jobs} jobs, of which {self.pruned_early():.0f} were pruned early")

    def pruned_early(self):
        lines = self.broker.get("/metrics").splitlines()
        name = "anvilmq_jobs_pruned_early_total "
        return sum(float(line.removeprefix(name)) for line in lines if line.startswith(name))


@pytest.fixture
def mount(tmp_path):
    with volume(tmp_path / "volume", 1024) as directory:
        yield directory


@asynccontextmanager
async def start_load(mount, backups):
    settings = {
        "ANVILMQ_DATA_DIR": str(mount / "data"),
        "ANVILMQ_BACKUP_LOCATION": str(backups),
        "ANVILMQ_BACKUP_SCHEDULE": "0 0 1 1 *",
        "ANVILMQ_BACKUP_KEEP": "2",
    }
    with BrokerProcess(mount.parent, settings=settings) as broker:
        load = Load(broker, backups)
        async with load.app, load.app.worker(concurrency=200):
            yield load


async def test_default_retention_never_refuses_an_add_or_fails_a_backup(mount, tmp_path):
    async with start_load(mount, tmp_path / "backups") as load:
        # The backups start when the history is at its largest.
        await load.run_until(load.pruned_early)
        await load.run_with_backups(SECONDS)


async def test_scheduled_backups_can_stay_on_the_same_volume(mount):
    async with start_load(mount, mount / "backups") as load:
        await load.run_until(load.pruned_early)
        await load.run_with_backups(SECONDS / 10)


async def test_other_files_can_fill_half_of_the_volume(mount, tmp_path):
    with (mount / "other").open("wb") as other:
        os.posix_fallocate(other.fileno(), 0, 512 << 20)
    async with start_load(mount, tmp_path / "backups") as load:
        await load.run_until(load.pruned_early)
        await load.run_with_backups(SECONDS / 10)


async def test_seven_days_of_retention_do_not_fill_the_volume(mount, tmp_path):
    async with start_load(mount, tmp_path / "backups") as load:
        configured = load.commands.run("queue", "set", "load", "--retain-completed", "7d")
        assert configured.code == 0, configured.err
        await load.run_until(lambda: load.jobs * PAYLOAD_BYTES > 1 << 30)
        await load.run_with_backups(SECONDS / 10)
        assert load.pruned_early() == 0
