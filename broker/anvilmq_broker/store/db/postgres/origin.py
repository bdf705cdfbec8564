"""Recognizes a schema that was overwritten with a dump of itself.

A dump contains a record of where its tables were. Restoring it creates new tables, so the record no
longer matches.
"""

from typing import Final

import msgspec

from anvilmq_broker.store.db.postgres.database import PostgresDatabase

TABLE_OID: Final = "'engine'::regclass::oid::bigint"


class _Origin(msgspec.Struct, frozen=True):
    """`place` holds the cluster's identifier and the names of the database and schema."""

    place: tuple[str, str, str]
    table_oid: int


def was_restored_in_place(db: PostgresDatabase) -> bool:
    """Return whether a dump has replaced the tables since `record` saved their origin.

    This is True only if the cluster, database and schema are still the same (`place`). A dump that
    was loaded elsewhere may be a planned move that lost no data, so it does not count as a restore.
    """
    rows = db.execute("SELECT value FROM meta WHERE key = 'origin'")
    if not rows:
        return False
    recorded, current = msgspec.json.decode(rows[0][0], type=_Origin), _current(db)
    return recorded.place == current.place and recorded.table_oid != current.table_oid


def record(db: PostgresDatabase) -> None:
    """Store where the tables are now."""
    db.write_meta("origin", _current(db))


def _current(db: PostgresDatabase) -> _Origin:
    ((database, schema, table_oid, can_identify),) = db.execute(
        f"SELECT current_database(), current_schema(), {TABLE_OID}, "
        "has_function_privilege('pg_control_system()', 'EXECUTE')"
    )
    cluster = (
        db.execute("SELECT system_identifier::text FROM pg_control_system()")[0][0]
        if can_identify
        else ""
    )
    return _Origin((cluster, database, schema), table_oid)
