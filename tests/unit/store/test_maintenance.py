"""Checkpoints, free space monitoring and recovery from a full volume."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from anvilmq_broker.domain import errors
from anvilmq_broker.domain.messages.adding import AddJobs
from anvilmq_broker.domain.state import State
from anvilmq_broker.store.db.libsql import maintenance, volume
from anvilmq_broker.store.db.sqlite.connection import Connection
from anvilmq_broker.store.store import SqlStore
from tests.support.bundles import complete, new_job
from tests.support.clock import FakeClock
from tests.support.rules import rule
from tests.support.store_driver import StoreDriver
from tests.unit.store.conftest import OpenStore

MIB = 1 << 20


def log_bytes(data_dir: Path) -> int:
    log = data_dir / "db" / "anvilmq.db-wal"
    return log.stat().st_size if log.exists() else 0


class Space:
    """A fake free space probe that counts its calls."""

    def __init__(self) -> None:
        self.free = 50 << 30
        self.total = 100 << 30
        self.asked = 0

    def __call__(self, data_dir: Path) -> tuple[int, int]:
        self.asked += 1
        return self.free, self.total


@pytest.fixture
def space() -> Space:
    """A half-empty 100 GiB volume, on which the store requires 2 GiB of free space."""
    return Space()


@pytest.fixture
def store_with_ballast(
    open_store: OpenStore, clock: FakeClock, space: Space
) -> Iterator[StoreDriver]:
    driver = StoreDriver(lambda: open_store(free_space=space, ballast_bytes=MIB), clock)
    yield driver
    assert driver.store.violations() == []


def test_wal_size_is_bounded_under_load(store: StoreDriver, data_dir: Path) -> None:
    sizes = []
    for _ in range(100):
        store.add(*(new_job(data=b"x" * 500) for _ in range(100)))
        store.settle(*map(complete, store.claim(100)))
        store.store.maintain(idle=False)
        sizes.append(log_bytes(data_dir))
    assert max(sizes) < maintenance.PASSIVE_AT + maintenance.PASSIVE_AT
    # The page count varies slightly between checkpoints.
    assert sizes[-1] <= 1.02 * max(sizes[:75])
    assert store.store.counts() == {("mail", State.COMPLETED): 10_000}


def test_oversized_wal_is_truncated(
    store: StoreDriver, data_dir: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(maintenance, "TRUNCATE_AT", 4 * MIB)
    for _ in range(20):
        store.add_one(data=b"x" * MIB)
    assert log_bytes(data_dir) > 16 * MIB
    store.store.maintain(idle=False)
    assert log_bytes(data_dir) == 0


def test_idle_store_truncates_an_unusually_large_wal_once_its_reader_has_finished(
    store: StoreDriver, data_dir: Path
) -> None:
    store.store.database.is_being_copied = True
    for _ in range(10):
        store.add_one(data=b"x" * MIB)
    store.store.maintain(idle=False)
    store.store.maintain(idle=True)
    assert log_bytes(data_dir) > 10 * MIB
    store.store.database.is_being_copied = False
    store.store.maintain(idle=True)
    assert log_bytes(data_dir) == 0


def test_idle_store_keeps_its_wal_and_runs_no_statements(
    store: StoreDriver, data_dir: Path, clock: FakeClock
) -> None:
    store.add_one()
    size = log_bytes(data_dir)
    clock.advance(60_000)
    calls = recorded(store.store)
    store.store.maintain(idle=True)
    assert calls == []
    assert log_bytes(data_dir) == size > 0


def recorded(store: SqlStore) -> list[str]:
    """Return a list that collects every statement run from now on."""
    connection = store.database.connection
    calls: list[str] = []
    execute = connection.execute

    def note(sql: str, args: Any = ()) -> Any:
        calls.append(sql)
        return execute(sql, args)

    connection.execute = note
    return calls


def test_adds_require_minimum_free_space(store_with_ballast: StoreDriver, space: Space) -> None:
    assert store_with_ballast.store.accepts_adds()
    _, reusable = maintenance.page_usage(store_with_ballast.store.database.connection)
    space.free = volume.floor_bytes(space.total) - reusable - 1
    store_with_ballast.clock.advance(1_000)
    assert not store_with_ballast.store.accepts_adds()
    space.free += 1
    store_with_ballast.clock.advance(1_000)
    assert store_with_ballast.store.accepts_adds()


def test_free_space_is_checked_every_second_and_every_16_mib(
    store_with_ballast: StoreDriver, space: Space
) -> None:
    store_with_ballast.store.accepts_adds()
    asked = space.asked
    store_with_ballast.clock.advance(999)
    store_with_ballast.store.accepts_adds()
    assert space.asked == asked
    for _ in range(17):
        store_with_ballast.add_one(data=b"x" * MIB)
    store_with_ballast.store.accepts_adds()
    assert space.asked == asked + 1
    store_with_ballast.clock.advance(1_000)
    store_with_ballast.store.accepts_adds()
    assert space.asked == asked + 2


@rule("1.12")
def test_free_pages_count_as_free_space(store_with_ballast: StoreDriver, space: Space) -> None:
    store_with_ballast.add(*(new_job(data=b"x" * MIB) for _ in range(8)))
    store_with_ballast.settle(*map(complete, store_with_ballast.claim(8)))
    space.free = volume.floor_bytes(space.total) - 8 * MIB
    store_with_ballast.clock.advance(1_000)
    assert not store_with_ballast.store.accepts_adds()
    store_with_ballast.clock.advance(90_000_000)
    assert store_with_ballast.prune_all() == 8
    assert store_with_ballast.store.accepts_adds()


def fill_up(store: SqlStore) -> Connection:
    """Prevent the database file from growing."""
    connection = store.database.connection
    pages = connection.execute("PRAGMA page_count")[0][0]
    connection.execute(f"PRAGMA max_page_count = {pages}")
    return connection


def add(store: StoreDriver, size: int) -> Any:
    """Begin a batch, and return it with a function that adds a job of the given size."""
    batch = store.store.begin(store.now_ms)
    return batch, lambda: batch.apply([AddJobs([new_job(data=b"x" * size)])], lambda _: None)


@rule("8")
def test_batch_that_fills_the_disk_changes_nothing(store_with_ballast: StoreDriver) -> None:
    job = store_with_ballast.add_one()
    before = store_with_ballast.rows()
    fill_up(store_with_ballast.store)
    batch, apply = add(store_with_ballast, 200_000)
    with pytest.raises(errors.StorageFull):
        apply()
    batch.rollback()
    assert store_with_ballast.rows() == before
    assert store_with_ballast.settle_one(complete(store_with_ballast.start())) is State.COMPLETED
    assert store_with_ballast.state(job) is State.COMPLETED
    assert store_with_ballast.store.violations() == []


@rule("8")
def test_rollback_is_safe_after_an_automatic_rollback(store_with_ballast: StoreDriver) -> None:
    batch, apply = add(store_with_ballast, 1)
    apply()
    # Simulate the automatic rollback that SQLite performs when the disk is full.
    store_with_ballast.store.database.connection.execute("ROLLBACK")
    batch.rollback()
    assert store_with_ballast.add_one().number == 1


def test_full_volume_releases_the_ballast(
    open_store: OpenStore, clock: FakeClock, space: Space, data_dir: Path
) -> None:
    warnings: list[str] = []
    store = StoreDriver(
        lambda: open_store(free_space=space, ballast_bytes=MIB, warn=warnings.append), clock
    )
    store.store.accepts_adds()
    assert (data_dir / volume.BALLAST_FILE).exists()
    fill_up(store.store)
    batch, apply = add(store, 200_000)
    with pytest.raises(errors.StorageFull):
        apply()
    batch.rollback()
    assert not (data_dir / volume.BALLAST_FILE).exists()
    assert "the volume is full" in warnings[0]
    assert not store.store.accepts_adds()


def test_ballast_is_created_when_space_allows(
    store_with_ballast: StoreDriver, space: Space, data_dir: Path
) -> None:
    space.free = volume.floor_bytes(space.total) + volume.MIN_FREE_FOR_BALLAST - 1
    store_with_ballast.store.accepts_adds()
    assert not (data_dir / volume.BALLAST_FILE).exists()
    space.free += 1
    store_with_ballast.clock.advance(1_000)
    store_with_ballast.store.accepts_adds()
    assert (data_dir / volume.BALLAST_FILE).stat().st_size == MIB


def test_startup_releases_the_ballast_when_space_is_low(
    open_store: OpenStore, clock: FakeClock, space: Space, data_dir: Path
) -> None:
    volume.prepare(data_dir)
    volume.Ballast(data_dir, MIB).create()
    space.free = volume.MIN_FREE_TO_START - 1
    StoreDriver(lambda: open_store(free_space=space, ballast_bytes=MIB), clock)
    assert not (data_dir / volume.BALLAST_FILE).exists()


def test_checkpoint_is_postponed_on_a_full_disk(open_store: OpenStore, clock: FakeClock) -> None:
    warnings: list[str] = []
    store = StoreDriver(lambda: open_store(warn=warnings.append), clock)
    for _ in range(4):
        store.add_one(data=b"x" * MIB)
    connection = store.store.database.connection
    execute = connection.execute

    def full(sql: str, args: Any = ()) -> Any:
        if "wal_checkpoint" in sql:
            raise errors.StorageFull("database or disk is full")
        return execute(sql, args)

    connection.execute = full
    store.store.maintain(idle=False)
    connection.execute = execute
    assert "a checkpoint failed" in warnings[0]
    assert not store.store.accepts_adds()
    assert store.start().number == 1


def test_a_batch_that_cannot_begin_leaves_no_transaction(store: StoreDriver) -> None:
    connection = store.store.database.connection
    execute = connection.execute

    def failing(sql: str, args: Any = ()) -> Any:
        if "FROM engine" in sql:
            raise errors.StorageFull("database or disk is full")
        return execute(sql, args)

    connection.execute = failing
    with pytest.raises(errors.StorageFull):
        store.store.begin(store.now_ms)
    connection.execute = execute
    assert store.add_one().number == 1
