"""Schema migrations."""

import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from anvilmq_broker.domain.errors import Corrupt, StartupError, StorageFull, StoreError
from anvilmq_broker.store.db import migrations
from anvilmq_broker.store.db.conversions import paging
from anvilmq_broker.store.db.libsql import drivers
from anvilmq_broker.store.db.migrations import Migration
from anvilmq_broker.store.db.protocol import Database
from anvilmq_broker.store.db.sqlite.connection import Connection
from anvilmq_broker.store.db.sqlite.database import SqliteDatabase
from tests.support.store_driver import StoreDriver
from tests.unit.store.conftest import OpenStore

SCHEMA = "SELECT type, name, sql FROM sqlite_schema ORDER BY type, name"
ALLOWED_IN_STEPS = {
    "anvilmq_broker.store.db.conversions",
    "anvilmq_broker.store.db.protocol",
    # These calculate the times and dates of ticks.
    "anvilmq_broker.domain.schedules",
    "anvilmq_broker.domain.schedules.schedule",
}
FIRST = Migration(1, "first", ("CREATE TABLE a (x INTEGER) STRICT", "INSERT INTO a VALUES (1)"))
SECOND = Migration(2, "second", ("ALTER TABLE a ADD COLUMN y INTEGER", "UPDATE a SET y = x + 1"))
FAILING = Migration(
    3,
    "failing",
    ("UPDATE a SET y = 7", "CREATE TABLE b (x INTEGER)", "INSERT INTO a VALUES ('no', 'number')"),
)


@pytest.fixture
def connection(tmp_path: Path) -> Iterator[Connection]:
    opened = drivers.connect(tmp_path / "t.db")
    yield opened
    opened.close()


def test_migrations_are_numbered_consecutively() -> None:
    steps = migrations.load("sqlite")
    assert [step.version for step in steps] == list(range(1, len(steps) + 1))
    assert all(step.statements or step.convert for step in steps)


def test_incremental_migration_matches_a_new_database(
    connection: Connection, store: StoreDriver, data_dir: Path
) -> None:
    for step in migrations.load("sqlite"):
        migrations.migrate(SqliteDatabase(connection), migrations.load("sqlite")[: step.version])
    schema = connection.execute(SCHEMA)
    store.store.stop()
    fresh = drivers.connect(data_dir / "db" / "anvilmq.db")
    assert fresh.execute(SCHEMA) == schema
    fresh.close()


def test_every_table_is_strict_with_a_named_key_and_named_checks(connection: Connection) -> None:
    migrations.migrate(SqliteDatabase(connection), migrations.load("sqlite"))
    tables = connection.execute(
        "SELECT name, sql FROM sqlite_schema WHERE type = 'table' AND name NOT LIKE 'sqlite%'"
    )
    assert len(tables) > 10
    for name, sql in tables:
        assert sql.endswith("STRICT"), name
        assert "PRIMARY KEY" in sql, name
        assert sql.count("CHECK (") == sql.count("CONSTRAINT ") - sql.count(" UNIQUE ("), name
        assert "REAL" not in sql, name


def test_only_pending_migrations_are_applied(connection: Connection) -> None:
    assert migrations.migrate(SqliteDatabase(connection), [FIRST]) == 1
    connection.execute("UPDATE a SET x = 5")
    assert migrations.migrate(SqliteDatabase(connection), [FIRST, SECOND]) == 2
    assert migrations.migrate(SqliteDatabase(connection), [FIRST, SECOND]) == 2
    assert SqliteDatabase(connection).schema_version() == 2
    assert connection.execute("SELECT x, y FROM a") == [(5, 6)]


def test_failed_migration_also_undoes_the_others_of_its_upgrade(connection: Connection) -> None:
    database = SqliteDatabase(connection)
    migrations.migrate(database, [FIRST])
    with pytest.raises(
        StartupError, match="from schema 1, because the migration failing"
    ) as caught:
        migrations.migrate(database, [FIRST, SECOND, FAILING])
    assert caught.value.reason == "schema_upgrade_failed"
    assert not connection.in_transaction
    assert database.schema_version() == 1
    assert connection.execute("SELECT * FROM a") == [(1,)]
    assert connection.execute("SELECT name FROM sqlite_schema WHERE name = 'b'") == []


@pytest.mark.parametrize(
    ("error", "reported"),
    [
        (KeyError("day"), StartupError),
        (StoreError("no such column"), StartupError),
        (StorageFull("the disk is full"), StorageFull),
        (Corrupt("a page is malformed"), Corrupt),
    ],
)
def test_only_a_fault_of_the_migration_is_blamed_on_it(connection: Connection, error, reported):
    def fail(db: Database) -> None:
        raise error

    database = SqliteDatabase(connection)
    migrations.migrate(database, [FIRST])
    with pytest.raises(reported):
        migrations.migrate(database, [FIRST, SECOND, Migration(3, "failing", (), fail)])
    assert database.schema_version() == 1


def test_newer_schema_is_rejected_and_left_unchanged(connection: Connection) -> None:
    connection.execute("CREATE TABLE future (x)")
    connection.execute("PRAGMA user_version = 9")
    with pytest.raises(
        StartupError, match="has schema 9, but this broker supports up to 2"
    ) as caught:
        migrations.migrate(SqliteDatabase(connection), [FIRST, SECOND])
    assert caught.value.reason == "schema_too_new"
    assert connection.execute("SELECT name FROM sqlite_schema") == [("future",)]


def test_rejecting_a_newer_schema_preserves_jobs(
    open_store: OpenStore, store: StoreDriver, data_dir: Path
) -> None:
    job = store.add_one()
    store.store.stop()
    set_version(data_dir, 77)
    with pytest.raises(StartupError, match="has schema 77"):
        open_store().start()
    set_version(data_dir, migrations.load("sqlite")[-1].version)
    store.reopen()
    assert store.exists(job)


def set_version(data_dir: Path, version: int) -> None:
    connection = drivers.connect(data_dir / "db" / "anvilmq.db")
    connection.execute(f"PRAGMA user_version = {version}")
    connection.close()


def test_python_step_runs_after_the_sql_and_sees_every_row_once(connection: Connection) -> None:
    def double(db: Database) -> None:
        select = "SELECT id, x FROM a WHERE id > ? ORDER BY id LIMIT ?"
        for number, x in paging.rows(db, select, page=2):
            db.execute("UPDATE a SET x = ? WHERE id = ?", 2 * x, number)

    create = "CREATE TABLE a (id INTEGER PRIMARY KEY, x INTEGER) STRICT"
    fill = "INSERT INTO a (x) VALUES (1), (2), (3), (4), (5)"
    migrations.migrate(SqliteDatabase(connection), [Migration(1, "first", (create, fill), double)])
    assert connection.execute("SELECT x FROM a") == [(2,), (4,), (6,), (8,), (10,)]


def test_python_steps_have_migrations_and_use_no_current_layout() -> None:
    files = sorted(Path(paging.__file__).parent.glob("m*.py"))
    converting = [step.name for step in migrations.load("sqlite") if step.convert]
    assert [f"{file.stem.removeprefix('m')}.sql" for file in files] == converting
    for file in files:
        source = file.read_text()
        imported = set(re.findall(r"(?m)^\s*(?:from|import) (anvilmq_broker\S*)", source))
        assert imported <= ALLOWED_IN_STEPS, file.name
        assert not re.search(r"\bdb\.(run|scalar|insert)", source), file.name
