"""Adds checkpoints to jobs within their limits."""

from collections.abc import Iterable, Sequence

import msgspec
from msgspec.structs import replace

from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.jobs import checkpoints
from anvilmq_broker.domain.messages.checkpoints import Checkpoint, Kind
from anvilmq_broker.store import schema, sql
from anvilmq_broker.store.rows import checkpoint_rows
from anvilmq_broker.store.transaction import Transaction


class Account(msgspec.Struct):
    """The parts of a job that are needed to add a checkpoint to it."""

    created_ms: int
    queue_id: int
    token: str | None
    last_token: str | None
    flags: int
    usage: checkpoints.Usage
    next_position: int


class Ledger:
    """Collects new and changed checkpoints of the given jobs, and saves them with a fixed number of
    statements.
    """

    def __init__(self, tx: Transaction, numbers: Iterable[int]) -> None:
        self._tx = tx
        self.changed: dict[checkpoint_rows.Key, Checkpoint] = {}
        self._flagged: dict[int, list[int]] = {}
        rows = sql.checkpoint_usage(tx.db, sorted(set(numbers)))
        self.accounts = {
            row.id: Account(
                row.created_ms,
                row.queue_id,
                row.token,
                row.last_token,
                row.traits,
                checkpoints.Usage(row.entries, row.total_size),
                row.next_position,
            )
            for row in rows
        }

    def check(self, number: int, added: Sequence[Checkpoint]) -> Rejection | None:
        """Return a rejection if the job has no room for these checkpoints."""
        return checkpoints.check_checkpoints(self.accounts[number].usage.plus(added))

    def add(self, number: int, added: Sequence[Checkpoint]) -> None:
        """Add checkpoints that have passed `check`."""
        account = self.accounts[number]
        for position, checkpoint in enumerate(added, account.next_position):
            self.put(
                number,
                replace(checkpoint, position=position, at_ms=checkpoint.at_ms or self._tx.now_ms),
            )
            if checkpoint.kind is Kind.COMPENSATION:
                self._set_flag(number, schema.COMPENSATES)
        account.usage = account.usage.plus(added)
        account.next_position += len(added)
        self._set_flag(number, schema.DURABLE)

    def save(self, number: int, before: Checkpoint | None, after: Checkpoint) -> Rejection | None:
        """Add or change a checkpoint, unless the job has no room for it."""
        if before is None:
            if (rejection := self.check(number, [after])) is None:
                self.add(number, [after])
            return rejection
        account = self.accounts[number]
        usage = account.usage._replace(
            size=account.usage.size + checkpoints.size_of(after) - checkpoints.size_of(before)
        )
        if (rejection := checkpoints.check_checkpoints(usage)) is None:
            account.usage = usage
            self.put(number, after)
        return rejection

    def put(self, number: int, checkpoint: Checkpoint) -> None:
        """Store a checkpoint without counting it, because its size is unchanged or is a message."""
        self.changed[number, checkpoint.kind, checkpoint.name] = checkpoint

    def write(self) -> None:
        """Save everything. Call this after saving any job that was loaded earlier, because it sets
        their flags.
        """
        checkpoint_rows.put(
            self._tx.db, ((number, changed) for (number, _, _), changed in self.changed.items())
        )
        for flag, numbers in self._flagged.items():
            sql.set_durable_flags(self._tx.db, numbers, flag)

    def _set_flag(self, number: int, flag: int) -> None:
        if not (account := self.accounts[number]).flags & flag:
            account.flags |= flag
            self._flagged.setdefault(flag, []).append(number)
