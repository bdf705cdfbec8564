"""The order in which drivers are preferred. The supervisor uses it, so it imports no store code."""

from importlib.util import find_spec
from typing import Final

LIBSQL_PROBE: Final = "CREATE TABLE probe (value) RANDOM ROWID"
"""A statement that only libSQL accepts."""


def choose_driver(*, is_linked_to_libsql: bool) -> str:
    """Name the first available driver, given whether the sqlite3 module is linked to libSQL."""
    if is_linked_to_libsql:
        return "sqlite3+libsql"
    return "sqlite3" if find_spec("libsql") is None else "libsql"
