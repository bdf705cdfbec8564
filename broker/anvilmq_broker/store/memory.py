"""The in-memory store, for tests and local development."""

from __future__ import annotations

from anvilmq_broker.domain.queues.limits import Limits
from anvilmq_broker.store import protocol
from anvilmq_broker.store.db.libsql import drivers
from anvilmq_broker.store.db.sqlite.memory import MemoryDatabase
from anvilmq_broker.store.store import SqlStore


class MemoryStore(SqlStore):
    """A store whose data survives stop and start, and lasts as long as this object."""

    def __init__(self, *, rng: protocol.RandomSource, limits: Limits | None = None) -> None:
        super().__init__(MemoryDatabase(drivers.connect_in_memory), rng=rng, limits=limits)
