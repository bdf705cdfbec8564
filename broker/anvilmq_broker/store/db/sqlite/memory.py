"""The in-memory database."""

from __future__ import annotations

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

    def close(self) -> None:
        self.rollback()
