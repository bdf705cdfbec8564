"""A running broker lists and verifies its backups, and records a restored database's origin."""

import hashlib
import json
import sqlite3
from contextlib import closing

import pytest
from structlog.testing import capture_logs

from anvilmq_broker.backup import catalog
from anvilmq_broker.backup.create import create_backup
from anvilmq_broker.backup.errors import BackupError, NoSpace
from anvilmq_broker.backup.restore import restore
from anvilmq_broker.domain.messages import storage
from anvilmq_broker.domain.messages.maintenance import ResumeBroker
from anvilmq_broker.store.db.libsql import volume
from tests.support import bundles
from tests.support.rng import SeededRandom
from tests.unit.backup.file_rig import HOUR_MS, FileRig

NAME = "anvilmq-19700101T000001.000Z.db"


@pytest.fixture
async def location(tmp_path):
    """Provide a directory with one backup of a database that has one job."""
    async with FileRig(tmp_path / "original") as rig:
        await rig.add(bundles.new_job("mail"))
    create_backup(
        tmp_path / "original", str(tmp_path / "backups"), now_ms=1_000, store_id="original"
    )
    return tmp_path / "backups"


async def test_broker_lists_and_verifies_while_a_backup_runs(location, tmp_path):
    async with FileRig(tmp_path / "data", location=str(location)) as rig:
        listed = await rig.inspect(storage.ListBackups())
        assert [(backup.path, backup.job_count) for backup in listed.backups] == [(NAME, 1)]
        backup = await rig.begin(storage.CreateBackup())
        verified = await rig.inspect(storage.VerifyBackup(NAME))
        assert verified.backups == listed.backups
        if (await rig.info()).operation:
            await rig.finish_task()
        assert isinstance(await backup, storage.CreatedBackup)


def test_only_a_database_without_a_backup_of_jobs_reports_another_database(location):
    assert catalog.list_backups(str(location), "new").unrestored_backup == NAME
    assert catalog.list_backups(str(location), "original").unrestored_backup == ""


def make_newer(path):
    with closing(sqlite3.connect(path)) as connection:
        connection.execute("PRAGMA user_version = 9999")
    manifest = json.loads(path.with_suffix(".json").read_text())
    manifest["sha256"] = hashlib.sha256(path.read_bytes()).hexdigest()
    path.with_suffix(".json").write_text(json.dumps(manifest))


@pytest.mark.parametrize(
    ("spoil", "message"),
    [
        (lambda path: path.with_suffix(".json").unlink(), "does not exist"),
        (lambda path: path.unlink(), "No such file"),
        (
            lambda path: path.write_bytes(path.read_bytes()[:-1] + b"x"),
            "does not match the checksum",
        ),
        (make_newer, "has schema 9999.*upgrade AnvilMQ"),
    ],
)
def test_unusable_backup_is_refused(location, tmp_path, spoil, message):
    spoil(location / NAME)
    with pytest.raises(BackupError, match=message):
        catalog.verify_for_restore(tmp_path, str(location), NAME)
    assert not (tmp_path / volume.DOWNLOADS).exists()


def test_backup_is_refused_if_the_restored_broker_would_have_no_space_for_jobs(
    location, tmp_path, monkeypatch
):
    monkeypatch.setattr(volume, "space", lambda _: (128 << 20, 1 << 30))
    with pytest.raises(NoSpace, match="needs 129 MiB of disk space, but only 128 MiB is free"):
        catalog.verify_for_restore(tmp_path, str(location), NAME)


async def test_restored_database_records_its_origin(location, tmp_path):
    restore(str(location), tmp_path / "data", now_ms=5_000, rng=SeededRandom())
    async with FileRig(tmp_path / "data") as rig:
        assert rig.store.restore_origin() == storage.RestoreOrigin(5_000, NAME, 1_000)
    async with FileRig(tmp_path / "original") as rig:
        assert rig.store.restore_origin() is None


@pytest.mark.thorough
async def test_scheduled_backup_runs_during_a_hold(location, tmp_path):
    restore(str(location), tmp_path / "data", now_ms=5_000, rng=SeededRandom(), hold=True)
    async with FileRig(tmp_path / "data", location=str(location), schedule="@hourly") as rig:
        await rig.engine.advance(2 * HOUR_MS)
        assert (await rig.finish_task()).last_backup_path != NAME


async def test_scheduled_backup_waits_for_the_end_of_a_hold_with_automatic_restores(
    location, tmp_path
):
    restore(str(location), tmp_path / "data", now_ms=5_000, rng=SeededRandom(), hold=True)
    policy = {"location": str(location), "schedule": "@hourly", "waits_for_hold": True}
    async with FileRig(tmp_path / "data", **policy) as rig:
        await rig.engine.advance(2 * HOUR_MS)
        assert (await rig.info()).operation == ""
        assert rig.manager.wait_ms(500) == 500
        await rig.broker.submit(ResumeBroker())
        assert (await rig.finish_task()).last_backup_path != NAME


async def back_up(rig):
    """Make a backup, and return the warnings about its location."""
    with capture_logs() as logs:
        call = await rig.begin(storage.CreateBackup())
        await rig.finish_task()
        await call
    return [entry["text"] for entry in logs if entry["event"] == "backup_location_shared"]


@pytest.mark.thorough
async def test_backup_reports_another_broker_that_writes_to_its_location(location, tmp_path):
    async with FileRig(tmp_path / "data", location=str(location), later_ms=HOUR_MS) as rig:
        assert await back_up(rig) == []
        drill = create_backup(
            tmp_path / "original", str(location), now_ms=rig.clock.wall_ms() + 1, store_id="drill"
        )
        rig.clock.advance(HOUR_MS)
        assert (await rig.inspect(storage.ListBackups())).competing_backup == f"{drill.name}.db"
        (warning,) = await back_up(rig)
        assert f"{drill.name}.db" in warning


def test_other_writer_is_reported_until_two_backups_have_followed_it(location, tmp_path):
    def competing_backup_after(now_ms):
        create_backup(tmp_path / "original", str(location), now_ms=now_ms, store_id="own")
        return catalog.list_backups(str(location), "own", started_ms=1_500).competing_backup

    assert competing_backup_after(2_000) == ""
    create_backup(tmp_path / "original", str(location), now_ms=3_000, store_id="drill")
    assert competing_backup_after(4_000) == "anvilmq-19700101T000003.000Z.db"
    assert competing_backup_after(5_000) == ""
