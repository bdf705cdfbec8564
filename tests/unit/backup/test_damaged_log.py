"""Damage to the write-ahead log is reported, although SQLite ignores it."""

import shutil
import sqlite3
from contextlib import closing

import pytest

from anvilmq_broker.backup.errors import BackupError
from anvilmq_broker.backup.salvage import salvage
from anvilmq_broker.backup.verify import verify
from anvilmq_broker.domain.messages.storage import GetStorageInfo
from anvilmq_broker.store.db.libsql import damaged_log, volume
from tests.support.clock import FakeClock
from tests.support.rng import SeededRandom
from tests.support.rules import rule
from tests.support.store_driver import StoreDriver, file_store

LOG = f"{volume.DATABASE}-wal"


def open_store(data_dir, warnings):
    options = {
        "warn": lambda text: "write-ahead" in text and warnings.append(text),
        "wall_ms": lambda: 1_234,
    }
    return StoreDriver(lambda: file_store(data_dir, rng=SeededRandom(), **options), FakeClock())


def crash(store, target):
    """Copy a store's files as a crash would leave them."""
    shutil.copytree(store.store.database.data_dir, target, ignore=shutil.ignore_patterns("*-shm"))
    store.store.stop()
    return target


def flip(data_dir, where):
    log = bytearray((data_dir / LOG).read_bytes())
    log[log.index(where) if isinstance(where, bytes) else where] ^= 1
    (data_dir / LOG).write_bytes(log)


@pytest.fixture
def crashed(tmp_path):
    """Provide a data directory whose log has one commit for a start, then one each for 20 jobs."""
    store = open_store(tmp_path / "live", [])
    store.reopen()
    for number in range(20):
        store.add_one(data=b'{"order":%d}' % number)
    return crash(store, tmp_path / "data")


@rule("8.6")
@pytest.mark.parametrize(
    ("where", "saved", "lost"), [(b'{"order":5}', 5, 15), (b'{"order":18}', 18, 2), (17, 0, 21)]
)
def test_verify_and_salvage_report_the_commits_that_sqlite_ignores(
    crashed, tmp_path, where, saved, lost
):
    flip(crashed, where)
    with pytest.raises(
        BackupError, match=f"log is damaged, and at least its last {lost} transactions are lost"
    ):
        verify(str(crashed))
    report = salvage(crashed, str(tmp_path / "backups"), now_ms=1, rng=SeededRandom())
    (warning,) = report.warnings
    assert report.job_count == saved
    assert f"last {lost} transactions" in warning


@rule("8.6")
def test_broker_starts_keeps_a_copy_and_reports_the_loss_once(crashed, tmp_path):
    flip(crashed, b'{"order":5}')
    log, warnings = (crashed / LOG).read_bytes(), []
    store = open_store(crashed, warnings)
    assert (crashed / damaged_log.COPY).read_bytes() == log
    store = open_store(crash(store, tmp_path / "again"), warnings)
    info = store.query(GetStorageInfo())
    store.store.stop()
    assert (info.job_count, info.lost_transactions, info.lost_writes_at_ms) == (5, 15, 1_234)
    assert [
        "last 15 transactions" in warning and damaged_log.COPY in warning for warning in warnings
    ] == [True]


def test_broker_starts_without_space_for_a_copy(crashed, monkeypatch):
    flip(crashed, b'{"order":5}')
    monkeypatch.setattr(volume, "space", lambda _: (100 << 20, 1 << 30))
    open_store(crashed, warnings := []).store.stop()
    assert "no space for a copy" in warnings[0]
    assert not (crashed / damaged_log.COPY).exists()


def test_torn_commits_of_successive_power_cuts_give_no_warning(tmp_path):
    store, warnings = open_store(tmp_path / "data", []), []
    store.reopen()
    # The second commit is shorter, so it does not overwrite the commit frame of the first.
    for name, size in (("first", 400_000), ("second", 10)):
        store.add_one(data=name.encode() + b"x" * size)
        flip(crash(store, tmp_path / name), name.encode())
        assert verify(str(tmp_path / name)).job_count == 0
        store = open_store(tmp_path / name, warnings)
    store.store.stop()
    assert warnings == []


def test_frames_of_an_earlier_generation_are_not_counted(crashed):
    with closing(sqlite3.connect(crashed / volume.DATABASE, isolation_level=None)) as connection:
        connection.execute("PRAGMA wal_checkpoint(PASSIVE)")
        connection.execute("UPDATE engine SET seq = seq + 1")
        assert damaged_log.count_ignored_commits(crashed) == 0
