"""Suspends jobs and wakes them (rules 10.2 and 10.3)."""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from anvilmq_broker.domain import rejections
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.jobs import checkpoints, lifecycle
from anvilmq_broker.domain.jobs.job import Job
from anvilmq_broker.domain.messages.attempts import Settlement
from anvilmq_broker.domain.messages.checkpoints import Kind, Status
from anvilmq_broker.store.handlers.common import saving
from anvilmq_broker.store.handlers.durable.ledger import Ledger
from anvilmq_broker.store.protocol import Effect
from anvilmq_broker.store.rows import checkpoint_rows
from anvilmq_broker.store.transaction import Transaction


class Suspensions:
    """Records the waits of the jobs that a batch of settlements suspends."""

    def __init__(self, tx: Transaction, items: Sequence[Settlement]) -> None:
        numbers = sorted({item.number for item in items})
        self._now_ms = tx.now_ms
        self._stored = checkpoint_rows.load(tx.db, numbers, steps=False)
        self._ledger = Ledger(tx, numbers)

    def begin(self, item: Settlement) -> Settlement | Rejection:
        """Record the settlement's new waits, and set its delay to the time until the first of its waits ends."""
        stored = self._stored[item.number]
        known = {(checkpoint.kind, checkpoint.name): checkpoint for checkpoint in stored}
        waits, added = [], []
        for index, wait in enumerate(item.waits):
            if (key := (wait.kind, wait.name)) not in known:
                if wait.kind is Kind.CALL:
                    message = f"the job has no call named {wait.name!r}; add it with AddFlowMerge first"
                    return Rejection("INVALID_FIELD", message, f"waits[{index}].name")
                known[key] = checkpoints.begin(wait, stored, self._now_ms)
                added.append(known[key])
            waits.append(known[key])
        if (rejection := self._ledger.check(item.number, added)) is not None:
            return rejection
        self._ledger.add(item.number, added)
        return replace(item, delay_ms=checkpoints.wake_at_ms(waits, self._now_ms) - self._now_ms)

    def write(self) -> None:
        """Save the waits, after the jobs themselves."""
        self._ledger.write()


def wake(tx: Transaction, jobs: Sequence[Job]) -> list[Effect]:
    """Make those of the jobs that are suspended due now."""
    changes = [lifecycle.wake(job, tx.context) for job in jobs if job.is_suspended(tx.now_ms)]
    return saving.save_all(tx, changes) if changes else []


def wake_callers(tx: Transaction) -> list[Effect]:
    """Wake the jobs whose called children have just finished or been deleted."""
    children, tx.staged.ended_calls = tx.staged.ended_calls, []
    return wake(tx, tx.load_many(sorted({number for (number,) in tx.db.run_each("callers_of", children)})))


def end_sleeps(tx: Transaction, jobs: Sequence[Job]) -> dict[int, Rejection]:
    """End the sleeps of jobs that are being promoted. Return a rejection for each suspended job that has none."""
    suspended = [job for job in jobs if job.is_suspended(tx.now_ms)]
    sleeps = [
        (number, replace(wait, status=Status.DONE))
        for number, waits in checkpoint_rows.load(tx.db, [job.number for job in suspended], steps=False).items()
        for wait in waits
        if wait.kind is Kind.SLEEP and wait.status is Status.PENDING
    ]
    checkpoint_rows.end_waits(tx.db, sleeps)
    woken = {number for number, _ in sleeps}
    return {job.number: rejections.not_sleeping(job) for job in suspended if job.number not in woken}
