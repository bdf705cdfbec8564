"""Discovers, reads and writes whole SQLite tables."""

from collections.abc import Generator, Iterable, Sequence
from graphlib import TopologicalSorter
from itertools import chain, islice
from typing import Final

from anvilmq_broker.store.db.protocol import Database, Row
from anvilmq_broker.store.db.sqlite.database import SqliteDatabase
from anvilmq_broker.store.db.sqlite.stdlib import StdlibConnection
from anvilmq_broker.store.db.tables import Table

_ROWS_PER_COMMIT: Final = 10_000
"""Limits the growth of the write-ahead log."""


class SqliteTables:
    """Implements TableAccess. It needs the sqlite3 driver, because libsql cannot bind every 64-bit
    integer.
    """

    def __init__(self, db: SqliteDatabase) -> None:
        assert isinstance(db.connection, StdlibConnection)
        self.db: Database = db
        self._connection = db.connection
        db.execute("PRAGMA wal_autocheckpoint = 1000")
        # A commit of many rows may not fit in memory, and this class uses no savepoints.
        db.execute("PRAGMA cache_spill = ON")

    def discover(self) -> list[Table]:
        """Return all tables, each after the tables that it references."""
        query = self._connection.execute
        order = TopologicalSorter[str]()
        table_names = query(
            "SELECT name FROM sqlite_schema WHERE type = 'table' AND name NOT GLOB 'sqlite_*'"
        )
        for (name,) in table_names:
            parents = query('SELECT "table" FROM pragma_foreign_key_list(?)', (name,))
            order.add(name, *(parent for (parent,) in parents if parent != name))
        return [
            Table(
                name,
                *zip(*query("SELECT name, type FROM pragma_table_info(?)", (name,)), strict=True),
            )
            for name in order.static_order()
        ]

    def read(self, table: Table) -> Generator[Row]:
        return self._connection.stream(f"SELECT {table.column_list} {table.from_clause}")

    def clear(self, tables: Sequence[Table]) -> None:
        # Without these two features, SQLite frees a table's pages instead of copying each one to
        # the log.
        self.db.execute("PRAGMA secure_delete = OFF")
        self.db.execute("PRAGMA foreign_keys = OFF")
        for table in reversed(tables):
            self.db.execute(f"DELETE {table.from_clause}")
        self.db.execute("PRAGMA foreign_keys = ON")

    def write(self, table: Table, rows: Iterable[Row]) -> None:
        placeholders = ", ".join("?" * len(table.columns))
        sql = f'INSERT INTO "{table.name}" ({table.column_list}) VALUES ({placeholders})'  # noqa: S608 - schema names
        remaining = iter(rows)
        for first in remaining:
            self.db.begin()
            self._connection.execute_many(
                sql, chain([first], islice(remaining, _ROWS_PER_COMMIT - 1))
            )
            self.db.commit()

    def last_scheduler_id(self) -> int:
        ((last_id,),) = self.db.execute(
            "SELECT max(seq) FROM sqlite_sequence WHERE name = 'schedulers'"
        )
        return last_id or 0

    def restore_id_generators(self, last_scheduler_id: int) -> None:
        self.db.execute("DELETE FROM sqlite_sequence WHERE name = 'schedulers'")
        self._connection.execute(
            "INSERT INTO sqlite_sequence VALUES ('schedulers', ?)", (last_scheduler_id,)
        )
