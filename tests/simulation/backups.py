"""Backs up and restores the simulated broker's database."""

import tempfile
from contextlib import closing
from functools import cache
from pathlib import Path

from anvilmq_broker.backup.create import create_backup
from anvilmq_broker.backup.salvage import salvage
from anvilmq_broker.backup.verify import verify
from anvilmq_broker.store.db.libsql import volume
from anvilmq_broker.store.db.libsql.database import FileDatabase
from anvilmq_broker.store.db.sqlite.memory import MemoryDatabase
from anvilmq_broker.store.db.sqlite.stdlib import StdlibConnection
from anvilmq_broker.store.db.sqlite.tables import SqliteTables
from tests.support.rng import SeededRandom


def check_backup(world, *, with_salvage):
    """Make a real backup and verify it. PostgreSQL has its own backups, so only its invariants are
    checked.

    With `with_salvage`, also check that salvage finds no damage in the database and saves every
    job.
    """
    database = world.store.database
    if not isinstance(database, MemoryDatabase | FileDatabase):
        world.check_health()
        return
    with tempfile.TemporaryDirectory(prefix="anvilmq-") as directory:
        backups, data_dir = (
            str(Path(directory, "backups")),
            getattr(database, "data_dir", Path(directory, "data")),
        )
        if isinstance(database, MemoryDatabase):
            (data_dir / volume.DATABASE).parent.mkdir(parents=True)
            # VACUUM INTO would discard the compiled statements, which the next seed reuses.
            with closing(StdlibConnection(data_dir / volume.DATABASE)) as file:
                database.connection.copy_to(file)
        create_backup(data_dir, backups, now_ms=world.clock.wall_ms())
        verified = verify(backups)
        if with_salvage and isinstance(database, MemoryDatabase):
            salvaged = salvage(data_dir, backups, now_ms=world.clock.wall_ms(), rng=SeededRandom())
            assert (salvaged.damaged_tables, salvaged.lost_jobs, salvaged.job_count) == (
                [],
                [],
                verified.job_count,
            ), salvaged
    assert verified.inconsistencies == [], verified
    assert [(verified.job_count,)] == world.select("SELECT count(*) FROM jobs")


def dump(database):
    """Return the rows of every table."""
    return {
        table: database.execute(f"SELECT {table.column_list} {table.from_clause}")
        for table in _tables()
    }


def load(database, rows_by_table):
    """Replace the data of an open database with a dump."""
    database.begin()
    for table in reversed(rows_by_table):
        database.execute(f"DELETE {table.from_clause}")
    for table, rows in rows_by_table.items():
        if rows:
            values = ", ".join(
                f"({', '.join(_literal(database, value) for value in row)})" for row in rows
            )
            database.execute(f'INSERT INTO "{table.name}" ({table.column_list}) VALUES {values}')
    database.commit()


def _literal(database, value):
    if isinstance(value, bytes):
        return (
            f"x'{value.hex()}'"
            if isinstance(database, MemoryDatabase | FileDatabase)
            else f"'\\x{value.hex()}'"
        )
    if isinstance(value, str):
        return "'" + value.replace("'", "''") + "'"
    return "NULL" if value is None else str(value)


@cache
def _tables():
    with closing(MemoryDatabase()) as database:
        database.open()
        return SqliteTables(database).discover()
