"""The in-memory database."""

import atexit
import functools
import weakref
from collections.abc import Callable

from anvilmq_broker.store.db.sqlite.connection import Connection
from anvilmq_broker.store.db.sqlite.database import SqliteDatabase
from anvilmq_broker.store.db.sqlite.stdlib import StdlibConnection


class MemoryDatabase(SqliteDatabase):
    """Keeps its connection, and therefore its data, from `close` to the next `open`."""

    def __init__(self, connect: Callable[[str], Connection] = StdlibConnection) -> None:
        super().__init__(connect(":memory:"))
        self.execute("PRAGMA foreign_keys = ON")
        weakref.finalize(self, self.connection.close)

    def open(self) -> int:
        # Applications open one for each of their tests, and copying the schema is much faster than
        # migrating.
        if isinstance(self.connection, StdlibConnection) and self.schema_version() == 0:
            _migrated().copy_to(self.connection)
        return super().open()

    def close(self) -> None:
        self.rollback()


@functools.cache
def _migrated() -> StdlibConnection:
    SqliteDatabase(connection := StdlibConnection(":memory:")).open()
    atexit.register(connection.close)
    return connection
