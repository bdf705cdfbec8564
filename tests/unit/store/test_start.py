"""Startup, shutdown, fencing and recovery of the file store."""

import gc
import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from anvilmq_broker.domain import errors
from anvilmq_broker.domain.errors import StartupError
from anvilmq_broker.domain.state import State
from anvilmq_broker.store.db.libsql import database as file_database
from anvilmq_broker.store.db.libsql import drivers, volume
from anvilmq_broker.store.db.libsql.database import FileDatabase
from anvilmq_broker.store.db.sqlite.connection import Connection
from anvilmq_broker.store.db.sqlite.stdlib import StdlibConnection
from anvilmq_broker.store.store import SqlStore
from tests.support import bundles
from tests.support.bundles import complete, new_job
from tests.support.rules import rule
from tests.support.store_driver import StoreDriver
from tests.unit.store.conftest import OpenStore


@contextmanager
def opened(data_dir: Path) -> Iterator[Connection]:
    """Open a second connection to the database file."""
    connection = drivers.connect(data_dir / "db" / "anvilmq.db")
    try:
        yield connection
    finally:
        connection.close()


def startup_error(store: SqlStore) -> StartupError:
    with pytest.raises(StartupError) as caught:
        store.start()
    return caught.value


@rule("8")
@pytest.mark.parametrize(("durability", "synchronous"), [("full", 2), ("relaxed", 1)])
@pytest.mark.parametrize("connect", [drivers.connect, StdlibConnection])
def test_pragmas_are_applied_including_fullfsync(
    connect, open_store: OpenStore, durability: str, synchronous: int
) -> None:
    store = open_store(durability=durability, connect=connect)
    store.start()
    sql = store.database
    for name, _, expected in (
        *file_database.PRAGMAS,
        ("fullfsync", 0, 1),
        ("synchronous", 0, synchronous),
    ):
        assert sql.connection.execute(f"PRAGMA {name}") == [(expected,)], name


@pytest.mark.parametrize("connect", [drivers.connect, StdlibConnection])
def test_only_migrations_may_use_temporary_files(connect, open_store, monkeypatch):
    store, migrate, during_migration = (
        open_store(connect=connect),
        file_database.SqliteDatabase.open,
        [],
    )

    def observed(database):
        during_migration.extend(database.execute("PRAGMA temp_store"))
        return migrate(database)

    monkeypatch.setattr(file_database.SqliteDatabase, "open", observed)
    store.start()
    build_default, memory = [(0,)], [(2,)]
    assert (during_migration, store.database.execute("PRAGMA temp_store")) == (
        build_default,
        memory,
    )


