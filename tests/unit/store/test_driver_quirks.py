"""Demonstrates each quirk of the libsql package, and that our connection is not affected by it.

If a `test_libsql_*` test fails after an upgrade, the matching workaround may no longer be needed.
"""

import math
import os
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from decimal import Decimal
from pathlib import Path
from typing import Any, Self

import libsql
import pytest

from anvilmq_broker.domain import errors
from anvilmq_broker.store.db import statements
from anvilmq_broker.store.db.libsql.driver import LibsqlConnection
from anvilmq_broker.store.db.sqlite import dialect
from anvilmq_broker.store.db.sqlite.connection import Connection
from anvilmq_broker.store.db.sqlite.database import SqliteDatabase

LONG_STATEMENT = """
WITH RECURSIVE steps (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM steps WHERE n < 300000) SELECT count(*) FROM steps
"""


@pytest.fixture
def raw() -> Iterator[Any]:
    """An unwrapped libsql connection."""
    connection = libsql.connect(":memory:", isolation_level=None)
    yield connection
    connection.close()


@pytest.fixture
def raw_file(tmp_path: Path) -> Iterator[Any]:
    """An unwrapped libsql connection to a file in WAL mode."""
    connection = libsql.connect(str(tmp_path / "raw.db"), isolation_level=None)
    connection.execute("PRAGMA journal_mode = WAL").fetchall()
    connection.execute("CREATE TABLE t (a INTEGER PRIMARY KEY)")
    connection.execute("INSERT INTO t VALUES (1), (2), (3)")
    yield connection
    connection.close()


@pytest.fixture
def safe(tmp_path: Path) -> Iterator[Connection]:
    """A wrapped connection to a file in WAL mode."""
    connection = LibsqlConnection(tmp_path / "safe.db")
    connection.execute("PRAGMA journal_mode = WAL")
    connection.execute("CREATE TABLE t (a INTEGER PRIMARY KEY, b TEXT) STRICT")
    connection.execute("INSERT INTO t (a) VALUES (1), (2), (3)")
    yield connection
    connection.close()


def loaded(connection: Connection, text: str) -> SqliteDatabase:
    return SqliteDatabase(
        connection,
        {result.name: dialect.render(result) for result in statements.parse(text, "test.sql")},
    )


@pytest.mark.parametrize("number", [2**31, -(2**31) - 1, 2**53 - 1])
def test_libsql_binds_large_integers_as_floats(raw: Any, number: int) -> None:
    assert raw.execute("SELECT typeof(?)", (number,)).fetchall() == [("real",)]
    assert raw.execute("SELECT ? / 2", (2**31 + 1,)).fetchall() == [(2**30 + 0.5,)]


def test_libsql_rounds_integers_above_53_bits(raw: Any) -> None:
    assert raw.execute("SELECT CAST(? AS INTEGER)", (2**53 + 1,)).fetchall() == [(2**53,)]


@pytest.mark.parametrize("number", [0, 2**31 - 1, 2**31, -(2**31) - 1, 2**53 - 1, 1 - 2**53])
def test_integer_parameters_stay_exact(safe: Connection, number: int) -> None:
    sql = loaded(safe, "-- name: half\n-- Test.\n-- params: n int\nSELECT typeof(:n), :n, :n / 2;")
    assert sql.run("half", number) == [("integer", number, math.trunc(number / 2))]


@pytest.mark.parametrize("number", [0, 2**31, 2**53 - 1, 1 - 2**53, 2**62])
def test_integer_row_fields_stay_exact(safe: Connection, number: int) -> None:
    sql = loaded(safe, "-- name: same\n-- Test.\n-- rows: n int\nSELECT typeof(:n), :n FROM rows;")
    assert sql.run_rows("same", [(number,)]) == [("integer", number)]


@pytest.mark.parametrize("number", [2**53, -(2**53), 2**63])
def test_integer_that_would_be_rounded_is_rejected(safe: Connection, number: int) -> None:
    with pytest.raises(OverflowError):
        safe.execute("SELECT ?", (number,))


@pytest.mark.parametrize(
    ("value", "becomes"),
    [(True, ("integer", 1)), (Decimal("1.5"), ("real", 1.5)), (math.nan, ("null", None))],
)
def test_libsql_silently_converts_other_types(
    raw: Any, value: object, becomes: tuple[str, object]
) -> None:
    assert raw.execute("SELECT typeof(?1), ?1", (value,)).fetchall() == [becomes]


@pytest.mark.parametrize("value", [bytearray(b"x"), memoryview(b"x")])
def test_libsql_rejects_bytearray_and_memoryview(raw: Any, value: object) -> None:
    with pytest.raises(ValueError, match="Unsupported parameter type"):
        raw.execute("SELECT ?", (value,))


