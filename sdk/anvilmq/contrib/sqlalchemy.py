"""Add jobs together with a SQLAlchemy transaction."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator, Sequence
from typing import Any, Final, TypeVar, Unpack

import sqlalchemy as sa
from sqlalchemy import event
from sqlalchemy.orm import Session, SessionTransaction, scoped_session
from sqlalchemy.util import await_only
from sqlalchemy.util.concurrency import in_greenlet

from anvilmq import outbox
from anvilmq.app import Anvil
from anvilmq.durations import Duration
from anvilmq.jobs import JobRef
from anvilmq.options import AddOptions, SpecOptions

__all__ = ["Outbox", "add_on_commit"]

A = TypeVar("A")

_PENDING: Final = "anvilmq_pending_adds"
_MAX_JOB_BYTES: Final = 16 << 20


class Outbox:
    """A table that stores jobs inside your transactions.

    Args:
        metadata: The metadata to define the table in, so that `create_all` and Alembic create it.
        name: The table's name.

    Attributes:
        table: The table. A row's `error` column is set if the broker has rejected its job.
    """

    def __init__(self, metadata: sa.MetaData, name: str = "anvilmq_outbox") -> None:
        self.table = sa.Table(
            name,
            metadata,
            sa.Column("id", sa.BigInteger().with_variant(sa.Integer, "sqlite"), primary_key=True),
            sa.Column("queue", sa.String(128), nullable=False),
            sa.Column("name", sa.String(128), nullable=False),
            sa.Column("lane", sa.String(64), nullable=False),
            sa.Column("job", sa.LargeBinary(_MAX_JOB_BYTES), nullable=False),
            sa.Column("error", sa.Text, nullable=False, default=""),
            sa.Column("retry_at_ms", sa.BigInteger, nullable=False, default=0, index=True),
            # Relays delete rows by ID, so SQLite must not reuse one.
            sqlite_autoincrement=True,
        )

    def insert(self, job: JobRef[A, Any], args: A, **options: Unpack[SpecOptions]) -> sa.Insert:
        """Return a statement that stores a job. A relay adds the job if, and only if, the statement is committed.

        Args:
            job: The job to add.
            args: The payload.
            **options: Options for this job. See `SpecOptions`.

        Returns:
            A statement to pass to the `execute` method of a sync or async session or connection.
        """
        return self.table.insert().values(outbox.encode(job.spec(args, **options)))

    def add_relay(
        self, app: Anvil, engine: sa.Engine, *, poll_interval: Duration = outbox.POLL_INTERVAL
    ) -> outbox.Relay:
        """Make each of the app's workers relay this outbox.

        Args:
            app: The app whose broker receives the jobs.
            engine: A sync engine for the database.
            poll_interval: How often to check an empty outbox.

        Returns:
            The relay, whose `flush` method tests can call.
        """
        if not isinstance(engine, sa.Engine):
            raise TypeError(f"engine must come from sqlalchemy.create_engine, got {type(engine).__name__}")
        relay = outbox.Relay(app, _Table(self.table, engine), poll_interval)
        app.relays.append(relay)
        return relay


class _Table:
    def __init__(self, table: sa.Table, engine: sa.Engine) -> None:
        self._table = table
        self._engine = engine

    def fetch(self, limit: int, now_ms: int) -> list[outbox.Row]:
        row, other = self._table.c, self._table.alias().c
        ready = row.lane.not_in(sa.select(other.lane).where(other.retry_at_ms > now_ms))
        with self._engine.connect() as connection:
            rows = connection.execute(sa.select(row.id, row.lane, row.job).where(ready).order_by(row.id).limit(limit))
            return list(map(outbox.Row._make, rows))

    def delete(self, ids: Sequence[int]) -> None:
        with self._engine.begin() as connection:
            connection.execute(self._table.delete().where(self._table.c.id.in_(ids)))

    def postpone(self, row_id: int, error: str, retry_at_ms: int) -> None:
        with self._engine.begin() as connection:
            row = self._table.update().where(self._table.c.id == row_id)
            connection.execute(row.values(error=error, retry_at_ms=retry_at_ms))

    def disconnect(self) -> None:
        """The engine's pool replaces broken connections by itself."""


def add_on_commit(session: Any, job: JobRef[A, Any], args: A, **options: Unpack[AddOptions]) -> None:
    """Add a job when the session commits. If its transaction or savepoint rolls back, no job is added.

    The payload is encoded during this call. An error from the broker is raised by `commit`, after the data has been
    committed. Use `Outbox` if the job must not be lost in that case.

    Args:
        session: A `Session`, `AsyncSession` or `scoped_session`.
        job: The job to add.
        args: The payload.
        **options: Options for this job. See `AddOptions`.
    """
    add = job._add_later(args, options)  # noqa: SLF001
    session = session() if isinstance(session, scoped_session) else getattr(session, "sync_session", session)
    if _PENDING not in session.info:
        session.info[_PENDING] = _PendingAdds(session)
    transaction = session.get_nested_transaction() or session.get_transaction() or session.begin()
    session.info[_PENDING].adds.append((transaction, add))


class _PendingAdds:
    """The adds that wait for a session's outermost transaction."""

    def __init__(self, session: Session) -> None:
        self.adds: list[tuple[SessionTransaction, Callable[[], object]]] = []
        self._committed = False
        event.listen(session, "after_commit", self._after_commit)
        event.listen(session, "after_soft_rollback", self._after_rollback)
        event.listen(session, "after_transaction_end", self._after_end)

    def _after_commit(self, session: Session) -> None:
        self._committed = not session.in_nested_transaction()

    def _after_rollback(self, _session: Session, rolled_back: SessionTransaction) -> None:
        self.adds = [(transaction, add) for transaction, add in self.adds if rolled_back not in _ancestry(transaction)]

    def _after_end(self, _session: Session, transaction: SessionTransaction) -> None:
        # An exception here leaves the session usable, whereas one from `after_commit` would not.
        if transaction.parent is None:
            adds = self.adds if self._committed else []
            self.adds, self._committed = [], False
            for _, add in adds:
                await_only(asyncio.to_thread(add)) if in_greenlet() else add()


def _ancestry(transaction: SessionTransaction | None) -> Iterator[SessionTransaction]:
    while transaction is not None:
        yield transaction
        transaction = transaction.parent
