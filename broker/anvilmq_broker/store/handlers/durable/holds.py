"""Holds jobs until there is code that fits their checkpoints (rules 10.11 and 10.12)."""

from collections.abc import Sequence
from typing import Final

from msgspec.structs import replace

from anvilmq_broker.domain import events
from anvilmq_broker.domain.jobs import checkpoints
from anvilmq_broker.domain.jobs.job import Change, Job
from anvilmq_broker.domain.jobs.transitions import requeue
from anvilmq_broker.domain.messages.checkpoints import Kind
from anvilmq_broker.store import schema, sql
from anvilmq_broker.store.handlers.changes import saving
from anvilmq_broker.store.handlers.durable import failures
from anvilmq_broker.store.handlers.groups import gate
from anvilmq_broker.store.protocol import Effect, Slot
from anvilmq_broker.store.rows import checkpoint_rows
from anvilmq_broker.store.sql import DeliveryRow
from anvilmq_broker.store.transaction import Transaction

_WORK: Final = (Kind.STEP, Kind.PATCH, *checkpoints.WAITS)
_MIN_DELAY_MS: Final = 1_000
_MAX_DELAY_MS: Final = 300_000
_NO_SUITABLE_WORKER: Final = "the job has taken a patch, and the free workers do not support patches. Start a worker that does."


def record(tx: Transaction, jobs: Sequence[Job], reason: str) -> dict[int, int]:
    """Store why the jobs are held, and return the delay of each. It grows with the time that the
    job has been held.
    """
    failures.reset_time_limits(tx, [job for job in jobs if job.compensating])
    for job in jobs:
        if not job.on_hold:
            # An earlier hold that has ended must not lengthen this one.
            sql.clear_blocked(tx.db, job.number)
    rows = sql.hold_jobs(tx.db, [job.number for job in jobs], reason, tx.now_ms)
    return {
        number: round(
            min(max(tx.now_ms - since_ms, _MIN_DELAY_MS), _MAX_DELAY_MS)
            * (1 - tx.context.spread() / 2)
        )
        for number, since_ms in sorted(rows)
    }


def assign(tx: Transaction, heads: Sequence[DeliveryRow], slots: list[Slot]) -> int:
    """Reorder the slots so that patched jobs get workers that support patches. Hold the rest, and
    return their number.
    """
    patched = checkpoint_rows.patched_jobs(
        tx.db, [head.number for head in heads if head.flags & schema.DURABLE]
    )
    # A stalled job keeps its slot, which was chosen to separate it from other suspects.
    taken = {index for index, head in enumerate(heads) if head.number in patched or head.stalled}
    spare = [
        index for index, slot in enumerate(slots) if slot.supports_patches and index not in taken
    ]
    unserved = []
    for index, head in enumerate(heads):
        if head.number in patched and not slots[index].supports_patches:
            if spare:
                other = spare.pop()
                slots[index], slots[other] = slots[other], slots[index]
            else:
                unserved.append(head.number)
    if unserved:
        jobs = tx.load_many(unserved)
        delays_ms = record(tx, jobs, _NO_SUITABLE_WORKER)
        held = [
            (job, requeue(replace(job, on_hold=True), delays_ms[job.number], tx.context))
            for job in jobs
        ]
        # The engine needs no effects, because it asks for the queue's next ready time after a
        # claim.
        saving.save_all(tx, [Change(before, after, events.Kind.RELEASED) for before, after in held])
        gate.refresh(tx)
    return len(unserved)


def waive_history(tx: Transaction, job: Job) -> None:
    """Let later runs differ from the job's saved work. A run that reaches it still gets its
    outcome.
    """
    waived = []
    for checkpoint in checkpoint_rows.load(tx.db, [job.number])[job.number]:
        if checkpoint.kind not in _WORK:
            continue
        changed = checkpoints.with_details(checkpoint, abandoned=True)
        if checkpoint.details.arguments_hash:
            changed = checkpoints.with_details(changed, arguments_hash=0)
        waived.append((job.number, changed))
    checkpoint_rows.put(tx.db, waived)


def restart(tx: Transaction, job: Job) -> list[Effect]:
    """Queue a held job whose checkpoints have been deleted."""
    fresh = replace(
        job, on_hold=False, compensates=False, compensating=False, finish_message="", caused_by=None
    )
    return saving.save(tx, Change(job, requeue(fresh, 0, tx.context), events.Kind.PROMOTED))