@pytest.mark.parametrize(
    "value", [True, 1.5, Decimal(1), math.nan, bytearray(b"x"), memoryview(b"x"), ["x"]]
)
def test_only_exact_types_are_bound(safe: Connection, value: Any) -> None:
    with pytest.raises(TypeError, match="expected int, str, bytes or None"):
        safe.execute("SELECT ?", (value,))


def test_supported_types_round_trip(safe: Connection) -> None:
    row = (None, 7, "ä\u2028\U0001f528", b"\x00\xff", "", b"")
    assert safe.execute("SELECT ?, ?, ?, ?, ?, ?", row) == [row]


def test_libsql_truncates_strings_at_nul(raw: Any) -> None:
    assert raw.execute("SELECT ?1, hex(?1)", ("a\0b",)).fetchall() == [("a", "610062")]


def test_libsql_raises_a_generic_error_for_an_unpaired_surrogate(raw: Any) -> None:
    with pytest.raises(ValueError, match="Unsupported parameter type"):
        raw.execute("SELECT ?", ("a\ud800",))


@pytest.mark.parametrize("text", ["a\0b", "a\ud800"])
def test_unstorable_string_raises_constraint(safe: Connection, text: str) -> None:
    sql = loaded(safe, "-- name: echo\n-- Test.\n-- rows: message text\nSELECT :message FROM rows;")
    with pytest.raises(errors.Constraint):
        safe.execute("SELECT ?", (text,))
    with pytest.raises(errors.Constraint):
        sql.run_rows("echo", [("fine",), (text,)])


def test_libsql_panics_on_invalid_utf8(raw: Any) -> None:
    with pytest.raises(BaseException, match="Utf8Error") as caught:
        raw.execute("SELECT CAST(x'ff' AS TEXT)").fetchall()
    assert not isinstance(caught.value, Exception)


def test_invalid_utf8_raises_corrupt(safe: Connection) -> None:
    with pytest.raises(errors.Corrupt):
        safe.execute("SELECT CAST(x'ff' AS TEXT)")


def test_libsql_has_no_named_parameters(raw: Any) -> None:
    with pytest.raises(ValueError, match="Expected a list or tuple"):
        raw.execute("SELECT :a", {"a": 1})


def test_libsql_ignores_a_wrong_argument_count(raw: Any) -> None:
    assert raw.execute("SELECT ?, ?", (1,)).fetchall() == [(1, None)]
    assert raw.execute("SELECT ?", (1, 2)).fetchall() == [(1,)]


def test_wrong_argument_count_is_rejected(safe: Connection) -> None:
    sql = loaded(safe, "-- name: two\n-- Test.\n-- params: a small, b small\nSELECT :b, :a;")
    assert sql.run("two", 1, 2) == [(2, 1)]
    for args in ((1,), (1, 2, 3)):
        with pytest.raises(TypeError, match="takes 2 arguments"):
            sql.run("two", *args)


def test_wrong_field_count_is_rejected(safe: Connection) -> None:
    sql = loaded(
        safe, "-- name: two\n-- Test.\n-- rows: a small, b small\nSELECT :b, :a FROM rows;"
    )
    assert sql.run_rows("two", [(1, 2), (3, 4)]) == [(2, 1), (4, 3)]
    for rows in ([], [(1,)], [(1, 2, 3)]):
        with pytest.raises(TypeError, match="rows of 2 fields"):
            sql.run_rows("two", rows)
    with pytest.raises(TypeError, match="takes 0 arguments"):
        sql.run("two")


def test_libsql_ignores_a_second_statement(raw: Any) -> None:
    raw.execute("SELECT 1; CREATE TABLE second (a)").fetchall()
    assert raw.execute("SELECT name FROM sqlite_schema").fetchall() == []


def test_libsql_executescript_hides_errors(raw: Any) -> None:
    assert raw.executescript("CREATE TABLE one (a); nonsense; CREATE TABLE two (a);") is None
    assert raw.execute("SELECT name FROM sqlite_schema").fetchall() == [("one",)]


def test_multiple_statements_are_rejected() -> None:
    assert not hasattr(Connection, "executescript")
    with pytest.raises(statements.SqlFileError, match="one statement"):
        list(statements.parse("-- name: two\n-- Test.\nSELECT 1; SELECT 2;", "test.sql"))


def test_libsql_returns_none_without_result_columns(raw: Any) -> None:
    assert raw.execute("CREATE TABLE t (a)").fetchall() is None


def test_statement_without_columns_returns_an_empty_list(safe: Connection) -> None:
    assert safe.execute("CREATE TABLE other (a)") == []


def test_libsql_rowcount_can_be_stale(raw_file: Any) -> None:
    assert raw_file.execute("INSERT INTO t VALUES (4), (5)").rowcount == 2
    changed = raw_file.execute("UPDATE t SET a = 9 WHERE a = 1 RETURNING a")
    assert changed.rowcount == 2
    changed.fetchall()


