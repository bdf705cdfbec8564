"""The connection behavior and error translation that sqlite3 and libsql share."""

import ctypes
import re
from abc import ABC, abstractmethod
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final

from anvilmq_broker.domain.errors import (
    Busy,
    Constraint,
    Corrupt,
    StorageFull,
    StorageIO,
    StoreError,
)
from anvilmq_broker.store.db.protocol import Row, Scalar
from anvilmq_broker.store.db.sqlite import binding

_ERRORS: Final[tuple[tuple[str, type[StoreError]], ...]] = (
    ("database or disk is full", StorageFull),
    ("disk I/O error", StorageIO),
    ("attempt to write a readonly database", StorageIO),
    ("unable to open database file", StorageIO),
    ("Unable to open connection to local database", StorageIO),
    ("database is locked", Busy),
    ("database table is locked", Busy),
    ("database disk image is malformed", Corrupt),
    ("file is not a database", Corrupt),
    ("malformed database schema", Corrupt),
    ("Could not decode to UTF-8", Corrupt),
)
_CHECK: Final = re.compile(r"CHECK constraint failed: (\w+)")
_OTHER_CONSTRAINT: Final = re.compile(
    r"(UNIQUE|NOT NULL|FOREIGN KEY) constraint failed(?:: ([\w., ]+))?"
)
_DATATYPE: Final = re.compile(r"cannot store \w+ value in \w+ column ([\w.]+)")


def translate(error: Exception) -> StoreError:
    """Classify a driver error by its message, because libsql raises ValueError for everything."""
    text = str(error)
    if named := _CHECK.search(text) or _DATATYPE.search(text):
        return Constraint(named[1], text)
    if other := _OTHER_CONSTRAINT.search(text):
        return Constraint(other[2] or other[1].lower().replace(" ", "_"), text)
    for part, kind in _ERRORS:
        if part in text:
            return kind(text)
    return StoreError(text)


class Connection(ABC):
    """A connection that binds only safe values, fetches every row and raises StoreError.

    Attributes:
        was_full: Set when a statement fails because the disk is full. The code that handles this
            resets it.
        bound_bytes: The size of the values that have been bound. Each transaction resets it.
    """

    driver: str
    _driver_error: type[Exception]

    def __init__(self, path: Path | str) -> None:
        self.was_full = False
        self.bound_bytes = 0
        try:
            self._inner = self._connect(str(path))
        except self._driver_error as error:
            raise translate(error) from error

    @property
    def in_transaction(self) -> bool:
        """Whether a transaction is open. SQLite rolls back by itself when the disk is full."""
        return bool(self._inner.in_transaction)

    def execute(self, sql: str, args: Sequence[Scalar] = ()) -> list[Row]:
        """Run one statement and fetch all rows, so that no open cursor pins the WAL or blocks a
        commit.
        """
        if args:
            self.bound_bytes += binding.check_arguments(args)
        try:
            return self._fetch(sql, args)
        except self._driver_error as error:
            self.was_full |= isinstance(translate(error), StorageFull)
            raise translate(error) from error

    def close(self) -> None:
        """Close the connection. Closing the last connection to a file checkpoints its WAL."""
        self._inner.close()

    def leave_open(self) -> None:
        """Leak the connection, so that not even interpreter shutdown can checkpoint the file."""
        ctypes.pythonapi.Py_IncRef(ctypes.py_object(self._inner))

    @abstractmethod
    def _connect(self, path: str) -> Any: ...

    @abstractmethod
    def _fetch(self, sql: str, args: Sequence[Scalar]) -> list[Row]: ...
