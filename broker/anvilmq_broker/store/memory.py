"""The in-memory store, for tests and local development."""

from pathlib import Path

from anvilmq_broker.domain.errors import StoreError
from anvilmq_broker.domain.queues.limits import Limits
from anvilmq_broker.store import protocol
from anvilmq_broker.store.db.libsql import drivers
from anvilmq_broker.store.db.sqlite.connection import Connection
from anvilmq_broker.store.db.sqlite.memory import MemoryDatabase
from anvilmq_broker.store.store import SqlStore


class MemoryStore(SqlStore):
    """A store whose data survives stop and start, and lasts as long as this object.

    Args:
        scratch_file: A database to use in place of an empty one. A crash can corrupt it.
    """

    def __init__(
        self,
        *,
        rng: protocol.RandomSource,
        limits: Limits | None = None,
        scratch_file: Path | None = None,
    ) -> None:
        if scratch_file is None:
            self._memory_database = MemoryDatabase(drivers.connect_in_memory)
        else:
            self._memory_database = MemoryDatabase(lambda _: _open_scratch(scratch_file))
        super().__init__(self._memory_database, rng=rng, limits=limits)

    def save_copy(self, path: Path) -> None:
        """Write the data to a file that is empty or missing. Raises StoreError."""
        self._memory_database.connection.execute("VACUUM INTO ?", (str(path),))


def _open_scratch(path: Path) -> Connection:
    connection = drivers.connect_in_memory(str(path))
    try:
        connection.execute("PRAGMA synchronous = OFF")
        connection.execute("PRAGMA journal_mode = MEMORY")
    except StoreError:
        connection.close()
        raise
    return connection
