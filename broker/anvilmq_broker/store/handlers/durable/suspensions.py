"""Suspends jobs and wakes them (rules 10.2 and 10.3)."""

from collections.abc import Sequence
from typing import Final

from msgspec.structs import replace

from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.jobs import checkpoints, lifecycle
from anvilmq_broker.domain.jobs.job import Job
from anvilmq_broker.domain.messages.attempts import Settlement
from anvilmq_broker.domain.messages.checkpoints import Checkpoint, Kind, Status
from anvilmq_broker.store import sql
from anvilmq_broker.store.handlers.changes import saving
from anvilmq_broker.store.handlers.durable.ledger import Ledger
from anvilmq_broker.store.protocol import Effect
from anvilmq_broker.store.rows import checkpoint_rows
from anvilmq_broker.store.transaction import Transaction

_SAVED_FIRST: Final = {
    Kind.CALL: "the job has no call named {!r}; add it with AddFlowMerge first",
    Kind.STEP_FAILURE: "the job has no failed step named {!r}; save the failure with SaveSteps first",
}


class Suspensions:
    """Records the waits of the jobs that a batch of settlements suspends."""

    def __init__(self, tx: Transaction, items: Sequence[Settlement]) -> None:
        numbers = sorted({item.number for item in items})
        self._now_ms = tx.now_ms
        # A job can have thousands of finished calls. One matters only if it finished during the
        # run, which then still waits for it.
        self._stored = checkpoint_rows.load(tx.db, numbers, steps=False, finished_calls=False)
        calls = {
            (item.number, wait.kind, wait.name)
            for item in items
            for wait in item.waits
            if wait.kind is Kind.CALL
        }
        for number, stored in self._stored.items():
            calls -= {(number, checkpoint.kind, checkpoint.name) for checkpoint in stored}
        for (number, _, _), call in checkpoint_rows.find(tx.db, sorted(calls)).items():
            self._stored[number].append(call)
        self._ledger = Ledger(tx, numbers)
        self._staged = tx.staged

    def begin(self, job: Job, item: Settlement) -> Settlement | Rejection:
        """Record the settlement's new waits, and set its delay to the time until the first ends."""
        stored = self._stored[item.number]
        inbox = [checkpoint for checkpoint in stored if checkpoint.kind in checkpoints.INBOX]
        known = {(checkpoint.kind, checkpoint.name): checkpoint for checkpoint in stored}
        waits: dict[tuple[Kind, str], Checkpoint] = {}
        for index, wait in enumerate(item.waits):
            if (key := (wait.kind, wait.name)) in known:
                waits[key] = checkpoints.renew(known[key], wait)
            elif wait.kind in _SAVED_FIRST:
                return Rejection(
                    "INVALID_FIELD",
                    _SAVED_FIRST[wait.kind].format(wait.name),
                    f"waits[{index}].name",
                )
            elif key not in waits:
                waits[key] = checkpoints.begin(wait, inbox, self._now_ms)
        added = [wait for key, wait in waits.items() if key not in known]
        if (rejection := self._ledger.check(item.number, added)) is not None:
            return rejection
        self._ledger.add(item.number, added)
        for key, before in known.items():
            if key not in waits and checkpoints.is_awaited(before) and not item.cancel_calls:
                self._ledger.put(item.number, checkpoints.with_details(before, abandoned=True))
            elif waits.get(key, before) != before:
                self._ledger.put(item.number, waits[key])
        delay_ms = checkpoints.wake_at_ms([*waits.values()], stored, self._now_ms) - self._now_ms
        if item.cancel_calls and job.compensating:
            self._staged.cancelled_calls += [
                wait.child.number for wait in waits.values() if wait.child
            ]
            delay_ms = min(delay_ms, item.delay_ms)
        tries = (wait.details for wait in waits.values() if wait.kind is Kind.STEP_FAILURE)
        error = next(
            (failed.error for failed in tries if failed.ended_at_ms >= job.started_at_ms), None
        )
        return replace(item, delay_ms=delay_ms, error=error)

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
    numbers = sorted({number for (number,) in sql.callers_of(tx.db, children)})
    callers = [job for job in tx.load_many(numbers) if job.is_suspended(tx.now_ms)]
    rows = sql.unfinished_calls(tx.db, [job.number for job in callers]) if callers else []
    delays_ms = {number: checkpoints.wake_delay_ms(count) for number, count in rows}
    changes = [
        lifecycle.wake(job, tx.context, delays_ms.get(job.number, 0))
        for job in callers
        if not delays_ms.get(job.number)
        or job.run_at_ms > tx.now_ms + checkpoints.MAX_WAKE_DELAY_MS
    ]
    return saving.save_all(tx, changes) if changes else []


def end_timers(tx: Transaction, jobs: Sequence[Job], *, sleeps: bool) -> set[int]:
    """End the steps' backoffs, and optionally the sleeps, of jobs that are being promoted.

    Return the numbers of the suspended jobs that have none.
    """
    suspended = [job.number for job in jobs if job.is_suspended(tx.now_ms)]
    kinds = (Kind.STEP_FAILURE, Kind.SLEEP) if sleeps else (Kind.STEP_FAILURE,)
    ended = [
        (number, checkpoints.end(wait, Status.DONE, tx.now_ms))
        for number, waits in checkpoint_rows.load(tx.db, suspended, steps=False).items()
        for wait in waits
        if wait.kind in kinds and checkpoints.is_awaited(wait)
    ]
    checkpoint_rows.put(tx.db, ended)
    return set(suspended) - {number for number, _ in ended}
