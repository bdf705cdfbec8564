"""Chooses between libsql and sqlite3, which share one file format."""

import sqlite3
from pathlib import Path

from anvilmq_broker.store.db.driver_choice import choose_driver
from anvilmq_broker.store.db.sqlite.connection import Connection
from anvilmq_broker.store.db.sqlite.stdlib import MIN_SQLITE_VERSION, StdlibConnection, is_libsql


def connect(path: Path | str) -> Connection:
    """Open a database with sqlite3 if it is linked to libSQL, or else with the libsql package if
    that is installed.
    """
    if choose_driver(is_linked_to_libsql=is_libsql()) != "libsql":
        return StdlibConnection(path)
    from anvilmq_broker.store.db.libsql.driver import LibsqlConnection

    return LibsqlConnection(path)


def connect_read_only(path: Path) -> Connection:
    """Open a connection that can neither write nor checkpoint, and so is safe alongside the
    engine's.
    """
    return connect(f"{path.absolute().as_uri()}?mode=ro")


def connect_in_memory(path: str) -> Connection:
    """Prefer sqlite3, which caches prepared statements, unless its SQLite is too old."""
    return (
        StdlibConnection(path)
        if sqlite3.sqlite_version_info >= MIN_SQLITE_VERSION
        else connect(path)
    )
