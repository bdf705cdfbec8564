"""Adds checkpoints to jobs within their limits."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

import msgspec

from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.jobs import checkpoints
from anvilmq_broker.domain.messages.checkpoints import Checkpoint
from anvilmq_broker.store import schema
from anvilmq_broker.store.db.protocol import Row
from anvilmq_broker.store.rows import checkpoint_rows
from anvilmq_broker.store.transaction import Transaction


class Account(msgspec.Struct):
    """The parts of a job that are needed to add a checkpoint to it."""

    created_ms: int
    queue_id: int
    token: str | None
    is_durable: bool
    usage: checkpoints.Usage


class Ledger:
    """Collects new checkpoints for the given jobs, and saves them with a fixed number of statements."""

    def __init__(self, tx: Transaction, numbers: Iterable[int]) -> None:
        self._tx = tx
        self._rows: list[Row] = []
        self._newly_durable: list[int] = []
        rows = tx.db.run_each("checkpoint_usage", sorted(set(numbers)))
        self.accounts = {
            number: Account(created_ms, queue_id, token, bool(flags & schema.DURABLE), checkpoints.Usage(*usage))
            for number, created_ms, queue_id, token, flags, *usage in rows
        }

    def check(self, number: int, added: Sequence[Checkpoint]) -> Rejection | None:
        """Return a rejection if the job has no room for these checkpoints."""
        return checkpoints.check_checkpoints(self.accounts[number].usage.plus(added))

    def add(self, number: int, added: Sequence[Checkpoint]) -> None:
        """Add checkpoints that have passed `check`."""
        account = self.accounts[number]
        for position, checkpoint in enumerate(added, account.usage.entries):
            self._rows.append(checkpoint_rows.to_row(number, position, checkpoint))
            self._tx.staged.bytes += len(checkpoint.value)
        account.usage = account.usage.plus(added)
        if not account.is_durable:
            account.is_durable = True
            self._newly_durable.append(number)

    def write(self) -> None:
        """Save everything. Call this after saving any job that was loaded earlier, because it sets their flags."""
        if self._rows:
            self._tx.db.run_rows("insert_checkpoints", self._rows, self._tx.now_ms)
        if self._newly_durable:
            self._tx.db.run_each("mark_durable", self._newly_durable)
