"""Backups of an open database can be verified and restored, and bad ones change nothing."""

import hashlib
import json
import sqlite3
import subprocess
from contextlib import closing

import pytest

from anvilmq_broker.backup import history
from anvilmq_broker.backup.create import apply_retention, create_backup
from anvilmq_broker.backup.errors import BackupError, DataExists, NoSpace
from anvilmq_broker.backup.locations.directory import DirectoryLocation
from anvilmq_broker.backup.restore import finish_restore, restore
from anvilmq_broker.backup.verify import verify
from anvilmq_broker.domain.messages.flows import AddFlows, NewNode
from anvilmq_broker.domain.messages.long_calls import RunDeferred
from anvilmq_broker.domain.messages.schedulers import SchedulerSpec, UpsertScheduler
from anvilmq_broker.store.db.libsql import drivers, volume
from anvilmq_broker.store.db.sqlite.stdlib import StdlibConnection
from tests.compatibility.broker import BASELINE
from tests.support import bundles, databases
from tests.support.bulk_actions import run_bulk
from tests.support.clock import FakeClock
from tests.support.rng import SeededRandom
from tests.support.rules import rule
from tests.support.store_driver import StoreDriver, file_store


class Site:
    """An open store, its backup directory and a place to restore it."""

    def __init__(self, root):
        self.data, self.backups, self.target = root / "data", root / "it's #1?", root / "new/data"
        self.clock = FakeClock()
        self.opened = []
        databases.skip_migrations(self.data)
        self.live = self.open(self.data)

    def open(self, directory):
        self.opened.append(
            StoreDriver(
                lambda: file_store(directory, rng=SeededRandom(), connect=drivers.connect),
                self.clock,
            )
        )
        return self.opened[-1]

    def back_up(self, **options):
        self.clock.advance(1)
        return create_backup(self.data, str(self.backups), now_ms=self.clock.wall_ms(), **options)

    def restore(self, source=None, **options):
        return restore(
            str(source or self.backups),
            self.target,
            now_ms=self.clock.wall_ms(),
            rng=SeededRandom(),
            **options,
        )


@pytest.fixture
def site(tmp_path, request, monkeypatch):
    if getattr(request, "param", "") == "sqlite3":
        monkeypatch.setattr(drivers, "connect", StdlibConnection)
    site = Site(tmp_path)
    yield site
    for driver in site.opened:
        driver.store.stop()


def contents(directory):
    return {path: path.is_file() and path.read_bytes() for path in directory.rglob("*")}


@rule("8.1")
@pytest.mark.parametrize("site", ["default", "sqlite3"], indirect=True)
def test_newest_backup_restores_exactly_the_rows_it_was_taken_with(site):
    site.back_up()
    site.live.add(*(bundles.new_job(key=f"key-{n}", data=bytes([n]) * 5000) for n in range(20)))
    site.live.settle(bundles.complete(site.live.start(), b"result"))
    expected = site.live.rows()
    site.back_up(store_id="original")
    site.live.add_one()
    files = contents(site.backups)
    assert verify(str(site.backups)).job_count == site.restore().job_count == 20
    assert site.open(site.target).rows() == expected
    assert history.load(site.target).store_id != "original"
    assert contents(site.backups) == files


@rule("8.2")
def test_restored_jobs_that_were_active_are_neither_drained_nor_expired(site):
    started, unstarted = site.live.add(bundles.new_job(expires_after_ms=10), bundles.new_job())
    site.live.start()
    site.back_up()
    site.restore()
    restored = site.open(site.target)
    site.clock.advance(10)
    restored.reap(expired=[started])
    assert run_bulk(restored, "drain").changed == 1
    assert not restored.exists(unstarted)
    assert bundles.ref(restored.start()) == started


@rule("8.2")
def test_restore_does_not_let_a_job_exceed_max_starts(site):
    job = site.live.add_one(policy=bundles.policy(max_attempts=1, max_starts=1))
    site.live.start()
    site.back_up()
    site.restore()
    assert "limit of 1 starts" in site.open(site.target).job(job).finish_message


@rule("8.2")
def test_restore_requeues_active_jobs_in_order_and_ends_their_leases(site):
    jobs = site.live.add(bundles.new_job(), bundles.new_job(), bundles.new_job())
    first, _ = site.live.start(), site.live.start()
    site.back_up()
    site.restore()
    restored = site.open(site.target)
    assert [error.reason for error in restored.settle(bundles.complete(first)).rejected] == [
        "LEASE_LOST"
    ]
    deliveries = [restored.start() for _ in jobs]
    assert [(bundles.ref(delivery), delivery.attempt) for delivery in deliveries] == [
        (job, 1) for job in jobs
    ]


