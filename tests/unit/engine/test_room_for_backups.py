"""The default retention keeps a day of jobs, but leaves room for a backup."""

import pytest

from anvilmq_broker.domain.messages.adding import PolicyPatch
from anvilmq_broker.domain.messages.maintenance import Prune
from anvilmq_broker.domain.queues import retention
from anvilmq_broker.domain.state import State
from anvilmq_broker.store.db.libsql import volume
from tests.support import bundles
from tests.support.clock import FakeClock
from tests.support.graphs import add_graph, step
from tests.support.rng import SeededRandom
from tests.support.rules import rule
from tests.support.store_driver import StoreDriver, file_store

pytestmark = rule("1.12")

MIB = 1 << 20
SPARED = 20


class Disk:
    """A store on a volume of 1 GiB, which other files may share."""

    def __init__(self, directory, **options):
        self.directory = directory
        self.other_mib = 0
        self.seconds = 0
        options |= {"free_space": self.space, "monotonic": lambda: self.seconds}
        self.store = StoreDriver(
            lambda: file_store(directory, rng=SeededRandom(), durability="relaxed", **options),
            FakeClock(),
        )

    def space(self, _):
        files = sum(path.stat().st_size for path in self.directory.rglob("*") if path.is_file())
        return (1024 - self.other_mib) * MIB - files, 1024 * MIB

    def complete(self, jobs, queue=bundles.QUEUE):
        """Run jobs of 1 MiB, and prune as the engine does before each batch."""
        for _ in range(jobs):
            self.store.add_one(queue=queue, data=bytes(MIB))
            self.store.settle(bundles.complete(self.store.start(queue)))
            self.store.store.maintain(idle=False)
            self.store.clock.advance(1)
            self.prune()

    def prune(self):
        self.seconds += 1
        while self.store.store.should_free_space():
            self.store.send(Prune(200, free_space=True))

    def completed(self, queue=bundles.QUEUE):
        return self.store.store.counts().get((queue, State.COMPLETED), 0)


@pytest.fixture
def disk(tmp_path, monkeypatch):
    monkeypatch.setattr(retention, "SMALL_COUNT", SPARED)
    disk = Disk(tmp_path)
    yield disk
    assert disk.store.store.violations() == []
    disk.store.store.stop()


def test_half_full_disk_keeps_as_many_jobs_as_leave_room_for_a_backup(disk):
    disk.other_mib = 512
    disk.complete(150)
    assert 60 < disk.completed() < 120
    free, _ = disk.space(None)
    assert free - disk.completed() * MIB > 128 * MIB


def test_history_leaves_room_for_every_backup_that_stays_on_the_volume(tmp_path, monkeypatch):
    monkeypatch.setattr(retention, "SMALL_COUNT", SPARED)
    disk = Disk(tmp_path, kept_backups=7)
    disk.other_mib = 400
    disk.complete(60)
    kept = disk.completed()
    disk.store.store.stop()
    assert 20 < kept < 40


def test_copy_of_a_running_backup_does_not_cause_more_deletions(disk):
    disk.other_mib = 512
    disk.complete(150)
    before = disk.completed()
    staging = disk.directory / volume.STAGING
    staging.mkdir()
    with (staging / "copy.db").open("wb") as copy:
        copy.truncate(before * MIB)
    disk.prune()
    assert disk.completed() == before
    assert disk.store.store.accepts_adds()


def test_backup_spares_the_newest_jobs_of_each_queue_and_the_jobs_of_graphs(disk):
    loop = step("load", for_each=[1], job={"queue": "items"})
    graph = add_graph(disk.store, loop, step("approve", "load", signal=0))
    disk.store.settle(bundles.complete(disk.store.start("items")))
    item = graph["load/0"]
    disk.store.clock.advance(1)
    disk.complete(5, "quiet")
    disk.complete(30, "items")
    disk.other_mib = 720
    disk.prune()
    assert disk.completed("quiet") == 5
    assert disk.completed("items") == SPARED + 2  # The loop and its item.
    assert disk.store.exists(item)


def test_queue_with_seven_days_of_retention_keeps_the_small_count(disk):
    week = PolicyPatch(retain_completed_ms=7 * 86_400_000)
    disk.store.send(bundles.configure(defaults=week))
    disk.other_mib = 720
    disk.complete(30)
    assert disk.completed() == 30
    disk.store.clock.advance(6 * 86_400_000)
    disk.store.prune_all()
    assert disk.completed() == SPARED
