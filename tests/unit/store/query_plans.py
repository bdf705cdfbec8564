"""How the database carries out each named statement, as kept in query_plans.txt.

Renew the file with `python -m tests.unit.store.query_plans`, and read the difference before it is committed.
"""

from pathlib import Path
from typing import Final

from anvilmq_broker.store.db import migrations
from anvilmq_broker.store.db.libsql.driver import LibsqlConnection
from anvilmq_broker.store.db.sqlite import dialect
from anvilmq_broker.store.db.sqlite.connection import Connection
from anvilmq_broker.store.db.sqlite.database import SqliteDatabase

FILE: Final = Path(__file__).with_name("query_plans.txt")


def plans(connect=LibsqlConnection) -> dict[str, list[str]]:
    """By name of a statement: the steps of its plan, for an empty file of today's schema."""
    connection = connect(":memory:")
    migrations.migrate(SqliteDatabase(connection), migrations.load("sqlite"))
    found = {name: _plan(connection, statement) for name, statement in sorted(dialect.load().items())}
    connection.close()
    return found


def kept() -> str:
    """What the file says."""
    return FILE.read_text("utf-8")


def written(found: dict[str, list[str]]) -> str:
    """The plans as the file has them."""
    return "\n".join("\n".join([name, *(f"    {step}" for step in steps), ""]) for name, steps in found.items())


def _plan(connection: Connection, statement: dialect.Rendered) -> list[str]:
    places = len(statement.source.params) + bool(statement.source.row) + bool(statement.blobs)
    return [row[3] for row in connection.execute(f"EXPLAIN QUERY PLAN {statement.text}", (None,) * places)]


if __name__ == "__main__":
    FILE.write_text(written(plans()), "utf-8")
