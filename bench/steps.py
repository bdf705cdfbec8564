"""Counts SQLite virtual machine steps, a measure of work that does not depend on machine load."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from unittest import mock

from anvilmq_broker.store.db.protocol import Row, Scalar
from anvilmq_broker.store.db.sqlite.connection import Connection


class Steps:
    def __init__(self) -> None:
        self.total = 0


@contextmanager
def counted() -> Iterator[Steps]:
    """Count the steps of every statement that runs inside the block."""
    steps = Steps()

    def execute(self: Connection, sql: str, args: Sequence[Scalar] = ()) -> list[Row]:
        # sqlite_stmt lists a statement only while its cursor is alive.
        cursor = self._inner.execute(sql, tuple(args))
        rows: list[Row] = cursor.fetchall() or []
        results = self._inner.execute(
            "SELECT nstep FROM sqlite_stmt WHERE sql = ?", (sql,)
        ).fetchall()
        steps.total += sum(row[0] for row in results)
        del cursor
        return rows

    with mock.patch.object(Connection, "execute", execute):
        yield steps
