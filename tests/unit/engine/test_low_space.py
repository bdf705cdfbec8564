"""What gives way, and what keeps working, when the volume fills up."""

import asyncio

import pytest
from structlog.testing import capture_logs

from anvilmq_broker.domain.errors import Rejection, StorageFull
from anvilmq_broker.domain.messages.adding import AddJobs, PolicyPatch
from anvilmq_broker.domain.messages.admin import BulkAction, BulkBatch
from anvilmq_broker.domain.messages.attempts import Claim, Settle
from anvilmq_broker.domain.messages.flows import AddFlows
from anvilmq_broker.domain.messages.jobs import GetJob, JobFilter
from anvilmq_broker.domain.messages.storage import GetStorageInfo
from anvilmq_broker.domain.state import State
from anvilmq_broker.store.db.libsql import maintenance, volume
from tests.support import bundles
from tests.support.rng import SeededRandom
from tests.support.rules import rule
from tests.support.store_driver import file_store, refs
from tests.support.trees import flat, node
from tests.unit.engine.rig import Rig

MIB = 1 << 20
PAYLOAD = bytes(MIB)


class SmallVolume(Rig):
    """An engine whose volume has 64 MiB more than the minimum free space."""

    def __init__(self, directory):
        def space(_):
            total = volume.floor_bytes(0) + 64 * MIB
            return total - sum(volume.sizes(directory).values()) - self.other_files, total

        self.space = space
        self.other_files = self.seconds = 0
        options = {"durability": "relaxed", "free_space": space, "monotonic": lambda: self.seconds}
        super().__init__(file_store(directory, rng=SeededRandom(), **options))

    async def finish(self, queue, outcome=bundles.complete):
        (delivery,) = (await self.send(Claim(bundles.identity(), [queue], 1))).deliveries
        await self.settle(outcome(delivery))
        self.clock.advance(1)
        return bundles.ref(delivery)

    async def run(self, queue=bundles.QUEUE, outcome=bundles.complete, **fields):
        """Add and finish a large job. Return its reference, or the rejection."""
        added = await self.broker.submit(AddJobs([bundles.new_job(queue, data=PAYLOAD, **fields)]))
        if isinstance(added, Rejection):
            return added
        await self.finish(queue, outcome)
        return refs(added, 1)[0]

    async def exists(self, job):
        return not isinstance(await self.broker.query(GetJob(job, full=False)), Rejection)


@rule("1.12")
async def test_oldest_default_history_is_deleted_instead_of_rejecting_adds(tmp_path):
    async with SmallVolume(tmp_path) as rig:
        await rig.send(bundles.configure("by-count", max_completed=50_000))
        await rig.send(
            bundles.configure("by-age", defaults=PolicyPatch(retain_completed_ms=86_400_000))
        )
        await rig.send(
            AddFlows([flat(node("parent", node("child", queue="children"), queue="parents"))])
        )
        protected = [
            await rig.finish("children"),
            await rig.run("by-count"),
            await rig.run("by-age"),
            await rig.run(policy=bundles.policy(retain_completed_ms=86_400_000)),
            await rig.run(outcome=lambda delivery: bundles.fail(delivery, non_retryable=True)),
        ]
        with capture_logs() as logs:
            jobs = [await rig.run(f"queue-{n % 3}") for n in range(100)]
        assert not [job for job in jobs if isinstance(job, Rejection)]
        kept = [await rig.exists(job) for job in jobs]
        assert kept == sorted(kept)
        assert 15 < sum(kept) < 64
        assert all([await rig.exists(job) for job in protected])
        assert rig.metric("anvilmq_jobs_pruned_early_total") == kept.count(False)
        assert [entry["event"] for entry in logs] == ["history_pruned_early"]
        assert rig.store.violations() == []


@pytest.mark.parametrize(("other_mib", "helps"), [(48, True), (100, False)])
async def test_history_is_deleted_for_other_files_only_if_that_can_help(tmp_path, other_mib, helps):
    async with SmallVolume(tmp_path) as rig:
        first, *_ = [await rig.run() for _ in range(20)]
        rig.other_files = other_mib * MIB
        rig.seconds += 1
        assert isinstance(await rig.run(), Rejection) != helps
        assert await rig.exists(first) != helps


async def test_adds_are_rejected_when_only_chosen_retention_remains(tmp_path):
    async with SmallVolume(tmp_path) as rig:
        jobs = [await rig.run(policy=bundles.policy(retain_completed_ms=60_000)) for _ in range(85)]
        assert jobs[-1].reason == "STORAGE_FULL"
        assert "delete jobs" in jobs[-1].message
        assert await rig.exists(jobs[0])


async def test_large_results_are_checkpointed_like_large_payloads(tmp_path):
    async with SmallVolume(tmp_path) as rig:
        await rig.add(*[bundles.new_job()] * 24)
        for _ in range(24):
            await rig.finish(bundles.QUEUE, lambda job: bundles.complete(job, result=PAYLOAD))
        assert volume.sizes(tmp_path)["wal"] < 2 * maintenance.PASSIVE_AT


