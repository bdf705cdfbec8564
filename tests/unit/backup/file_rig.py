"""A backup manager on real files."""

import asyncio

from anvilmq_broker.backup import manager
from anvilmq_broker.backup.manager import BackupManager, Policy
from anvilmq_broker.domain.messages import storage
from anvilmq_broker.domain.messages.jobs import DeleteJob
from anvilmq_broker.engine.inproc import InprocEngine
from tests.support import bundles, databases
from tests.support.rng import SeededRandom
from tests.support.store_driver import file_store
from tests.unit.engine.rig import Rig

HOUR_MS = 3_600_000


class FileRig(Rig):
    def __init__(self, directory, *, later_ms=0, **policy):
        databases.skip_migrations(directory)
        super().__init__(file_store(directory, rng=SeededRandom()))
        self.clock.advance(later_ms)
        self.manager = BackupManager(
            self.store.database,
            Policy(**policy),
            self.clock,
            lambda: bool(self.store.cache.restore_held_at_ms),
        )
        self.engine = InprocEngine(self.store, self.clock, held=True, file_tasks=self.manager)

    async def __aexit__(self, *error):
        self.manager.close()
        await super().__aexit__(*error)

    async def info(self):
        return await self.broker.query(storage.GetStorageInfo())

    async def begin(self, query):
        call = asyncio.ensure_future(self.broker.query(query))
        await self.engine.settle()
        return call

    async def finish_task(self):
        assert (await self.info()).operation
        await asyncio.to_thread(self.manager._task._child.wait)
        await self.engine.advance(manager.POLL_MS)
        return await self.info()

    async def inspect(self, query):
        """List or verify backups, and return the response."""
        call = await self.begin(query)
        await asyncio.to_thread(self.manager._inspections._task._child.wait)
        await self.engine.advance(manager.POLL_MS)
        return await call

    async def finish_listing(self):
        """Wait for the listing with which a broker looks for its backups."""
        await self.info()
        await asyncio.to_thread(self.manager._inspections._task._child.wait)
        await self.engine.advance(manager.POLL_MS)
        return await self.info()

    async def run_scheduled_backup(self):
        self.clock.advance((await self.info()).next_backup_at_ms - self.clock.wall_ms())
        return await self.finish_task()

    async def waste_space(self):
        for job in await self.add(*[bundles.new_job("large", data=bytes(1 << 20))] * 3):
            await self.broker.submit(DeleteJob(job))
