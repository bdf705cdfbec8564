"""Lends out in-memory databases, because compiling the statements again is a large part of a short
test's cost.
"""

import copy
from collections.abc import Iterator
from contextlib import contextmanager

from anvilmq_broker.store.db.sqlite.memory import MemoryDatabase


class _Reusable:
    """A migrated database that can be returned to its initial state."""

    def __init__(self) -> None:
        self.database = MemoryDatabase()
        self.database.open()
        # The queues come last, because other rows refer to them.
        tables = self.database.execute(
            "SELECT name FROM sqlite_schema WHERE type = 'table' ORDER BY name = 'queues'"
        )
        self._initial_rows = {
            table: self.database.execute(f"SELECT * FROM {table}") for (table,) in tables
        }
        self._initial_configuration = self._configuration()

    def is_reconfigured(self) -> bool:
        return self._configuration() != self._initial_configuration

    def reset(self) -> None:
        self.database.begin()
        for table, rows in self._initial_rows.items():
            self.database.execute(f"DELETE FROM {table}")
            for row in rows:
                placeholders = ", ".join("?" * len(row))
                self.database.connection.execute(
                    f"INSERT INTO {table} VALUES ({placeholders})", row
                )
        self.database.commit()

    def _configuration(self) -> list[object]:
        pragmas = ("schema_version", "temp.schema_version", "user_version", "max_page_count")
        return [self.database.execute(f"PRAGMA {pragma}") for pragma in pragmas]


_unused: list[_Reusable] = []


@contextmanager
def database() -> Iterator[MemoryDatabase]:
    """Yield an empty database with the current schema. Stop its users before the block ends."""
    reusable = _unused.pop() if _unused else _Reusable()
    # The borrower gets copies of the Python objects, so that it can replace their methods.
    borrowed = copy.copy(reusable.database)
    borrowed.connection = copy.copy(reusable.database.connection)
    yield borrowed
    reusable.database.rollback()
    if not reusable.is_reconfigured():
        reusable.reset()
        _unused.append(reusable)