@rule("1.16")
async def test_dead_letters_wait_while_adds_are_rejected(tmp_path):
    async with SmallVolume(tmp_path) as rig:
        await rig.send(bundles.configure(bundles.QUEUE, dead_letter_queue="dead"))
        await rig.add_one()
        rig.other_files = 70 * MIB
        rig.seconds += 1
        await rig.finish(bundles.QUEUE, lambda job: bundles.fail(job, non_retryable=True))
        await rig.engine.advance(5_000)
        info = await rig.broker.query(GetStorageInfo())
        assert (info.disk_full, info.waiting_dead_letters) == (True, 1)
        rig.other_files = 0
        rig.seconds += 1
        await rig.engine.advance(1_000)
        info = await rig.broker.query(GetStorageInfo())
        assert (info.disk_full, info.waiting_dead_letters) == (False, 0)
        assert rig.store.counts()["dead", State.WAITING] == 1


@rule("8.4")
async def test_results_that_do_not_fit_leave_room_for_reads_and_for_a_deletion(tmp_path):
    async with SmallVolume(tmp_path) as rig:
        await rig.add(*[bundles.new_job("old", data=PAYLOAD)] * 16)
        await rig.add(*[bundles.new_job()] * 12)
        jobs = (await rig.send(Claim(bundles.identity(), [bundles.QUEUE], 12))).deliveries
        _, total = rig.space(tmp_path)
        used = volume.sizes(tmp_path)["db"]
        rig.other_files = total - used - maintenance.DELETION_RESERVE_BYTES
        rig.seconds += 1
        settling = [rig.broker.ask(Settle([bundles.complete(job, result=PAYLOAD)])) for job in jobs]
        await rig.engine.advance(3_000)
        assert not any(future.done() for future in settling)
        assert (await rig.broker.query(GetStorageInfo())).disk_full

        draining = rig.broker.ask(BulkBatch(BulkAction.DRAIN, JobFilter("old")))
        await rig.engine.advance(3_000)
        assert draining.result().changed == 16
        assert [one.rejected for one in await asyncio.gather(*settling)] == [[]] * 12
        assert rig.store.counts() == {(bundles.QUEUE, State.COMPLETED): 12}


@rule("8.4")
async def test_deletion_works_during_a_backup_unless_its_checkpoint_would_not_fit(tmp_path):
    async with SmallVolume(tmp_path) as rig:
        await rig.add(*[bundles.new_job("old", data=PAYLOAD)] * 16)
        database = rig.store.database
        database.execute("PRAGMA wal_checkpoint(TRUNCATE)")
        _, total = rig.space(tmp_path)
        rig.other_files = total - volume.sizes(tmp_path)["db"] - 6 * MIB
        database.is_being_copied = True
        rig.store.maintain(idle=False)
        rig.seconds += 1
        assert not database.has_capacity()

        # This stands for the payloads that a deletion copies into dead letters.
        database.execute("BEGIN")
        database.execute(f"INSERT INTO meta VALUES ('copy', hex(zeroblob({2 * MIB})))")
        with pytest.raises(StorageFull):
            database.commit(use_reserve=True)
        database.rollback()

        draining = rig.broker.ask(BulkBatch(BulkAction.DRAIN, JobFilter("old")))
        await rig.engine.advance(3_000)
        assert draining.result().changed == 16


@rule("1.13")
async def test_events_give_way_to_new_jobs_except_for_the_most_recent(tmp_path):
    async with SmallVolume(tmp_path) as rig:
        await rig.add_one(queue="early")
        await rig.engine.advance(60_000)
        await rig.add_one(queue="recent")
        rig.other_files = 50 * MIB
        rig.seconds += 1
        with capture_logs() as logs:
            await rig.add_one(queue="last")
        assert len(rig.store.database.execute("SELECT first FROM events")) == 2
        assert [entry["event"] for entry in logs] == ["events_pruned_early"]
        assert rig.store.violations() == []


@rule("1.13")
@pytest.mark.parametrize(("result_bytes", "has_gap"), [(10, False), (3_000, True)])
async def test_recent_events_give_way_only_if_they_are_large(tmp_path, result_bytes, has_gap):
    async with SmallVolume(tmp_path) as rig:
        rig.other_files = 40 * MIB
        rig.seconds += 1
        for _ in range(20):
            await rig.add(*[bundles.new_job(policy=bundles.policy(keep_completed=0))] * 500)
            claimed = await rig.send(Claim(bundles.identity(), [bundles.QUEUE], 500))
            result = bytes(result_bytes)
            await rig.settle(*(bundles.complete(job, result) for job in claimed.deliveries))
        [(first,)] = rig.store.database.execute("SELECT min(first) FROM events")
        assert (first > 1) == has_gap
        assert rig.store.cache.next_event - first >= 3_000


@rule("1.13")
async def test_events_stay_while_completed_jobs_can_make_room(tmp_path):
    async with SmallVolume(tmp_path) as rig:
        for _ in range(60):
            await rig.run()
            await rig.engine.advance(11_000)
        assert rig.metric("anvilmq_jobs_pruned_early_total") > 0
        assert rig.store.database.execute("SELECT min(first) FROM events") == [(1,)]


@rule("1.12")
async def test_old_failures_give_way_to_new_jobs_but_recent_failures_do_not(tmp_path):
    def fail(delivery):
        return bundles.fail(delivery, non_retryable=True)

    async with SmallVolume(tmp_path) as rig:
        old = await rig.run(outcome=fail)
        await rig.engine.advance(8 * 86_400_000)
        recent = await rig.run(outcome=fail)
        assert await rig.exists(old)
        rig.other_files = 50 * MIB
        rig.seconds += 1
        await rig.add_one()
        assert not await rig.exists(old)
        assert await rig.exists(recent)
        assert (await rig.broker.query(GetStorageInfo())).deleted_failure_count == 1
