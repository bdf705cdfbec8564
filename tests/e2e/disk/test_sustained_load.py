"""With the default retention, a broker on a volume of 1 GiB accepts every job and every backup.

The test needs root. ANVILMQ_TEST_LOAD_SECONDS sets its duration.
"""

import asyncio
import os
import time

import pytest

from anvilmq import Anvil
from tests.e2e.cli.commands import Commands
from tests.e2e.disk.confinement import volume
from tests.support.broker_process import BrokerProcess

SECONDS = int(os.environ.get("ANVILMQ_TEST_LOAD_SECONDS", "1800"))
BACKUPS = 6
BATCH = 1_000
PAYLOAD_BYTES = 4_000

pytestmark = [pytest.mark.thorough, pytest.mark.timeout(SECONDS + 900)]


class Load:
    """Adds batches of jobs as fast as a worker completes them."""

    def __init__(self, broker):
        self.broker = broker
        self.app = Anvil(broker.url)
        self.jobs = 0

        @self.app.job(queue="load")
        async def work(payload: str) -> None:
            pass

        self.work = work

    async def run_batch(self):
        payload = os.urandom(PAYLOAD_BYTES // 2).hex()
        added = await self.app.add_bulk(self.work.spec(payload) for _ in range(BATCH))
        await list(added)[-1].result(timeout="5m")
        self.jobs += BATCH

    async def run_until(self, is_done):
        while not is_done():
            await self.run_batch()

    def pruned_early(self):
        lines = self.broker.get("/metrics").splitlines()
        name = "anvilmq_jobs_pruned_early_total "
        return sum(float(line.removeprefix(name)) for line in lines if line.startswith(name))


async def test_sustained_load_never_refuses_an_add_or_fails_a_backup(tmp_path):
    with volume(tmp_path / "volume", 1024) as mount:
        # Backups on the same volume need the most room.
        settings = {
            "ANVILMQ_DATA_DIR": str(mount / "data"),
            "ANVILMQ_BACKUP_LOCATION": str(mount / "backups"),
        }
        with BrokerProcess(tmp_path, settings=settings) as broker:
            load = Load(broker)
            commands = Commands(broker.url, tmp_path)
            async with load.app, load.app.worker(concurrency=200):
                # The first backup is taken when the history is at its largest.
                await load.run_until(load.pruned_early)
                began = time.monotonic()
                for number in range(1, BACKUPS + 1):
                    backup = asyncio.create_task(
                        asyncio.to_thread(commands.run, "admin", "backup", "--timeout", "5m")
                    )
                    await load.run_until(backup.done)
                    assert backup.result().code == 0, backup.result().err
                    # The broker removes only scheduled backups, so keep the last two here.
                    for old in sorted((mount / "backups").glob("*.db"))[:-2]:
                        old.unlink()
                    ends = began + SECONDS * number / BACKUPS
                    await load.run_until(lambda ends=ends: time.monotonic() >= ends)
            print(f"{load.jobs} jobs, of which {load.pruned_early():.0f} were pruned early")
