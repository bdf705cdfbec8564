"""After any workload on a small volume, deleting its jobs lets the broker accept adds again.

Idempotency keys and the records of ticks stop work from being repeated, so they outlive their jobs.
A workload that is mostly those is deleted with its queues and schedulers.
"""

import os
import random
from contextlib import suppress

import pytest
from msgspec.structs import replace

from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.messages.adding import AddJobs
from anvilmq_broker.domain.messages.admin import BulkAction, BulkBatch
from anvilmq_broker.domain.messages.jobs import JobFilter
from anvilmq_broker.domain.state import State
from anvilmq_broker.store.db import migrations
from anvilmq_broker.store.db.libsql import volume
from anvilmq_broker.store.store import SqlStore
from tests.simulation.space.workload import KINDS, Refused, Workload
from tests.support import bundles, databases
from tests.support.clock import FakeClock
from tests.support.rng import SeededRandom
from tests.support.rules import rule
from tests.support.store_driver import file_store
from tests.unit.engine.rig import Rig

pytestmark = [rule("1.12"), rule("8.4")]

MIB = 1 << 20
DAY = 86_400_000
SEEDS = range(int(os.environ.get("ANVILMQ_TEST_WORKLOADS", "2")))
ROOM_BYTES = 40 * MIB
"""The space above the level at which the broker refuses adds."""
MAX_CHANGED_BYTES = 16 * MIB
"""The pages that a transaction changes stay in memory until it commits."""
PERMANENT_TABLES = {"engine", "meta", "anvilmq_schema", "tick_histories"}


class SmallVolume(Rig):
    """An engine on a simulated volume, which records the largest transaction."""

    def __init__(self, directory):
        total = volume.floor_bytes(0) + ROOM_BYTES
        self.largest_commit = 0
        self.clock = FakeClock()  # The store reads the time before the engine's clock exists.

        def space(_):
            return total - sum(volume.sizes(directory).values()), total

        options = {"free_space": space, "monotonic": lambda: self.clock.monotonic_ms() / 1_000}
        super().__init__(file_store(directory, rng=SeededRandom(), durability="relaxed", **options))

    def measure_commits(self, monkeypatch):
        database = self.store.database
        commit = database.commit

        def commit_and_measure(**options):
            commit(**options)
            self.largest_commit = max(self.largest_commit, database.sizes().parts["wal"])
            database.execute("PRAGMA wal_checkpoint(TRUNCATE)")

        database.execute("PRAGMA wal_checkpoint(TRUNCATE)")
        monkeypatch.setattr(database, "commit", commit_and_measure)


async def run_workload(rig, seed, rounds):
    """Write mostly one kind of row, until the broker refuses or the rounds end."""
    rng = random.Random(seed)
    workload = Workload(rig, rng)
    main_kind = KINDS[seed % len(KINDS)]
    with suppress(Refused):
        for kind in rng.sample(KINDS, len(KINDS)):
            await workload.write(kind)
        workload.flow_width = 220
        for _ in range(rounds):
            await workload.write(main_kind if rng.random() < 0.9 else rng.choice(KINDS))
    return workload.used_queues, main_kind


async def run_to_the_end(rig, command):
    while True:
        result = await rig.send(command)
        if result.next is None:
            return
        command = replace(command, cursor=result.next)


async def delete_jobs(rig):
    await run_to_the_end(rig, BulkBatch(BulkAction.DELETE, JobFilter("", list(State)), force=True))


async def delete_queues(rig, queues):
    for queue in sorted(queues & rig.store.queue_controls().keys()):
        options = {"force": True, "remove_schedulers": True}
        await run_to_the_end(rig, BulkBatch(BulkAction.OBLITERATE, JobFilter(queue), **options))


@pytest.mark.parametrize("seed", SEEDS)
async def test_deleting_the_jobs_makes_room_for_new_ones(tmp_path, monkeypatch, seed):
    async with SmallVolume(tmp_path) as rig:
        queues, main_kind = await run_workload(rig, seed, rounds=40)
        rig.measure_commits(monkeypatch)
        await delete_jobs(rig)
        if main_kind in ("keys", "ticks"):
            await delete_queues(rig, queues)
        await rig.engine.advance(90_000)
        # The jobs fill half of the room, so a broker that has freed only a little refuses them.
        for _ in range(ROOM_BYTES // 2 // MIB):
            added = await rig.broker.submit(AddJobs([bundles.new_job("new", data=bytes(MIB))]))
            assert not isinstance(added, Rejection), added
            await rig.engine.advance(1_000)
        assert rig.largest_commit < MAX_CHANGED_BYTES
        assert rig.store.violations() == []


@pytest.mark.parametrize("seed", SEEDS)
async def test_deleting_the_queues_leaves_no_rows_after_a_day(seed):
    with databases.temporary(databases.PERSISTENT) as create_database:
        async with Rig(SqlStore(create_database(), rng=SeededRandom())) as rig:
            queues, _ = await run_workload(rig, seed, rounds=2)
            await delete_queues(rig, queues)
            await rig.engine.advance(DAY + 90_000)
            database = rig.store.database
            tables = set(migrations.table_names("postgres")) - PERMANENT_TABLES
            with_rows = [name for name in tables if database.execute(f"SELECT 1 FROM {name}")]
            assert with_rows == []
            assert rig.store.queue_controls() == {}
