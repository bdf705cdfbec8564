"""The database that is stored in a PostgreSQL schema."""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any, Final, NamedTuple

import msgspec
import psycopg
from psycopg.adapt import Transformer
from psycopg.pq import Format, TransactionStatus
from psycopg.pq.abc import PGresult
from psycopg.sql import quote

from anvilmq_broker.domain.errors import (
    Busy,
    Constraint,
    StartupError,
    StorageIO,
    StoreError,
    WrongRowCount,
)
from anvilmq_broker.metrics import Snapshot
from anvilmq_broker.store.db import migrations
from anvilmq_broker.store.db.postgres import dialect, encoding, errors, session
from anvilmq_broker.store.db.postgres.pipeline import Pipeline
from anvilmq_broker.store.db.postgres.recent_reads import RecentReads
from anvilmq_broker.store.db.postgres.vacuum import Vacuum
from anvilmq_broker.store.db.protocol import (
    MAX_CACHED_INSERTS,
    Database,
    Durability,
    Pairs,
    Row,
    Scalar,
)
from anvilmq_broker.store.db.statements import Statement
from anvilmq_broker.store.job_columns import Table

LOCK_CLASS: Final = int.from_bytes(b"Anvl")
"""First half of the advisory lock's key. The second half is the schema's OID."""
_MIN_LOCK_WAIT_S: Final = 1.0
"""The server takes a moment to notice that the previous broker has disconnected."""

_SESSION_SETTINGS: Final = {
    # Queue tables grow much faster than their statistics are refreshed. Every statement is written
    # for an index, so rule out the plans that only look cheap while a table is empty.
    "plan_cache_mode": "force_generic_plan",
    "jit": "off",
    "enable_seqscan": "off",
    "enable_bitmapscan": "off",
    "enable_sort": "off",
    "enable_hashjoin": "off",
    "enable_mergejoin": "off",
    "enable_material": "off",
    "max_parallel_workers_per_gather": 0,
    # Limit the ANALYZE in `maintain` to a sample of 3,000 rows, because it blocks the engine.
    "default_statistics_target": 10,
    # Keep the lock while the broker is idle, but release it soon if the broker's node disappears.
    "idle_session_timeout": 0,
    "tcp_keepalives_idle": 10,
    "tcp_keepalives_interval": 5,
    "tcp_keepalives_count": 3,
    "tcp_user_timeout": 25_000,
}

_TIME_LIMITS: Final = "FROM pg_settings WHERE name IN ('statement_timeout', 'transaction_timeout', 'idle_in_transaction_session_timeout')"
"""Selects the limits that a role or server can set. PostgreSQL 16 has no transaction_timeout."""

_MIN_ROWS_TO_START_EARLY: Final = 16
"""The server starts a write of this size while the engine prepares the next. Smaller ones share a
system call.
"""
_ROWS_BETWEEN_GROWTH_CHECKS: Final = 2_000
_BYTES_BETWEEN_GROWTH_CHECKS: Final = 16 << 20


class _Prepared(NamedTuple):
    """What the adapter knows about a statement that the server has prepared."""

    formats: list[Format]
    is_write: bool
    returns_rows: bool


