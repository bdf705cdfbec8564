"""Applies a migration to rows that a test has given their earlier form."""

from anvilmq_broker.store.db import migrations


def convert_old_rows(database, *statements):
    """Run the statements, and then migration 42, which changes only rows."""
    step = migrations.load("sqlite")[41]
    database.begin()
    for statement in (*statements, *step.statements):
        database.execute(statement)
    step.convert(database)
    database.commit()
