"""Add jobs together with a SQLAlchemy transaction, and keep durable steps out of one."""

import asyncio
import contextlib
import sys
from collections.abc import Callable, Collection, Iterator, Sequence
from contextvars import ContextVar
from typing import Any, Final, Unpack

import sqlalchemy as sa
from sqlalchemy import event
from sqlalchemy.orm import Session, SessionTransaction, SessionTransactionOrigin, scoped_session
from sqlalchemy.util import await_only

from anvilmq import outbox
from anvilmq.app import Anvil
from anvilmq.context import Job
from anvilmq.durations import Duration
from anvilmq.jobs import JobRef
from anvilmq.middleware import Middleware
from anvilmq.options import AddOptions, SpecOptions

__all__ = ["Outbox", "SQLAlchemyMiddleware", "add_on_commit"]


_PENDING: Final = "anvilmq_pending_adds"
_MAX_JOB_BYTES: Final = 16 << 20

_BEGUN: Final[ContextVar[tuple[SessionTransaction, ...] | None]] = ContextVar(
    "anvilmq_transactions", default=None
)
"""The transactions that this branch of a handler has begun, or None outside a handler."""


class SQLAlchemyMiddleware(Middleware):
    """Holds a durable job before it starts a step inside a `Session.begin()` block.

    A rollback would undo the step's writes, although later runs skip the step. The middleware does
    not see `Engine.begin()`, or a transaction that a session begins by itself at its first query.
    """

    def __init__(self) -> None:
        if not event.contains(Session, "after_transaction_create", _note_transaction):
            event.listen(Session, "after_transaction_create", _note_transaction)

    @contextlib.contextmanager
    def attempt(self, job: Job) -> Iterator[None]:
        with _BEGUN.set(()):
            yield

    @contextlib.contextmanager
    def step_try(self, job: Job, name: str) -> Iterator[None]:
        job._run.transactions.check_step(name, is_in_transaction=_is_in_transaction())  # noqa: SLF001
        yield


def _note_transaction(_session: Session, transaction: SessionTransaction) -> None:
    begun = _BEGUN.get()
    # A session that began by itself may only have read, and its steps can commit their own writes.
    if begun is not None and transaction.origin is SessionTransactionOrigin.BEGIN:
        _BEGUN.set((*(earlier for earlier in begun if earlier.is_active), transaction))


def _is_in_transaction() -> bool:
    return any(transaction.is_active for transaction in _BEGUN.get() or ())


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

    def insert[A](self, job: JobRef[A, Any], args: A, **options: Unpack[SpecOptions]) -> sa.Insert:
        """Return a statement that stores a job.

        A relay adds the job if, and only if, the statement is committed.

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
            raise TypeError(
                f"engine must come from sqlalchemy.create_engine, got {type(engine).__name__}"
            )
        relay = outbox.Relay(app, _Table(self.table, engine), poll_interval)
        app.relays.append(relay)
        return relay


class _Table:
    def __init__(self, table: sa.Table, engine: sa.Engine) -> None:
        self._table = table
        self._engine = engine

    def fetch_new(
        self, limit: int, *, except_queues: Collection[str] = (), newest: bool = False
    ) -> list[outbox.Row]:
        row = self._table.c
        others = [row.queue.not_in(except_queues)] if except_queues else []
        return self._fetch(
            limit, [row.retry_at_ms == 0, *others], [row.id.desc() if newest else row.id]
        )

    def fetch_due(self, limit: int, now_ms: int) -> list[outbox.Row]:
        row = self._table.c
        return self._fetch(limit, [row.retry_at_ms.between(1, now_ms)], [row.retry_at_ms, row.id])

    def find_earlier(self, rows: Sequence[outbox.Row]) -> dict[str, tuple[int, int]]:
        other, ids = self._table.c, [row.id for row in rows]
        query = sa.select(other.lane, sa.func.min(other.id), sa.func.max(other.retry_at_ms))
        query = query.group_by(other.lane)
        query = query.where(
            other.id < max(ids), other.lane.in_({row.lane for row in rows}), other.id.not_in(ids)
        )
        with self._engine.connect() as connection:
            return {
                lane: (first_id, retry_at_ms)
                for lane, first_id, retry_at_ms in connection.execute(query)
            }

    def measure(self) -> tuple[int, int, outbox.Row | None]:
        row = self._table.c
        with self._engine.connect() as connection:
            counts = connection.execute(
                sa.select(sa.func.count(), sa.func.count(sa.func.nullif(row.retry_at_ms, 0)))
            )
            total, postponed = counts.one()
        return total, postponed, next(iter(self._fetch(1, [], [row.id])), None)

    def delete(self, ids: Sequence[int]) -> None:
        self._change(self._table.delete(), ids)

    def postpone(self, ids: Sequence[int], error: str, retry_at_ms: int) -> None:
        self._change(self._table.update().values(error=error, retry_at_ms=retry_at_ms), ids)

    def _fetch(
        self, limit: int, conditions: Sequence[Any], order: Sequence[Any]
    ) -> list[outbox.Row]:
        row = self._table.c
        query = (
            sa.select(row.id, row.lane, row.job, row.queue)
            .where(*conditions)
            .order_by(*order)
            .limit(limit)
        )
        with self._engine.connect() as connection:
            return list(map(outbox.Row._make, connection.execute(query)))

    def _change(self, statement: sa.Delete | sa.Update, ids: Sequence[int]) -> None:
        key = self._table.c.id
        with self._engine.begin() as connection:
            if connection.dialect.name in ("mysql", "mariadb"):
                # For a list of keys, InnoDB may scan the table and wait for the rows of open
                # transactions.
                connection.execute(
                    statement.where(key == sa.bindparam("key")), [{"key": row_id} for row_id in ids]
                )
            else:
                connection.execute(statement.where(key.in_(ids)))

    def disconnect(self) -> None:
        """The engine's pool replaces broken connections by itself."""


def add_on_commit[A](
    session: Any, job: JobRef[A, Any], args: A, **options: Unpack[AddOptions]
) -> None:
    """Add a job when the session commits.

    If its transaction or savepoint rolls back, no job is added.

    The payload is encoded during this call. An error from the broker is raised by `commit`, after
    the data has been committed. Use `Outbox` if the job must not be lost in that case.

    Args:
        session: A `Session`, `AsyncSession` or `scoped_session`.
        job: The job to add.
        args: The payload.
        **options: Options for this job. See `AddOptions`.
    """
    add = job._add_later(args, options)  # noqa: SLF001
    session = (
        session()
        if isinstance(session, scoped_session)
        else getattr(session, "sync_session", session)
    )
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
        self.adds = [
            (transaction, add)
            for transaction, add in self.adds
            if rolled_back not in _ancestry(transaction)
        ]

    def _after_end(self, _session: Session, transaction: SessionTransaction) -> None:
        # An exception here leaves the session usable, whereas one from `after_commit` would not.
        if transaction.parent is None:
            adds = self.adds if self._committed else []
            self.adds, self._committed = [], False
            for _, add in adds:
                await_only(asyncio.to_thread(add)) if _in_async_session() else add()


def _in_async_session() -> bool:
    """Return whether an AsyncSession is running this code. SQLAlchemy does not install greenlet for
    sync sessions.
    """
    greenlet = sys.modules.get("greenlet")
    return greenlet is not None and type(greenlet.getcurrent()).__module__.startswith("sqlalchemy.")


def _ancestry(transaction: SessionTransaction | None) -> Iterator[SessionTransaction]:
    while transaction is not None:
        yield transaction
        transaction = transaction.parent
