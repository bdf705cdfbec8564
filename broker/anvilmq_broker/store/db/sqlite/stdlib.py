"""The connection that uses the standard library's sqlite3 module."""

import sqlite3
from collections.abc import Generator, Iterable, Sequence
from contextlib import closing
from functools import cache
from typing import Final

from anvilmq_broker.domain.errors import StartupError
from anvilmq_broker.store.db.driver_choice import LIBSQL_PROBE
from anvilmq_broker.store.db.protocol import Row, Scalar
from anvilmq_broker.store.db.sqlite.connection import Connection, translate

MIN_SQLITE_VERSION: Final = (3, 38)
"""The first version with the ->> operator."""


@cache
def is_libsql() -> bool:
    """Return whether the sqlite3 module is linked to libSQL.

    This tries an extension to the SQL syntax, because a patched SQLite can report the same source
    ID as libSQL.
    """
    with closing(sqlite3.connect(":memory:")) as connection:
        try:
            connection.execute(LIBSQL_PROBE)
        except sqlite3.OperationalError:
            return False
    return True


class StdlibConnection(Connection):
    """A sqlite3 connection in autocommit mode."""

    _driver_error = sqlite3.Error

    def stream(self, sql: str) -> Generator[Row]:
        """Yield the rows of a query without loading them all into memory."""
        try:
            yield from self._inner.execute(sql)
        except sqlite3.Error as error:
            raise translate(error) from error

    def execute_many(self, sql: str, rows: Iterable[Row]) -> None:
        """Run a statement once for each row of arguments."""
        try:
            self._inner.executemany(sql, rows)
        except sqlite3.Error as error:
            raise translate(error) from error

    def copy_to(self, target: StdlibConnection) -> None:
        """Replace the target's database with a copy of this one."""
        self._inner.backup(target._inner)

    def _connect(self, path: str) -> sqlite3.Connection:
        if sqlite3.sqlite_version_info < MIN_SQLITE_VERSION:
            raise StartupError(
                "driver_unknown",
                f"SQLite 3.38 or later is required, but this Python uses {sqlite3.sqlite_version}: use a Python build "
                "with a newer SQLite, such as one from `uv python install`",
            )
        self.driver = "sqlite3+libsql" if is_libsql() else "sqlite3"
        # Injected instrumentation makes `connect` return a proxy, which `backup` rejects.
        return sqlite3.Connection(
            path, isolation_level=None, check_same_thread=False, cached_statements=512, uri=True
        )

    def _fetch(self, sql: str, args: Sequence[Scalar]) -> list[Row]:
        connection: sqlite3.Connection = self._inner
        return connection.execute(sql, args).fetchall()
