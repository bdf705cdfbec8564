"""Parsing and rendering of the statement files, and their query plans."""

import ast
import re
from pathlib import Path
from typing import Final

import pytest

import anvilmq_broker.store
from anvilmq_broker.store.db import statements
from anvilmq_broker.store.db.libsql import drivers
from anvilmq_broker.store.db.sqlite import dialect
from anvilmq_broker.store.db.sqlite.stdlib import StdlibConnection
from tests.unit.store import query_plans
from tests.unit.store.hot_statements import COLD, hot

PACKAGE: Final = Path(anvilmq_broker.store.__file__).parent


def parsed(text: str) -> dialect.Rendered:
    (result,) = statements.parse(text, "test.sql")
    return dialect.render(result)


def test_only_int_parameters_are_cast() -> None:
    result = parsed(
        "-- name: a\n-- Test.\n-- params: n int, s small, t text, b blob\nSELECT :b, :n, :s, :t;"
    )
    assert result.text == "SELECT ?4, CAST(?1 AS INTEGER), ?2, ?3;"
    assert (tuple(result.source.params), tuple(result.source.row), result.blobs) == (
        ("n", "s", "t", "b"),
        (),
        (),
    )


def test_rows_are_bound_as_json_with_separate_blobs() -> None:
    text = "-- name: a\n-- Test.\n-- params: n int\n-- rows: id int, body blob, last text\n"
    result = parsed(text + "INSERT INTO t SELECT :id, :body, :last, :n FROM rows;")
    assert result.text == (
        "INSERT INTO t SELECT (rows.value ->> 0), substr(?3, rows.value ->> 1, rows.value ->> 2), (rows.value ->> 3), "
        "CAST(?1 AS INTEGER) FROM (SELECT value FROM json_each(?2) LIMIT -1) AS rows;"
    )
    assert (tuple(result.source.row), result.blobs) == (("id", "body", "last"), (1,))


def test_each_is_bound_as_a_json_array() -> None:
    result = parsed(
        "-- name: a\n-- Test.\n-- params: n int\n-- each: id int\nSELECT :id, :n FROM rows;"
    )
    assert result.text == "SELECT rows.value, CAST(?1 AS INTEGER) FROM json_each(?2) AS rows;"
    assert (tuple(result.source.row), result.source.shape) == (("id",), "each")


@pytest.mark.parametrize(
    ("kind", "key"), [("text", "rows.key"), ("int", "CAST(rows.key AS INTEGER)")]
)
def test_pairs_are_bound_as_a_json_object(kind: str, key: str) -> None:
    result = parsed(f"-- name: a\n-- Test.\n-- pairs: k {kind}, v int\nSELECT :k, :v FROM rows;")
    assert result.text == f"SELECT {key}, rows.value FROM json_each(?1) AS rows;"
    assert (tuple(result.source.row), result.source.shape) == (("k", "v"), "pairs")


@pytest.mark.parametrize(
    ("over_rows", "for_one"),
    [
        (
            "INSERT INTO t (a, b) SELECT :k, :v + :n FROM rows WHERE true;",
            "INSERT INTO t (a, b) VALUES (?2, {v} + ?1);",
        ),
        (
            "INSERT INTO t SELECT :k, :v, :n FROM rows WHERE true ON CONFLICT DO NOTHING;",
            "INSERT INTO t VALUES (?2, {v}, ?1) ON CONFLICT DO NOTHING;",
        ),
        (
            "UPDATE t SET a = :v, b = :n FROM rows WHERE k = :k;",
            "UPDATE t SET a = {v}, b = ?1 WHERE k = ?2;",
        ),
        (
            "DELETE FROM t WHERE a IN (SELECT :k FROM rows) AND b = :n OR :v;",
            "DELETE FROM t WHERE a = ?2 AND b = ?1 OR {v};",
        ),
        ("SELECT :k, :v, :n FROM rows CROSS JOIN t;", ""),
        (
            "UPDATE t SET a = :n WHERE b IN (SELECT t.b FROM rows CROSS JOIN t ON t.k = :k AND t.v = :v);",
            "",
        ),
    ],
)
def test_single_row_variant_is_derived_where_possible(over_rows: str, for_one: str) -> None:
    result = parsed(
        f"-- name: a\n-- Test.\n-- params: n small\n-- pairs: k text, v int\n{over_rows}"
    )
    assert result.single == for_one.format(v="CAST(?3 AS INTEGER)")


def test_multiple_statements_and_multiline_declarations_are_parsed() -> None:
    text = "-- name: a\n-- Test.\nSELECT 1;\n\n-- name: b\n-- Test.\n-- params: x int\n-- params: y int\nSELECT :x, :y;\n"
    assert [(result.name, (*result.params,)) for result in statements.parse(text, "t")] == [
        ("a", ()),
        ("b", ("x", "y")),
    ]


