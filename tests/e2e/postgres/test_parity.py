"""The PostgreSQL schema and statements match those of SQLite."""

import pytest

from anvilmq_broker.domain.errors import Constraint
from anvilmq_broker.store.db import migrations, statements
from anvilmq_broker.store.db.postgres import dialect
from anvilmq_broker.store.db.sqlite.memory import MemoryDatabase
from tests.unit.store.constraints import CHECKS, OTHERS, populate
from tests.unit.store.hot_statements import hot


@pytest.fixture
def sqlite():
    database = MemoryDatabase()
    database.open()
    return database


def test_migrations_have_the_same_names():
    assert [step.name for step in migrations.load("postgres")] == [
        step.name for step in migrations.load("sqlite")
    ]


def test_columns_have_the_same_types_nullability_and_defaults(store, sqlite):
    expected = sqlite.execute("""
        SELECT t.name, c.name, c.type, c."notnull" OR c.pk, c.dflt_value
        FROM sqlite_schema t, pragma_table_info(t.name) c WHERE t.type = 'table' AND t.name NOT LIKE 'sqlite%'""")
    actual = store.store.database.execute("""
        SELECT table_name::text, column_name::text,
            CASE WHEN data_type = 'bigint' THEN 'INTEGER' WHEN data_type = 'bytea' THEN 'BLOB'
                WHEN collation_name = 'C' THEN 'TEXT' END,
            is_nullable = 'NO', replace(column_default, '::text', '')
        FROM information_schema.columns WHERE table_schema = current_schema() AND table_name <> 'anvilmq_schema'""")
    assert sorted(actual) == sorted(expected)


def test_indexes_have_the_same_names(store, sqlite):
    expected = sqlite.execute(
        "SELECT tbl_name, name FROM sqlite_schema WHERE type = 'index' AND sql IS NOT NULL"
    )
    actual = store.store.database.execute("""
        SELECT tablename, indexname FROM pg_indexes
        WHERE schemaname = current_schema() AND indexname NOT IN (SELECT conname FROM pg_constraint)""")
    assert sorted(actual) == sorted(expected)


def test_constraint_violations_have_the_same_names(store):
    populate(store)
    violations = CHECKS | OTHERS
    # PostgreSQL rejects a value of the wrong type while parsing the statement.
    del violations["jobs.run_at"]
    for name, sql in violations.items():
        with pytest.raises(Constraint) as caught:
            store.store.database.execute(sql.replace("x''", "''"))
        assert caught.value.name == name


def test_overrides_are_few_and_keep_their_signatures():
    shared = statements.load()
    overrides = [
        statement for name, statement in dialect.load().items() if statement is not shared[name]
    ]
    assert len(overrides) <= 20
    for override in overrides:
        original = shared[override.name]
        assert override.shape == original.shape
        assert [*override.params.items(), *override.row.items()] == [
            *original.params.items(),
            *original.row.items(),
        ]


def test_every_statement_prepares_and_no_hot_one_needs_a_sequential_scan(store):
    for name, statement in dialect.load().items():
        plan = store.store.database.execute(f"EXPLAIN (GENERIC_PLAN) {dialect.render(statement)}")
        assert not hot(name) or "Seq Scan" not in str(plan), name
