"""The connection that uses the libsql package. DESIGN.md lists its workarounds for the driver."""

import threading
from collections.abc import Sequence
from typing import Any, Final

import libsql

from anvilmq_broker.domain.errors import Corrupt, StartupError
from anvilmq_broker.store.db.protocol import Row, Scalar
from anvilmq_broker.store.db.sqlite.connection import Connection

KNOWN_SOURCE_IDS: Final = frozenset(
    {"2024-01-30 16:01:20 e876e51a0ed5c5b3126f52e532044363a014bc594cfefa87ffb5b82257ccalt1"}
)
"""The SQLite builds embedded in the libsql versions that have been tested."""


class LibsqlConnection(Connection):
    """A libsql connection in autocommit mode. Only the thread that opened a file may use it."""

    driver = "libsql"
    _driver_error = ValueError

    def _connect(self, path: str) -> Any:
        self._thread = None if path == ":memory:" else threading.get_ident()
        connection = libsql.connect(path, isolation_level=None)
        # libsql closes its handle twice, which can crash the process, unless a statement outlives
        # the connection.
        self._last_statement = connection.execute("SELECT sqlite_source_id()")
        ((source_id,),) = self._last_statement.fetchall()
        if source_id not in KNOWN_SOURCE_IDS:
            connection.close()
            raise StartupError(
                "driver_unknown",
                f"the installed libsql package embeds an untested SQLite build ({source_id}): install the libsql "
                "version that AnvilMQ pins",
            )
        return connection

    def close(self) -> None:
        super().close()
        self._last_statement = None

    def _fetch(self, sql: str, args: Sequence[Scalar]) -> list[Row]:
        if threading.get_ident() != self._thread and self._thread is not None:
            raise RuntimeError("the connection belongs to another thread")
        try:
            # libsql returns None for a statement that has no result columns.
            return self._inner.execute(sql, tuple(args)).fetchall() or []
        except BaseException as error:
            if type(error).__name__ != "PanicException":
                raise
            # libsql panics when the file contains invalid UTF-8.
            raise Corrupt(f"libsql panicked: {error}") from error
