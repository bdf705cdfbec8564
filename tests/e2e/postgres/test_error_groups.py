"""Error groups for the exceptions that psycopg and SQLAlchemy raise against PostgreSQL."""

import functools

import psycopg
import pytest
import sqlalchemy as sa

from tests.support.error_causes import assert_one_group_per_cause

STATEMENTS = {
    "name": "insert into users (name) values (%(slug)s), (%(slug)s)",
    "email": "insert into users (email) values (%(slug)s), (%(slug)s)",
    "null": "insert into users (name, plan) values (%(slug)s, null)",
    "orders": "select %(slug)s from orders",
    "invoices": "select %(slug)s from invoices",
    "number": "select cast(%(slug)s as integer)",
}


def with_psycopg(url, statement, slug):
    with psycopg.connect(url) as connection:
        connection.execute(statement, {"slug": slug})


def with_sqlalchemy(url, statement, slug):
    engine = sa.create_engine(
        "postgresql+psycopg://", creator=lambda: psycopg.connect(url), poolclass=sa.NullPool
    )
    with engine.begin() as connection:
        connection.exec_driver_sql(statement, {"slug": slug})


@pytest.mark.parametrize("execute", [with_psycopg, with_sqlalchemy])
def test_each_constraint_and_missing_table_is_one_group(url, execute):
    execute(
        url,
        "create table users (name text unique, email text unique, plan text not null default 'free')",
        "",
    )
    assert_one_group_per_cause(
        {name: functools.partial(execute, url, sql) for name, sql in STATEMENTS.items()}
    )
