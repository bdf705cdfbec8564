"""The background integrity check after an unclean shutdown."""

import os
import signal
import time
from pathlib import Path

import pytest

from anvilmq_broker.domain.errors import Corrupt, StartupError, StorageFull
from anvilmq_broker.store.db.libsql import database as file_database
from anvilmq_broker.store.db.libsql import drivers, integrity, volume
from anvilmq_broker.store.db.sqlite.stdlib import StdlibConnection
from anvilmq_broker.store.store import SqlStore
from tests.support.bundles import new_job
from tests.support.store_driver import StoreDriver
from tests.unit.store.conftest import OpenStore
from tests.unit.store.damaging import crash, damage


@pytest.fixture
def crashed(data_dir: Path) -> Path:
    crash(data_dir)
    return data_dir


def _until_checked(store: SqlStore) -> None:
    began = time.monotonic()
    while store.maintain(idle=True):
        assert time.monotonic() - began < 30
        time.sleep(0.02)


def test_no_check_runs_after_a_clean_shutdown(
    store: StoreDriver, open_store: OpenStore, data_dir: Path
) -> None:
    store.add_one()
    store.store.stop()
    assert not volume.was_left_open(data_dir)
    again = open_store(background_check=True)
    again.start()
    assert again.maintain(idle=True) is False


def test_store_accepts_writes_during_the_background_check(
    crashed: Path, open_store: OpenStore
) -> None:
    warnings: list[str] = []
    store = open_store(background_check=True, warn=warnings.append)
    store.start()
    assert store.maintain(idle=True) is True
    batch = store.begin(10)
    batch.commit()
    _until_checked(store)
    assert warnings == []


def test_corruption_stops_the_engine_and_prevents_the_next_start(
    crashed: Path, open_store: OpenStore
) -> None:
    damage(crashed)
    store = open_store(background_check=True)
    store.start()
    with pytest.raises(Corrupt, match="found damage"):
        _until_checked(store)
    store.abandon()
    store.stop()
    assert (crashed / file_database.CHECK_NEEDED).exists()
    with pytest.raises(StartupError) as rejection:
        open_store().start()
    assert rejection.value.reason in ("database_damaged", "database_unusable")


def test_killed_check_only_logs_a_warning(crashed: Path, open_store: OpenStore) -> None:
    warnings: list[str] = []
    store = open_store(background_check=True, warn=warnings.append)
    store.start()
    assert store.database._checker is not None
    assert store.database._checker._child is not None
    os.kill(store.database._checker._child.pid, signal.SIGKILL)
    _until_checked(store)
    assert len(warnings) == 1
    assert "could not be checked" in warnings[0]


def test_store_stops_cleanly_during_a_check(crashed: Path, open_store: OpenStore) -> None:
    store = open_store(background_check=True)
    store.start()
    store.stop()
    assert not volume.was_left_open(crashed)


def test_check_holds_the_directory_lock(crashed: Path) -> None:
    lock = volume.Lock(crashed, 0)
    checker = integrity.Checker(crashed / volume.DATABASE, lock.descriptor, lambda _: None)
    assert checker._child is not None
    os.kill(checker._child.pid, signal.SIGSTOP)
    lock.close()
    with pytest.raises(StartupError):
        volume.Lock(crashed, 0)
    checker.stop()
    volume.Lock(crashed, 0).close()


def test_healthy_database_passes_the_check(store: StoreDriver, data_dir: Path) -> None:
    store.add(new_job(), new_job())
    store.store.stop()
    assert integrity.find_damage(data_dir / volume.DATABASE) == []


@pytest.mark.parametrize("connect", [drivers.connect, StdlibConnection])
@pytest.mark.parametrize("name", ["a#b", "a?b", "a%41 é"])
def test_corruption_is_found_when_the_path_needs_uri_escaping(
    open_store, clock, tmp_path, monkeypatch, name, connect
):
    monkeypatch.setattr(drivers, "connect", connect)
    store = StoreDriver(lambda: open_store(data_dir=tmp_path / name, connect=connect), clock)
    store.add(*(new_job(data=b"x" * 2_000) for _ in range(200)))
    store.store.stop()
    assert integrity.find_damage(tmp_path / name / volume.DATABASE) == []
    damage(tmp_path / name)
    assert integrity.find_damage(tmp_path / name / volume.DATABASE)


def test_full_disk_postpones_the_background_check_to_the_next_start(
    crashed: Path, open_store: OpenStore
) -> None:
    store = open_store(background_check=True, free_space=lambda _: (1 << 20, 1 << 30))
    store.start()
    os.kill(store.database._checker._child.pid, signal.SIGSTOP)
    assert store.maintain(idle=True) is True
    assert not store.database.has_capacity()
    batch = store.begin(10)
    with pytest.raises(StorageFull):
        batch.commit()
    batch.rollback()
    assert store.maintain(idle=True) is False
    assert (crashed / file_database.CHECK_NEEDED).exists()
