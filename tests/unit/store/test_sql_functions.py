"""The generated functions are current, and describe their statements correctly."""

import sys
import types

import pytest
from msgspec.structs import asdict

from anvilmq_broker.store import sql
from anvilmq_broker.store.db import statements
from anvilmq_broker.store.db.sqlite import dialect
from anvilmq_broker.store.db.sqlite.database import SqliteDatabase
from anvilmq_broker.store.db.sqlite.stdlib import StdlibConnection
from anvilmq_broker.store.rows import tick_rows
from tools import sql_functions

WIDE = "id, name, state, priority, token"


def parse(*blocks):
    text = "".join(f"-- name: s{index}\n-- Test.\n{block}\n" for index, block in enumerate(blocks))
    return list(statements.parse(text, "test.sql"))


@pytest.fixture
def build(monkeypatch):
    """Return the generated module of some statements, and a database that can run them."""
    connection = StdlibConnection(":memory:")

    def build(*blocks):
        parsed = parse(*blocks)
        module = types.ModuleType("generated")
        monkeypatch.setitem(sys.modules, module.__name__, module)
        exec(sql_functions.generate(parsed), vars(module))
        rendered = {statement.name: dialect.render(statement) for statement in parsed}
        return module, SqliteDatabase(connection, rendered)

    yield build
    connection.close()


def test_generated_functions_are_current():
    generated = sql_functions.generate(statements.load().values())
    is_current = sql_functions.OUTPUT.read_text("utf-8") == generated
    assert is_current, "store/sql/__init__.py is out of date; run `make generate`"


RESULT_TYPES = {
    "SELECT id, name, token FROM jobs": "int, str, str | None",
    "SELECT token FROM jobs WHERE token IS NOT NULL": "str",
    "SELECT token FROM jobs WHERE token IS NOT NULL OR id = 1": "str | None",
    "SELECT j.id, r.data FROM jobs AS j LEFT JOIN results AS r ON r.job_id = j.id": "int, bytes | None",
    "SELECT count(*), max(id), coalesce(max(id), 0) FROM jobs": "int, int | None, int",
    "SELECT (SELECT name FROM jobs), (SELECT count(*) FROM jobs)": "str | None, int",
    "SELECT CASE WHEN id = 1 THEN name END, CASE WHEN id = 1 THEN 1 ELSE 0 END FROM jobs": "str | None, int",
    "SELECT id + 1, finished_at - run_at, length(token) FROM jobs": "int, int | None, int | None",
    "SELECT name FROM jobs UNION ALL SELECT token FROM jobs": "str | None",
    "SELECT page.label FROM (SELECT name AS label FROM jobs) AS page": "str",
    "WITH reached (n) AS (SELECT finished_at FROM jobs) SELECT n FROM reached": "int | None",
    "UPDATE jobs SET token = NULL WHERE token IS NOT NULL RETURNING id, token": "int, str | None",
    "-- not null: token\nSELECT token FROM jobs": "str",
    "SELECT hex(id) FROM jobs": "Any",
}


def test_result_types_are_inferred(build):
    module, _ = build(*(f"{query};" for query in RESULT_TYPES))
    inferred = {
        query: getattr(module, f"s{index}").__annotations__["return"]
        for index, query in enumerate(RESULT_TYPES)
    }
    assert inferred == {query: f"list[tuple[{types}]]" for query, types in RESULT_TYPES.items()}


def test_only_parameters_with_a_question_mark_accept_none(build):
    module, _ = build("-- params: a small, b text?\nSELECT :a, :b;")
    assert module.s0.__annotations__["a"] == "int"
    assert module.s0.__annotations__["b"] == "str | None"


def test_wide_rows_do_not_depend_on_the_order_of_their_columns(build):
    for fields in ("abcde", "bacde"):
        declared = ", ".join(f"{field} int" for field in fields)
        selected = ", ".join(f":{field} AS {field}" for field in reversed(fields))
        module, db = build(f"-- rows: {declared}\n-- returns: Wide\nSELECT {selected} FROM rows;")
        (row,) = module.s0(db, [module.S0Input(a=1, b=2, c=3, d=4, e=5)])
        assert (row.a, row.b, row.c, row.d, row.e) == (1, 2, 3, 4, 5)


def test_an_optional_value_is_none_without_a_row(build):
    module, db = build("-- params: n int\n-- returns: value?\nSELECT 7 WHERE :n = 1;")
    assert module.s0(db, 1) == 7
    assert module.s0(db, 0) is None


@pytest.mark.parametrize(
    ("blocks", "message"),
    [
        (["SELECT absent FROM jobs;"], "no such column: absent"),
        ([f"SELECT {WIDE} FROM jobs;"], "has 5 columns; name its row"),
        (["-- returns: A\nSELECT id, id + 1 FROM jobs;"], "give column 2 a unique name"),
        (["-- returns: A\nSELECT id, name AS id FROM jobs;"], "give column 2 a unique name"),
        (["-- returns: value\nSELECT id, name FROM jobs;"], "must have one column"),
        (["-- returns: list\nSELECT id FROM jobs;"], "must return value"),
        (["-- not null: id\nSELECT id FROM jobs;"], "has no nullable column id"),
        (
            ["-- returns: A\nSELECT id FROM jobs;", "-- returns: A\nSELECT name FROM jobs;"],
            "s1 and s0 disagree about A",
        ),
        (
            ["-- returns: A\nSELECT id FROM jobs;", "-- returns: B(A)\nSELECT name, id FROM jobs;"],
            "B must start with the columns of A",
        ),
    ],
)
def test_an_inconsistent_statement_is_rejected(blocks, message):
    with pytest.raises(statements.SqlFileError, match=message):
        sql_functions.generate(parse(*blocks))


def test_each_column_of_a_tick_reaches_the_field_of_the_same_name():
    row = sql.TickRow(*sql.TickRow.__struct_fields__)
    assert asdict(tick_rows.to_record(row)) == asdict(row)