class PostgresDatabase(Database):
    """One session, which holds an advisory lock on the first schema in its search path.

    The adapter never reconnects, because another broker may have written in the meantime. The
    engine restarts instead.

    Args:
        check_fsync: Whether to reject a server that has fsync off.
        offline: Whether the session is for a command that processes whole tables. It then has no
            time limits.
    """

    driver = "psycopg"
    defers_writes = True

    def __init__(
        self,
        url: str,
        *,
        schema: str = "",
        ca_file: str = "",
        durability: Durability = "full",
        check_fsync: bool = True,
        lock_wait_s: float = 0,
        offline: bool = False,
    ) -> None:
        self._url = url
        self._schema = schema
        self._ca_file = ca_file
        self._durability = durability
        self._check_fsync = check_fsync
        self._offline = offline
        self._lock_wait_s = max(lock_wait_s, _MIN_LOCK_WAIT_S)
        self._statements = dict(dialect.load())
        self._inserts: dict[tuple[Table, tuple[str, ...], tuple[str, ...]], str] = {}
        self._vacuum = Vacuum(self, migrations.table_names("postgres"))
        self._rows_since_growth_check = 0
        self._bytes_since_growth_check = 0
        self._table_bytes = 0
        self._bound_bytes = 0
        self._prepared: dict[str, _Prepared] = {}
        self._recent_reads = RecentReads()
        self._connection: psycopg.Connection[Row] | None = None

    def connect(self) -> None:
        """Start the session and check the server, without locking or changing the schema."""
        self._connection = session.connect(
            self._url, self._schema, self._ca_file, patient=self._offline
        )
        self._pgconn = self._connection.pgconn
        self.pipeline = Pipeline(self._pgconn)
        self._connection.add_notice_handler(self.pipeline.on_notice)
        self._transformer = Transformer(self._connection)
        self._prepared.clear()
        self._configure_durability()

    def open(self) -> int:
        if self._connection is None:
            self.connect()
        # A schema migration can take as long as it takes to index a table.
        self.execute(f"SELECT set_config(name, '0', false) {_TIME_LIMITS}")
        self._lock_schema()
        version = migrations.migrate(self, migrations.load("postgres"))
        self.execute(
            "; ".join(f"SET {name} = {value}" for name, value in _SESSION_SETTINGS.items())
        )
        self.execute(
            "SET tcp_user_timeout = 0"
            if self._offline
            else f"SELECT set_config(name, reset_val, false) {_TIME_LIMITS}"
        )
        self._vacuum.tune()
        self._table_bytes = self._vacuum.table_bytes()
        return version

    def close(self) -> None:
        if self._connection is not None:
            self._connection.close()
            self._connection = None

    def startup_error(self, error: StoreError) -> StartupError:
        if isinstance(error, Busy):
            return StartupError(
                "database_in_use",
                "another broker is using this PostgreSQL schema: stop that broker, or wait for it to exit by setting "
                "ANVILMQ_LOCK_WAIT=60s",
            )
        if isinstance(error, errors.ReadOnly):
            return StartupError("database_read_only", str(error))
        if isinstance(error, StorageIO):
            return StartupError(
                "database_unreachable", f"{error}: check that the PostgreSQL server is running"
            )
        return StartupError(
            "database_unusable",
            f"cannot use the PostgreSQL database ({error}): point ANVILMQ_POSTGRES_URL at a writable database or "
            "schema that the broker's role owns and that no other application uses",
        )

    def run(self, name: str, *args: Scalar) -> list[Row]:
        return self._run(name, "", args, [])

    def run_rows(self, name: str, rows: Sequence[Row], *args: Scalar) -> list[Row]:
        return self._run(name, "rows", args, list(zip(*rows, strict=True)))

    def run_each(
        self, name: str, values: Sequence[int | str], *args: Scalar, expect: int | None = None
    ) -> list[Row]:
        return self._run(name, "each", args, [values], expect)

    def run_pairs(
        self, name: str, pairs: Pairs, *args: Scalar, expect: int | None = None
    ) -> list[Row]:
        return self._run(name, "pairs", args, [list(pairs), list(pairs.values())], expect)

    def insert(
        self, table: Table, shared: Mapping[str, Scalar], each: Mapping[str, Sequence[Scalar]]
    ) -> None:
        columns = (table, tuple(shared), tuple(each))
        name = self._inserts.pop(columns, None)
        if name is None:
            name = self._free_insert_name()
            self._statements[name] = dialect.insert(name, *columns)
        self._inserts[columns] = name
        if name not in self.pipeline.prepared:
            statement = self._statements[name]
            self.pipeline.queue_prepare(name, dialect.render(statement))
            self._prepared[name] = _Prepared(_formats(statement), is_write=True, returns_rows=False)
        self._run(name, "rows" if each else "", tuple(shared.values()), list(each.values()))

    def execute(self, sql: str, *args: Scalar) -> list[Row]:
        self._recent_reads.clear()
        if args:
            template = sql.replace("%", "%%").replace("?", "%s")
            sql = psycopg.ClientCursor(self.connection).mogrify(template, args)
        return self._rows(self.pipeline.execute(sql))

    @property
    def connection(self) -> psycopg.Connection[Row]:
        """The open connection. Use it only between transactions."""
        assert self._connection is not None
        return self._connection

    @property
    def in_transaction(self) -> bool:
        status = self._pgconn.transaction_status
        return bool(self.pipeline.queued) or status in (
            TransactionStatus.INTRANS,
            TransactionStatus.INERROR,
        )

    @property
    def transaction_bytes(self) -> int:
        return self._bound_bytes

    def begin(self) -> None:
        self._bound_bytes = 0
        self._recent_reads.clear()
        self.pipeline.queue_control("BEGIN")

    def savepoint(self, name: str) -> None:
        self.pipeline.queue_control(f"SAVEPOINT {name}")

    def release(self, name: str) -> None:
        self.pipeline.queue_control(f"RELEASE {name}")

    def flush(self) -> None:
        if any(name for name, _ in self.pipeline.queued):
            self.pipeline.sync()

    def commit(self, *, use_reserve: bool = False) -> None:
        # The server skips COMMIT if one of the queued statements fails.
        self.pipeline.queue_control("COMMIT")
        # Committing a failed transaction rolls it back without reporting an error.
        if self.pipeline.sync().command_status != b"COMMIT":
            raise StoreError("PostgreSQL rolled back the transaction instead of committing it")

    def rollback(self) -> None:
        with suppress(Constraint, WrongRowCount):
            self.flush()
        super().rollback()

    def schema_version(self) -> int:
        if (
            self._value("SELECT to_regclass(quote_ident(current_schema()) || '.anvilmq_schema')")
            is None
        ):
            return 0
        return int(self._value("SELECT version FROM anvilmq_schema"))

    def set_schema_version(self, version: int) -> None:
        self.execute(f"UPDATE anvilmq_schema SET version = {version:d}")  # noqa: S608

    def write_meta(self, key: str, record: msgspec.Struct) -> None:
        """Store a record as JSON in the `meta` table."""
        self.execute(
            f"INSERT INTO meta (key, value) VALUES ({quote(key)}, {quote(msgspec.json.encode(record).decode())}) "  # noqa: S608
            "ON CONFLICT (key) DO UPDATE SET value = excluded.value"
        )

    def maintain(self, idle: bool) -> bool:
        if (
            self._rows_since_growth_check >= _ROWS_BETWEEN_GROWTH_CHECKS
            or self._bytes_since_growth_check >= _BYTES_BETWEEN_GROWTH_CHECKS
        ):
            self._rows_since_growth_check = 0
            self._bytes_since_growth_check = 0
            self._vacuum.analyze_grown_tables()
            self._table_bytes = self._vacuum.table_bytes()
        return False

    def is_larger_than(self, size_bytes: int) -> bool:
        return self._table_bytes > size_bytes

    def metrics(self) -> Snapshot:
        return self._vacuum.metrics()

    def _free_insert_name(self) -> str:
        """Return a name for a generated statement. At the limit, drop the least recently used."""
        if len(self._inserts) < MAX_CACHED_INSERTS:
            return f"generated_insert_{len(self._inserts)}"
        columns, name = next(iter(self._inserts.items()))
        if name in self.pipeline.prepared:
            self.execute(f"DEALLOCATE {name}")
            self.pipeline.prepared.remove(name)
        del self._inserts[columns]
        return name

    def _configure_durability(self) -> None:
        if self._durability == "relaxed":
            self.execute("SET synchronous_commit = off")
            return
        alternatives = {"synchronous_commit": "accept the risk with ANVILMQ_DURABILITY=relaxed"}
        if self._check_fsync:
            alternatives["fsync"] = (
                "set ANVILMQ_POSTGRES_CHECK_FSYNC=0 if the provider makes commits durable in another way, as Neon does"
            )
        for setting, alternative in alternatives.items():
            if self._value(f"SHOW {setting}") == "off":
                raise StartupError(
                    "database_not_durable",
                    f"PostgreSQL has {setting}=off, so a crash could lose acknowledged jobs: turn it on, or "
                    f"{alternative}",
                )
        # A warning is the only sign that a commit was not replicated.
        self.execute("SET client_min_messages = warning")
        # Pin the value, so that reloading the server's configuration cannot turn it off for this
        # session.
        self.execute(
            "SELECT set_config('synchronous_commit', current_setting('synchronous_commit'), false)"
        )

    def _lock_schema(self) -> None:
        schema_oid = self._value("SELECT quote_ident(current_schema())::regnamespace::oid::integer")
        if schema_oid is None:
            raise StoreError("no schema in search_path exists")
        self.begin()
        self.execute(f"SET LOCAL lock_timeout = {round(self._lock_wait_s * 1000)}")
        self.execute(f"SELECT pg_advisory_lock({LOCK_CLASS}, {schema_oid})")
        self.commit()

    def _run(
        self,
        name: str,
        shape: str,
        args: Row,
        columns: list[Sequence[Any]],
        expect: int | None = None,
    ) -> list[Row]:
        statement = self._statements[name]
        statement.check_call(shape, len(args), len(columns))
        if expect is not None:
            statement = dialect.expect_row_count(statement)
            name = statement.name
            args = (*args, expect)
        try:
            values = [
                *map(encoding.scalar, args),
                *map(encoding.array, statement.row.values(), columns, strict=False),
            ]
        except Constraint:
            # Report errors in statement order, and leave none to interrupt the caller's rollback.
            self.flush()
            raise
        bound_bytes = sum(map(len, filter(None, values)))
        self._bound_bytes += bound_bytes
        self._bytes_since_growth_check += bound_bytes
        self._rows_since_growth_check += len(columns[0]) if columns else 1
        if name not in self._prepared:
            has_columns = self.pipeline.prepare(name, dialect.render(statement))
            self._prepared[name] = _Prepared(
                _formats(statement),
                dialect.is_write(statement),
                returns_rows=has_columns and expect is None,
            )
        formats, is_write, returns_rows = self._prepared[name]
        if is_write:
            self._recent_reads.clear()
        elif not columns and self.in_transaction:
            return self._look_up(name, values, formats)
        can_defer = not returns_rows and self.in_transaction
        self.pipeline.queue(name, values, formats, expect)
        if not can_defer:
            return self._rows(self.pipeline.sync())
        if columns and len(columns[0]) >= _MIN_ROWS_TO_START_EARLY:
            self.pipeline.start()
        return []

    def _look_up(self, name: str, values: list[bytes | None], formats: list[Format]) -> list[Row]:
        """Run a read that takes no input rows, unless its result is still known."""
        read = (name, *values)
        result = self._recent_reads.find(read)
        if result is None:
            self.pipeline.queue(name, values, formats, None)
            result = self.pipeline.sync()
            self._recent_reads.add(read, result)
        return self._rows(result)

    def _rows(self, result: PGresult) -> list[Row]:
        if not result.ntuples:
            return []
        self._transformer.set_pgresult(result)
        return self._transformer.load_rows(0, result.ntuples, tuple)

    def _value(self, sql: str) -> Any:
        ((value,),) = self.execute(sql)
        return value


def _formats(statement: Statement) -> list[Format]:
    return [encoding.wire_format(kind) for kind in (statement.params | statement.row).values()]