@rule("8.2")
def test_restore_skips_ticks_since_the_backup(site):
    site.live.send(UpsertScheduler("often", SchedulerSpec(every_ms=1_000, job=bundles.new_job())))
    site.back_up()
    site.clock.advance(60_000)
    site.restore()
    (timer,) = site.open(site.target).opening.ticks
    assert 0 < timer.due_ms - site.clock.wall_ms() <= 1_000


@pytest.mark.parametrize(
    ("name", "message"), [("data", "a broker is using"), ("typo", "has no database")]
)
def test_directory_that_is_in_use_or_has_no_database_is_not_prepared(site, tmp_path, name, message):
    with pytest.raises(BackupError, match=message):
        finish_restore(tmp_path / name, now_ms=site.clock.wall_ms(), rng=SeededRandom())
    assert not (tmp_path / "typo").exists()


def test_backup_with_an_older_schema_is_migrated(site, tmp_path):
    released = tmp_path / "released"
    released.mkdir()
    subprocess.run(["tar", "-xzf", BASELINE / "schema-1.tar.gz", "-C", released], check=True)
    site.data = next(released.rglob("db")).parent
    manifest = site.back_up()
    assert verify(str(site.backups)).schema_version == 1
    restored = site.restore()
    assert restored.schema_version == site.live.store.schema_version
    assert restored.job_count == manifest.job_count > 0


def edit_with_valid_checksum(path, sql):
    with closing(sqlite3.connect(path)) as connection:
        connection.executescript(f"PRAGMA foreign_keys = OFF; {sql}")
    manifest, data = path.with_suffix(".json"), path.read_bytes()
    changes = {"sha256": hashlib.sha256(data).hexdigest(), "sizeBytes": len(data)}
    manifest.write_text(json.dumps(json.loads(manifest.read_text()) | changes))


DAMAGE = {
    "truncated": lambda path: path.write_bytes(path.read_bytes()[:-4096]),
    "checksum": lambda path: path.write_bytes(path.read_bytes().replace(b"payload", b"PAYLOAD")),
    "No such file": lambda path: path.unlink(),
    "needs both": lambda path: path.with_suffix(".json").unlink(),
    "not a valid backup manifest": lambda path: path.with_suffix(".json").write_bytes(
        b'{"name": "\xff"'
    ),
    "lost_payloads": lambda path: edit_with_valid_checksum(path, "DELETE FROM job_bodies"),
    "foreign key": lambda path: edit_with_valid_checksum(
        path, "INSERT INTO job_progress (job_id, progress) VALUES (99, '1')"
    ),
    "schema 999": lambda path: edit_with_valid_checksum(path, "PRAGMA user_version = 999"),
}


@rule("8.2")
@pytest.mark.parametrize("message", DAMAGE)
def test_damaged_backup_is_rejected_without_creating_anything(site, message):
    site.live.add_one(data=b"payload")
    path = site.backups / f"{site.back_up().name}.db"
    DAMAGE[message](path)
    with pytest.raises(BackupError, match=message):
        verify(str(path))
    with pytest.raises(BackupError, match=message):
        site.restore(path)
    assert not site.target.parent.exists()


@pytest.mark.parametrize("damage", sorted(DAMAGE.keys() - {"needs both"}))
def test_damaged_newest_backup_names_an_older_one_that_is_intact(site, damage):
    site.live.add_one(data=b"payload")
    _, intact, truncated, newest = (site.backups / f"{site.back_up().name}.db" for _ in range(4))
    DAMAGE["truncated"](truncated)
    DAMAGE[damage](newest)
    for action in (site.restore, lambda: verify(str(site.backups))):
        with pytest.raises(BackupError, match=damage) as caught:
            action()
        assert str(caught.value).endswith(str(intact))
    assert site.restore(intact).job_count == 1


@rule("8.1")
def test_backup_made_while_the_clock_was_ahead_does_not_stay_the_newest(site):
    now_ms = site.clock.wall_ms()
    site.clock.set_wall(now_ms + 86_400_000)
    site.back_up(scheduled=True)
    site.clock.set_wall(now_ms)
    site.live.add_one()
    later = [site.back_up(scheduled=True) for _ in range(2)]
    assert verify(str(site.backups)).job_count == 1
    apply_retention(site.data, str(site.backups), later[-1], keep=2)
    assert {path.stem for path in site.backups.iterdir()} == {backup.name for backup in later}


