"""The check beside a serving store after an unclean stop, with a real child process."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import time
from pathlib import Path

import pytest

from anvilmq_broker.domain.errors import Corrupt, StartupError
from anvilmq_broker.store.db.libsql import database as file_database
from anvilmq_broker.store.db.libsql import drivers, integrity, volume
from anvilmq_broker.store.db.libsql.driver import LibsqlConnection
from anvilmq_broker.store.db.sqlite.stdlib import StdlibConnection
from anvilmq_broker.store.store import SqlStore
from tests.support.bundles import new_job
from tests.support.store_driver import StoreDriver
from tests.unit.store.conftest import OpenStore

CRASH = """
import os, sys
from pathlib import Path
from tests.support.store_driver import file_store
from tests.support.bundles import new_job
from tests.support.clock import FakeClock
from tests.support.rng import SeededRandom
from tests.support.store_driver import StoreDriver
driver = StoreDriver(lambda **_: file_store(Path(sys.argv[1]), rng=SeededRandom()), FakeClock())
driver.add(*(new_job(data=b"x" * 2_000) for _ in range(200)))
driver.store.maintain(idle=False)
driver.store.database.connection.execute("PRAGMA wal_checkpoint(PASSIVE)")
# Begins at the head of the log again: what stands in the file is read from there now.
driver.add(new_job())
os._exit(9)
"""


def crash(folder: Path) -> None:
    """Make a data folder whose broker was killed; its log is folded in, and still there."""
    # The folder of the tests is not on the path of a safe interpreter.
    environ = os.environ | {"PYTHONPATH": str(Path(__file__).resolve().parents[3])}
    ended = subprocess.run([sys.executable, "-c", CRASH, str(folder)], env=environ, timeout=60, check=False)
    assert ended.returncode == 9
    assert volume.was_left_open(folder)


@pytest.fixture
def crashed(folder: Path) -> Path:
    """Such a folder."""
    crash(folder)
    return folder


def damage(folder: Path) -> None:
    """Overwrite pages of payloads, which no start looks at."""
    file = folder / volume.DATABASE
    with file.open("r+b") as damaged:
        damaged.seek(file.stat().st_size // 2 // 4096 * 4096)
        damaged.write(os.urandom(16 * 4096))


def _until_checked(store: SqlStore) -> None:
    began = time.monotonic()
    while store.maintain(idle=True):
        assert time.monotonic() - began < 30
        time.sleep(0.02)


def test_after_a_clean_stop_nothing_is_checked(store: StoreDriver, open_store: OpenStore, folder: Path) -> None:
    store.add_one()
    store.store.stop()
    assert not volume.was_left_open(folder)
    again = open_store(background_check=True)
    again.start()
    assert again.maintain(idle=True) is False


def test_after_a_kill_a_good_file_is_checked_while_it_is_written(crashed: Path, open_store: OpenStore) -> None:
    warnings: list[str] = []
    store = open_store(background_check=True, warn=warnings.append)
    store.start()
    assert store.maintain(idle=True) is True
    batch = store.begin(10)
    batch.commit()
    _until_checked(store)
    assert warnings == []


def test_damage_that_a_start_does_not_see_stops_the_engine_and_refuses_the_next_start(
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
    with pytest.raises(StartupError) as refused:
        open_store().start()
    assert refused.value.reason in ("database_damaged", "database_unusable")


def test_a_check_that_was_killed_is_told_and_stops_nothing(crashed: Path, open_store: OpenStore) -> None:
    warnings: list[str] = []
    store = open_store(background_check=True, warn=warnings.append)
    store.start()
    assert store.database._checker is not None
    assert store.database._checker._child is not None
    os.kill(store.database._checker._child.pid, signal.SIGKILL)
    _until_checked(store)
    assert len(warnings) == 1
    assert "could not be checked" in warnings[0]


def test_a_stop_does_not_wait_for_the_check(crashed: Path, open_store: OpenStore) -> None:
    store = open_store(background_check=True)
    store.start()
    store.stop()
    assert not volume.was_left_open(crashed)


def test_the_check_holds_the_lock_of_its_folder(crashed: Path) -> None:
    lock = volume.Lock(crashed, 0)
    checker = integrity.Checker(crashed / volume.DATABASE, lock.descriptor, lambda _: None)
    assert checker._child is not None
    os.kill(checker._child.pid, signal.SIGSTOP)
    lock.close()
    with pytest.raises(StartupError):
        volume.Lock(crashed, 0)
    checker.stop()
    volume.Lock(crashed, 0).close()


def test_a_new_job_is_no_damage(store: StoreDriver, folder: Path) -> None:
    store.add(new_job(), new_job())
    store.store.stop()
    assert integrity.find_damage(folder / volume.DATABASE) == []


@pytest.mark.parametrize("connect", [LibsqlConnection, StdlibConnection])
@pytest.mark.parametrize("name", ["a#b", "a?b", "a%41 é"])
def test_corruption_is_found_when_the_path_needs_uri_escaping(open_store, clock, tmp_path, monkeypatch, name, connect):
    monkeypatch.setattr(drivers, "connect", connect)
    store = StoreDriver(lambda: open_store(folder=tmp_path / name, connect=connect), clock)
    store.add(*(new_job(data=b"x" * 2_000) for _ in range(200)))
    store.store.stop()
    assert integrity.find_damage(tmp_path / name / volume.DATABASE) == []
    damage(tmp_path / name)
    assert integrity.find_damage(tmp_path / name / volume.DATABASE)