def test_colon_in_a_time_literal_is_not_a_parameter() -> None:
    assert parsed("-- name: a\n-- Test.\nSELECT 'at 12:30' FROM t;").source.params == {}


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("SELECT 1;", "text before the first"),
        ("-- name: Claim\n-- Test.\nSELECT 1;", "'Claim' is not a valid statement name"),
        ("-- name: a\n-- Test.\nSELECT 1; SELECT 2;", "must be one statement"),
        ("-- name: a\n-- Test.\nSELECT 1", "must be one statement"),
        ("-- name: a\n-- Test.\nSELECT * FROM t;", "name the columns"),
        ("-- name: a\n-- Test.\nSELECT t.* FROM t;", "name the columns"),
        ("-- name: a\n-- Test.\nDELETE FROM t RETURNING *;", "name the columns"),
        ("-- name: a\n-- Test.\nSELECT ?1;", "a parameter without a name"),
        ("-- name: a\nSELECT 1;", "has no description"),
        ("-- name: a\n-- params: n int\nSELECT :n;", "has no description"),
        (
            "-- name: a\n-- Test.\n-- params: n int\nSELECT 1;",
            r"declares \['n'\] but does not use it",
        ),
        (
            "-- name: a\n-- Test.\n-- rows: n int\nSELECT 1 FROM rows;",
            r"declares \['n'\] but does not use it",
        ),
        ("-- name: a\n-- Test.\nSELECT :n;", r"uses \['n'\] but does not declare it"),
        ("-- name: a\n-- Test.\n-- params: n int, n int\nSELECT :n;", "expected a unique name"),
        ("-- name: a\n-- Test.\n-- params: n real\nSELECT :n;", "one of the types"),
        ("-- name: a\n-- Test.\n-- params: n\nSELECT :n;", "one of the types"),
        ("-- name: a\n-- Test.\n-- params: n int\n-- rows: n int\nSELECT :n FROM rows;", "twice"),
        ("-- name: a\n-- Test.\n-- rows: n int\nSELECT :n;", "FROM rows once"),
        (
            "-- name: a\n-- Test.\n-- rows: n int\nSELECT :n FROM rows, (SELECT 1 FROM rows);",
            "FROM rows once",
        ),
        ("-- name: a\n-- Test.\nSELECT 1 FROM rows;", "FROM rows once"),
        (
            "-- name: a\n-- Test.\n-- each: n int, m int\nSELECT :n, :m FROM rows;",
            "2 fields as each, which takes 1",
        ),
        (
            "-- name: a\n-- Test.\n-- pairs: n int\nSELECT :n FROM rows;",
            "1 fields as pairs, which takes 2",
        ),
        (
            "-- name: a\n-- Test.\n-- pairs: n int, b blob\nSELECT :n, :b FROM rows;",
            "only rows carry blobs",
        ),
    ],
)
def test_malformed_statement_is_rejected(text: str, message: str) -> None:
    with pytest.raises(statements.SqlFileError, match=message):
        list(statements.parse(text, "test.sql"))


def test_statement_names_are_unique() -> None:
    names = [
        result.name
        for file in (PACKAGE / "sql").glob("*.sql")
        if file.name != "columns.sql"
        for result in statements.parse(file.read_text("utf-8"), file.name)
    ]
    assert sorted(names) == sorted(statements.load())


def syntax_nodes() -> list[tuple[str, ast.AST]]:
    """Return the nodes of the store's code, apart from the adapters and the generated functions."""
    return [
        (path.name, node)
        for path in PACKAGE.rglob("*.py")
        if not path.is_relative_to(PACKAGE / "db") and not path.is_relative_to(PACKAGE / "sql")
        for node in ast.walk(ast.parse(path.read_text("utf-8")))
    ]


def string_literals() -> list[tuple[str, str]]:
    return [
        (file, node.value)
        for file, node in syntax_nodes()
        if isinstance(node, ast.Constant) and isinstance(node.value, str)
    ]


def test_every_statement_is_used() -> None:
    used = {
        node.attr
        for _, node in syntax_nodes()
        if isinstance(node, ast.Attribute) and ast.unparse(node.value) == "sql"
    }
    assert [
        name
        for name in statements.load()
        if name not in used and not name.startswith(("struct", "lost", "derived"))
    ] == []


def test_only_the_invariant_checks_run_statements_by_name() -> None:
    by_name = re.compile(r".*\.(scalar|run_rows|run_each|run_pairs)|.*(db|database|open\(\))\.run")
    files = {
        file
        for file, node in syntax_nodes()
        if isinstance(node, ast.Call) and by_name.fullmatch(ast.unparse(node.func))
    }
    assert files == {"invariants.py"}


def test_only_adapters_contain_inline_sql() -> None:
    words = ("SELECT ", "INSERT ", "UPDATE ", "DELETE ", "REPLACE ", "CREATE ")
    result = [(file, text) for file, text in string_literals() if text.startswith(words)]
    assert result == []


@pytest.fixture(scope="module")
def plans() -> dict[str, list[str]]:
    return query_plans.plans()


@pytest.mark.libsql_package
def test_query_plans_match_the_snapshot(plans: dict[str, list[str]]) -> None:
    assert query_plans.format_plans(plans) == query_plans.read_snapshot()


@pytest.mark.parametrize("connect", [drivers.connect, StdlibConnection])
def test_no_hot_statement_scans_a_table_or_sorts(connect):
    plans = query_plans.plans(connect)
    own = (
        "SCAN rows",
        "SCAN json_each VIRTUAL TABLE",
        "SCAN (subquery",
        "SCAN CONSTANT ROW",
        "SCAN reached",
    )
    own += ("SCAN checked",)  # This subquery has a limit.
    bad = [
        (name, step)
        for name, steps in plans.items()
        for step in steps
        if hot(name)
        and ("TEMP B-TREE" in step or (step.startswith("SCAN") and not step.startswith(own)))
    ]
    assert bad == []


@pytest.mark.libsql_package
def test_every_cold_statement_needs_its_exemption(plans: dict[str, list[str]]) -> None:
    assert [name for name in COLD if not any(step.startswith("SCAN") for step in plans[name])] == []
