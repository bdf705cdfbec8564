"""A store that fails on request."""

from collections.abc import Callable, Sequence
from typing import Any

from anvilmq_broker.domain.commands import Command
from anvilmq_broker.store import protocol
from anvilmq_broker.store.batch import SqlBatch
from anvilmq_broker.store.memory import MemoryStore
from tests.support import bundles
from tests.support.rng import SeededRandom


class FailingStore(MemoryStore):
    """An in-memory store that calls `fail` with "begin", "apply", "claim" or "commit"."""

    def __init__(self) -> None:
        super().__init__(rng=SeededRandom())
        self.fail: Callable[[str, Any], None] = lambda what, detail: None
        self.accepting = True
        self.abandoned = False
        self.greedy = False
        """If true, reserve a slot for each command without using it."""
        self.began = 0
        self.kept_house: list[bool] = []

    def begin(self, now_ms: int) -> Any:
        self.began += 1
        self.fail("begin", None)
        return FailingBatch(self, super().begin(now_ms))

    def accepts_adds(self) -> bool:
        return self.accepting

    def maintain(self, idle: bool) -> bool:
        self.kept_house.append(idle)
        return False

    def abandon(self) -> None:
        self.abandoned = True


class FailingBatch:
    """Wraps a real batch and injects the store's faults."""

    def __init__(self, store: FailingStore, batch: SqlBatch) -> None:
        self._store = store
        self._batch = batch

    @property
    def is_full(self) -> bool:
        return self._batch.is_full

    def apply(
        self, batch: Sequence[Command], take_slot: protocol.TakeSlot
    ) -> list[protocol.Applied]:
        """Apply the commands before failing, so that there is something to roll back."""
        if self._store.greedy:
            assert take_slot(bundles.QUEUE) is not None
        applied = self._batch.apply(batch, take_slot)
        self._store.fail("apply", batch)
        return applied

    def claim(self, queue: str, slots: Sequence[protocol.Slot]) -> list[protocol.Started]:
        """Claim the jobs before failing."""
        started = self._batch.claim(queue, slots)
        self._store.fail("claim", queue)
        return started

    def next_ready_at(self, queue: str) -> int | None:
        return self._batch.next_ready_at(queue)

    def commit(self) -> None:
        self._store.fail("commit", None)
        self._batch.commit()

    def rollback(self) -> None:
        self._batch.rollback()