def test_returning_reports_the_changed_rows(safe: Connection) -> None:
    assert safe.execute("UPDATE t SET b = 'x' WHERE a > 1 RETURNING a") == [(2,), (3,)]


def test_libsql_defers_errors_until_rows_are_fetched(raw_file: Any) -> None:
    cursor = raw_file.execute("INSERT INTO t VALUES (1) RETURNING a")
    with pytest.raises(ValueError, match="UNIQUE"):
        cursor.fetchall()


def test_libsql_open_cursor_pins_the_wal(raw_file: Any) -> None:
    cursor = raw_file.execute("SELECT a FROM t")
    cursor.fetchone()
    with pytest.raises(ValueError, match="locked"):
        raw_file.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchall()
    del cursor


def test_libsql_unfetched_returning_blocks_commit(raw_file: Any) -> None:
    raw_file.execute("BEGIN IMMEDIATE")
    cursor = raw_file.execute("INSERT INTO t VALUES (7) RETURNING a")
    with pytest.raises(ValueError, match="SQL statements in progress"):
        raw_file.execute("COMMIT")
    cursor.fetchall()
    raw_file.execute("COMMIT")


def test_results_do_not_block_commits_or_checkpoints(safe: Connection) -> None:
    safe.execute("BEGIN IMMEDIATE")
    delivered = (
        safe.execute("INSERT INTO t (a) VALUES (7) RETURNING a"),
        safe.execute("SELECT a FROM t"),
    )
    safe.execute("COMMIT")
    assert safe.execute("PRAGMA wal_checkpoint(TRUNCATE)") == [(0, 0, 0)]
    assert delivered[0] == [(7,)]


def test_libsql_accepts_an_invalid_isolation_level() -> None:
    connection = libsql.connect(":memory:", isolation_level="NONSENSE")
    connection.execute("CREATE TABLE t (a)")
    connection.execute("INSERT INTO t VALUES (1)")
    connection.commit()
    connection.close()


def test_transactions_begin_only_explicitly(safe: Connection) -> None:
    safe.execute("INSERT INTO t (a) VALUES (10)")
    assert not safe.in_transaction
    safe.execute("BEGIN IMMEDIATE")
    assert safe.in_transaction
    safe.execute("ROLLBACK")
    assert not safe.in_transaction


class CountingThread:
    """A counting thread that can only run when the main thread voluntarily releases the GIL."""

    def __enter__(self) -> Self:
        self._interval = sys.getswitchinterval()
        sys.setswitchinterval(1_000)
        self.rounds = 0
        self._stopped = False
        self._thread = threading.Thread(target=self._count)
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stopped = True
        self._thread.join()
        sys.setswitchinterval(self._interval)

    def _count(self) -> None:
        while not self._stopped:
            self.rounds += 1
            time.sleep(0)

    def rounds_during(self, work: Callable[[], object]) -> int:
        """Return how many iterations the thread completed while `work` ran."""
        before = self.rounds
        work()
        return self.rounds - before


def test_libsql_holds_the_gil_during_a_statement(raw: Any) -> None:
    with CountingThread() as other:
        while not other.rounds_during(lambda: time.sleep(0)):
            pass
        assert other.rounds_during(lambda: raw.execute(LONG_STATEMENT).fetchall()) == 0


def test_libsql_has_no_interrupt_or_backup() -> None:
    offered = {name for name in dir(libsql.Connection) if not name.startswith("_")}
    assert offered.isdisjoint({"interrupt", "backup", "set_progress_handler", "iterdump"})


def test_libsql_does_not_check_the_calling_thread(raw: Any) -> None:
    results: list[Any] = []
    thread = threading.Thread(target=lambda: results.append(raw.execute("SELECT 1").fetchall()))
    thread.start()
    thread.join()
    assert results == [[(1,)]]


def test_connection_rejects_other_threads(safe: Connection) -> None:
    caught: list[BaseException] = []

    def use() -> None:
        try:
            safe.execute("SELECT 1")
        except RuntimeError as error:
            caught.append(error)

    thread = threading.Thread(target=use)
    thread.start()
    thread.join()
    assert "another thread" in str(caught[0])


def test_close_does_not_use_freed_memory():
    # glibc then fills freed memory with SQLite's "connection is open" marker, so a second close
    # crashes reliably.
    environ = os.environ | {
        "GLIBC_TUNABLES": "glibc.malloc.tcache_count=0:glibc.malloc.perturb=118"
    }
    program = f"from {LibsqlConnection.__module__} import LibsqlConnection; LibsqlConnection(':memory:').close()"
    assert subprocess.run([sys.executable, "-c", program], env=environ).returncode == 0
