"""Counts the SQLite virtual machine steps of each statement that the store runs."""

from collections.abc import Sequence
from typing import Any

from anvilmq_broker.store.db.sqlite import dialect
from anvilmq_broker.store.db.sqlite.connection import Connection

_STEPS = "SELECT nstep FROM sqlite_stmt WHERE sql = ?"


class StepRecorder:
    """Wraps a connection and records the step count of each named or generated statement."""

    def __init__(self, inner: Connection) -> None:
        self._connection = inner
        self._names = {
            text: name
            for name, result in dialect.load().items()
            for text in (result.text, result.single)
        }
        self.recorded: list[tuple[str, int]] = []

    def __getattr__(self, name: str) -> Any:
        return getattr(self._connection, name)

    def execute(self, sql: str, args: Sequence[Any] = ()) -> list[Any]:
        """Run the statement and read its step count, which exists only while the cursor does."""
        # sqlite3 caches statements, so their counts include earlier runs.
        earlier = [] if self.driver == "libsql" else self._connection.execute(_STEPS, (sql,))
        cursor = self._connection._inner.execute(sql, tuple(args))
        rows = cursor.fetchall() or []
        if sql in self._names or sql.startswith("INSERT INTO job"):
            ((steps,),) = self._connection.execute(_STEPS, (sql,))
            self.recorded.append(
                (self._names.get(sql, sql), steps - sum(count for (count,) in earlier))
            )
        return rows
