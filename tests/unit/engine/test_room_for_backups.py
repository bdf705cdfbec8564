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
        options["backup_directory"] = directory / volume.BACKUPS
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
        while self.store.store.should_free_space(self.store.now_ms):
            self.store.send(Prune(200, free_space=True))

    def back_up(self, file_name, mib):
        path = self.directory / volume.BACKUPS / file_name
        path.parent.mkdir(parents=True, exist_ok=True)
        with path.open("wb") as copy:
            copy.truncate(mib * MIB)
        self.prune()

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


@pytest.mark.parametrize("file_name", ["anvilmq-1-before-upgrade.db", ".1f.tmp/anvilmq-1.db"])
def test_local_backup_does_not_delete_the_history_that_left_room_for_it(disk, file_name):
    disk.other_mib = 512
    disk.complete(150)
    before = disk.completed()
    disk.back_up(file_name, before)
    assert disk.completed() == before


def test_schedule_keeps_room_for_its_next_backup_beside_a_manual_one(tmp_path, monkeypatch):
    monkeypatch.setattr(retention, "SMALL_COUNT", SPARED)
    disk = Disk(tmp_path, kept_backups=2)
    disk.other_mib = 500
    disk.complete(80)
    before = disk.completed()
    disk.back_up("anvilmq-1-scheduled.db", before)
    disk.back_up("anvilmq-2-scheduled.db", before)
    after_scheduled = disk.completed()
    disk.back_up("anvilmq-3-manual.db", before)
    after_manual = disk.completed()
    disk.store.store.stop()
    assert after_scheduled == before
    assert before // 2 < after_manual < before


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


@pytest.mark.parametrize(
    ("settings", "kept"),
    [
        ({"defaults": PolicyPatch(retain_completed_ms=7 * 86_400_000)}, SPARED),
        ({"defaults": PolicyPatch(retain_completed_ms=86_400_000), "max_completed": 1_000_000}, 30),
        ({"defaults": PolicyPatch(retain_completed_ms=retention.FOREVER_MS)}, 30),
    ],
    ids=["only a time", "time and count", "forever"],
)
@pytest.mark.parametrize("other_mib", [720, 850], ids=["for a backup", "for new jobs"])
def test_queue_with_a_time_loses_only_jobs_beyond_the_small_count(disk, settings, kept, other_mib):
    disk.store.send(bundles.configure(**settings))
    disk.complete(30)
    disk.store.prune_all()
    assert disk.completed() == 30
    disk.other_mib = other_mib
    disk.prune()
    assert disk.completed() == kept