def test_ineffective_pragma_prevents_startup(
    open_store: OpenStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(file_database, "PRAGMAS", (("mmap_size", 0, 4096),))
    assert "PRAGMA mmap_size is 0" in startup_error(open_store()).message


@pytest.mark.libsql_package
def test_untested_libsql_build_is_rejected(
    open_store: OpenStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    from anvilmq_broker.store.db.libsql import driver

    monkeypatch.setattr(driver, "KNOWN_SOURCE_IDS", frozenset({"another"}))
    assert startup_error(open_store()).reason == "driver_unknown"


@pytest.mark.libsql_package
def test_installed_libsql_build_is_supported(tmp_path: Path) -> None:
    from anvilmq_broker.store.db.libsql import driver

    connection = drivers.connect(tmp_path / "t.db")
    assert connection.execute("SELECT sqlite_source_id()")[0][0] in driver.KNOWN_SOURCE_IDS
    connection.close()


@rule("8")
def test_fenced_broker_cannot_write(store: StoreDriver, data_dir: Path) -> None:
    job = store.add_one()
    with opened(data_dir) as other_broker:
        other_broker.execute("UPDATE engine SET epoch = epoch + 1")
    for _ in range(2):
        with pytest.raises(errors.Fenced):
            store.add_one()
    assert store.rows()["jobs"][-1][0] == job.number


def test_open_batch_blocks_a_takeover(store: StoreDriver, data_dir: Path) -> None:
    batch = store.store.begin(store.now_ms)
    with opened(data_dir) as other_broker:
        other_broker.execute("PRAGMA busy_timeout = 0")
        with pytest.raises(errors.Busy):
            other_broker.execute("UPDATE engine SET epoch = epoch + 1")
    batch.commit()


def test_every_start_increments_the_epoch(store: StoreDriver, data_dir: Path) -> None:
    for _ in range(2):
        store.reopen()
    store.store.stop()
    with opened(data_dir) as file:
        assert file.execute("SELECT epoch FROM engine") == [(3,)]


@rule("1.2")
@pytest.mark.parametrize("crash", [False, True])
def test_numbers_from_the_last_batch_are_not_reused(store: StoreDriver, crash: bool) -> None:
    before = [store.add_one().number for _ in range(3)]
    events = len(store.rows()["events"])
    if crash:
        store.store.abandon()
    store.reopen()
    after = store.add_one().number
    assert after == before[-1] + 1
    assert [row[0] for row in store.rows()["events"]] == list(range(1, events + 2))


def test_event_numbers_are_not_reused_after_pruning(store: StoreDriver) -> None:
    for _ in range(3):
        store.add_one()
    last = store.rows()["events"][-1][0]
    store.clock.advance(90_000_000)
    store.prune_all()
    assert store.rows()["events"] == []
    store.reopen()
    store.add_one()
    assert store.rows()["events"][0][0] == last + 1


def test_successful_check_removes_the_marker(
    store: StoreDriver, open_store: OpenStore, data_dir: Path
) -> None:
    job = store.add_one()
    store.store.abandon()
    assert (data_dir / file_database.CHECK_NEEDED).exists()
    store.reopen()
    assert not (data_dir / file_database.CHECK_NEEDED).exists()
    assert store.exists(job)


def test_requested_check_detects_corruption(
    store: StoreDriver, open_store: OpenStore, data_dir: Path
) -> None:
    damage(store, data_dir)
    (data_dir / file_database.CHECK_NEEDED).touch()
    rejection = startup_error(open_store())
    assert rejection.reason in ("database_damaged", "database_unusable")
    assert "restore" in rejection.message
    assert (data_dir / file_database.CHECK_NEEDED).exists()


def test_startup_check_always_detects_corruption(
    store: StoreDriver, open_store: OpenStore, data_dir: Path
) -> None:
    damage(store, data_dir)
    assert startup_error(open_store(startup_check="always")).reason in (
        "database_damaged",
        "database_unusable",
    )


def damage(store: StoreDriver, data_dir: Path) -> None:
    """Overwrite pages in the middle of the file."""
    store.add(*(new_job(data=b"x" * 2_000) for _ in range(200)))
    store.store.stop()
    file = data_dir / "db" / "anvilmq.db"
    with file.open("r+b") as damaged:
        damaged.seek(file.stat().st_size // 2)
        damaged.write(os.urandom(8 * 4096))


def test_invalid_file_prevents_startup(open_store: OpenStore, data_dir: Path) -> None:
    (data_dir / "db").mkdir(parents=True)
    (data_dir / "db" / "anvilmq.db").write_bytes(b"no database" * 1_000)
    rejection = startup_error(open_store())
    assert rejection.reason == "database_unusable"
    assert "restore it from a backup" in rejection.message


@pytest.mark.parametrize("left", ["empty", "missing"])
def test_lost_database_is_not_recreated(
    store: StoreDriver, open_store: OpenStore, data_dir: Path, left: str
) -> None:
    store.add_one()
    store.store.stop()
    path = data_dir / volume.DATABASE
    path.unlink()
    if left == "empty":
        path.touch()
    rejection = startup_error(open_store())
    assert rejection.reason == "database_lost"
    assert left in rejection.message
    assert str(path) in rejection.message
    assert not path.exists() or path.stat().st_size == 0


def test_interrupted_first_start_can_be_retried(open_store: OpenStore, data_dir: Path) -> None:
    volume.prepare(data_dir)
    (data_dir / volume.LOCK_FILE).write_text("process 1 on node")
    (data_dir / volume.DATABASE).touch()
    store = open_store()
    store.start()
    store.stop()


def test_file_locked_by_another_program_prevents_startup(
    store: StoreDriver, open_store: OpenStore, data_dir: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    store.store.stop()
    quick = tuple(
        (name, 0, 0) if name == "busy_timeout" else (name, value, got)
        for name, value, got in file_database.PRAGMAS
    )
    monkeypatch.setattr(file_database, "PRAGMAS", quick)
    with opened(data_dir) as other:
        other.execute("BEGIN IMMEDIATE")
        rejection = startup_error(open_store())
        other.execute("ROLLBACK")
    assert rejection.reason == "database_in_use"


@pytest.mark.parametrize(
    ("error", "reason"),
    [
        (errors.StorageFull("full"), "storage_full"),
        (errors.StorageIO("no"), "storage_failing"),
        (errors.Busy("locked"), "database_in_use"),
        (errors.Corrupt("malformed"), "database_unusable"),
        (errors.StoreError("what"), "database_unusable"),
    ],
)
def test_store_errors_map_to_startup_reasons(error: errors.StoreError, reason: str) -> None:
    assert FileDatabase(Path("/data")).startup_error(error).reason == reason


def test_failed_start_releases_the_directory(open_store: OpenStore, data_dir: Path) -> None:
    (data_dir / "db").mkdir(parents=True)
    (data_dir / "db" / "anvilmq.db").write_bytes(b"no database" * 1_000)
    startup_error(open_store())
    (data_dir / "db" / "anvilmq.db").unlink()
    open_store().start()


def test_stop_is_safe_before_start_and_when_repeated(open_store: OpenStore) -> None:
    store = open_store()
    store.stop()
    store.start()
    store.stop()
    store.stop()
    store.abandon()
    with pytest.raises(errors.StoreError, match="not open"):
        store.begin(1)


def test_stop_checkpoints_and_removes_the_wal(store: StoreDriver, data_dir: Path) -> None:
    store.add_one()
    store.store.stop()
    assert [path.name for path in (data_dir / "db").iterdir()] == ["anvilmq.db"]


@rule("8")
def test_abandon_leaves_the_wal_untouched(store: StoreDriver, data_dir: Path) -> None:
    store.add_one()
    log = (data_dir / "db" / "anvilmq.db-wal").stat()
    store.store.abandon()
    store.store.stop()
    gc.collect()
    assert (data_dir / "db" / "anvilmq.db-wal").stat() == log


@rule("1.5")
def test_start_returns_leases_timers_and_counts(store: StoreDriver) -> None:
    store.add(new_job(), new_job("post", delay_ms=7_000, expires_after_ms=9_000), new_job("done"))
    store.settle(complete(store.start("done")))
    running, released = store.start(), store.add_one()
    store.settle(bundles.release(store.start(), delay_ms=500))
    now = store.now_ms
    result = store.reopen()
    assert [lease.token for lease in result.leases] == [running.token]
    assert store.timers("parked") == [(released.number, now + 500)]
    assert store.timers("expiring") == [(2, now + 9_000)]
    assert result.queues == {"mail": None, "post": now + 7_000, "done": None}
    assert result.counts == {
        ("mail", State.ACTIVE): 1, ("mail", State.DELAYED): 1, ("post", State.DELAYED): 1, ("done", State.COMPLETED): 1
    }  # fmt: skip
    assert store.store.violations() == []


@rule("8")
def test_wrong_stored_count_does_not_block_commits(store: StoreDriver, data_dir: Path) -> None:
    store.add(new_job(), new_job())
    store.store.stop()
    with opened(data_dir) as file:
        file.execute("UPDATE events SET bookkeeping = NULL")
    store.reopen()
    assert store.settle_one(complete(store.start())) is State.COMPLETED
    assert store.store.counts() == {("mail", State.COMPLETED): 1}


def test_io_error_on_a_full_volume_is_reported_as_a_full_volume(tmp_path):
    database = FileDatabase(tmp_path, free_space=lambda _: (0, 1 << 30))
    assert database.startup_error(errors.StorageIO("disk I/O error")).reason == "storage_full"