@rule("8.2")
def test_restore_over_existing_data_changes_nothing(site):
    site.back_up()
    site.live.add_one()
    site.live.store.stop()
    site.target, before = site.data, contents(site.data)
    with pytest.raises(DataExists):
        site.restore()
    assert contents(site.data) == before


def test_restore_does_not_replace_a_broker_that_starts_meanwhile(site):
    def start_broker(progress):
        if progress.step == "checking":
            site.open(site.target).add_one()

    site.back_up()
    with pytest.raises(BackupError, match="not empty"):
        site.restore(on_progress=start_broker)
    assert sum(site.opened[-1].reopen().counts.values()) == 1


def test_data_directory_is_verified_only_when_its_broker_has_stopped(site):
    site.live.add_one()
    with pytest.raises(BackupError, match="a broker is using"):
        verify(str(site.data))
    site.live.store.stop()
    assert verify(str(site.data)).job_count == 1


@rule("8.1")
def test_inconsistent_database_is_not_published(site):
    site.live.add_one()
    site.live.store.database.execute("DELETE FROM job_bodies")
    with pytest.raises(BackupError, match="damaged"):
        site.back_up()
    assert contents(site.backups) == {}


@rule("8.1")
def test_wrong_counter_is_reported_by_a_check_and_recomputed_by_a_restore(site):
    site.live.add_one()
    site.live.store.database.execute("INSERT INTO counts VALUES (1 * 16 + 9, 1)")
    site.back_up()
    assert verify(str(site.backups)).inconsistencies == ["derived_counts_differ: 1"]
    assert site.restore().inconsistencies == []
    assert site.open(site.target).store.violations() == []


def test_backup_does_not_use_the_space_that_the_broker_needs(site, monkeypatch):
    monkeypatch.setattr(volume, "space", lambda _: (128 << 20, 1 << 30))
    with pytest.raises(NoSpace, match="only 128 MiB is free"):
        site.back_up()
    assert contents(site.backups) == {}


@rule("8.1")
def test_retention_spares_manual_backups_and_other_databases(site):
    spared = [
        site.back_up(store_id="ours", label="scheduled"),
        site.back_up(store_id="lost", scheduled=True),
    ]
    ours = [site.back_up(store_id="ours", scheduled=True) for _ in range(4)]
    apply_retention(site.data, str(site.backups), ours[-1], keep=2)
    assert {path.stem for path in site.backups.iterdir()} == {
        backup.name for backup in spared + ours[2:]
    }


@pytest.mark.parametrize(
    ("operation", "suffix", "complete"),
    [("put", ".db", 2), ("put", ".json", 3), ("delete", ".json", 2)],
)
def test_next_backup_deletes_only_the_file_that_a_crash_orphaned(
    site, monkeypatch, operation, suffix, complete
):
    site.back_up(scheduled=True)
    foreign = site.backups / "anvilmq-20200101T000000.000Z.db"
    foreign.touch()
    original = getattr(DirectoryLocation, operation)

    def crash_afterwards(location, file, *arguments):
        original(location, file, *arguments)
        if str(file).endswith(suffix):
            raise SystemExit

    with monkeypatch.context() as patch:
        patch.setattr(DirectoryLocation, operation, crash_afterwards)
        with pytest.raises(SystemExit):
            apply_retention(site.data, str(site.backups), site.back_up(scheduled=True), 1)
    site.back_up()
    databases = {path.with_suffix(".db") for path in site.backups.glob("*.json")}
    assert (len(databases), set(site.backups.glob("*.db"))) == (complete, databases | {foreign})
    assert not list(site.data.glob("*.pending"))


def test_bulk_add_that_was_in_progress_finishes_after_a_restore(site, monkeypatch):
    monkeypatch.setattr("anvilmq_broker.domain.costs.MAX_NODES_PER_TRANSACTION", 1)
    monkeypatch.setattr("anvilmq_broker.store.handlers.flows.flows.NODES_PER_TASK", 1)
    site.live.send(AddFlows([[NewNode(bundles.new_job(name=name))] for name in "ab"]))
    site.live.send(RunDeferred())
    site.back_up()
    site.restore()
    restored = site.open(site.target)
    restored.send(RunDeferred())
    assert [job.name for job in restored.claim(9)] == ["a", "b"]
