"""The row that keeps two copies of the same data from serving after a migration between stores."""

from typing import Literal

import msgspec

from anvilmq_broker.domain.errors import StartupError
from anvilmq_broker.store import sql
from anvilmq_broker.store.db.protocol import Database


class Marker(msgspec.Struct, frozen=True):
    """A database's part in a migration. The defaults describe a database that was never migrated.

    Attributes:
        state: Brokers start only on an active database.
        dataset: Random ID that every copy of the same broker's data shares.
        copy: Random ID of one attempt to copy the data. It pairs a retired source with its verified
            target.
    """

    state: Literal["active", "incomplete", "retired"] = "active"
    dataset: str = ""
    copy: str = ""


def load(db: Database) -> Marker:
    return msgspec.json.decode(sql.get_transfer_marker(db) or "{}", type=Marker)


def save(db: Database, marker: Marker) -> None:
    sql.set_transfer_marker(db, msgspec.json.encode(marker).decode())


def require_active(db: Database) -> None:
    """Raise StartupError unless the database may serve."""
    state = load(db).state
    store, other = ("postgres", "libsql") if db.driver == "psycopg" else ("libsql", "postgres")
    command = f"`anvilmq-broker migrate --to {store}`"
    if state == "retired":
        raise StartupError(
            "store_migrated",
            f"the data in this {store} store was migrated to {other}: start the broker with ANVILMQ_STORE={other}, "
            f"or move the data back with {command}",
        )
    if state == "incomplete":
        raise StartupError(
            "migration_incomplete",
            f"a migration into this {store} store has not finished: run {command} again",
        )
