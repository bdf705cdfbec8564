"""Decides what happens to jobs that share a deduplication ID (rule 2.3).

A reservation records the job that holds an ID. In keep-last mode, it can also name one pending job.
That job is the *successor*, and it stays out of the ready queue until the holder finishes.
"""

import msgspec
from msgspec.structs import replace

from anvilmq_broker.domain import ids
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.jobs.job import Change, Job
from anvilmq_broker.domain.messages.common import JobRef
from anvilmq_broker.domain.messages.deduplication import (
    Deduplication,
    Mode,
    Reservation,
)
from anvilmq_broker.domain.state import State


class Decision(msgspec.Struct, frozen=True):
    """The outcome of an add: the ID's new reservation, whether the job is dropped, and which job it
    replaces.
    """

    reservation: Reservation
    duplicate: bool = False
    replaces: JobRef | None = None


def reserve(option: Deduplication, job: JobRef, now_ms: int) -> Reservation:
    return Reservation(
        option.mode, job, option.ttl_ms, now_ms + option.ttl_ms if option.ttl_ms else 0
    )


def decide(
    option: Deduplication, new: JobRef, current: Reservation | None, holder: Job | None, now_ms: int
) -> Decision:
    """Decide whether a new job is added, dropped as a duplicate, or replaces an earlier job.

    `current` is the deduplication ID's unexpired reservation. `holder` is the job that holds it, if
    that job still exists.
    """
    new_reservation = reserve(option, new, now_ms)
    if current is None:
        return Decision(new_reservation)
    if option.mode is not current.mode or option.mode in (Mode.SIMPLE, Mode.THROTTLE):
        return Decision(current, duplicate=True)
    # Never replace a job that has started or belongs to a flow, because it may already have caused
    # side effects.
    replaceable_holder = (
        holder if holder is not None and not holder.starts and holder.flow is None else None
    )
    if option.mode is Mode.DEBOUNCE:
        # Debouncing always adds the new job, because dropping it would lose the latest payload. The
        # holder is replaced only if it has yet to run.
        if replaceable_holder and not replaceable_holder.terminal:
            return Decision(new_reservation, replaces=current.holder)
        return Decision(new_reservation)
    # In keep-last mode, the new job either replaces the holder or becomes its only successor.
    if replaceable_holder and current.pending is None:
        return Decision(new_reservation, replaces=current.holder)
    return Decision(replace(current, pending=new), replaces=current.pending)


def without(current: Reservation, job: Job) -> Reservation | None:
    """Return what remains of a reservation after a job finished, or was deleted unfinished."""
    if job.ref == current.pending:
        return replace(current, pending=None)
    if job.ref != current.holder:
        return current
    if current.pending is not None:
        return replace(current, holder=current.pending, pending=None)
    abandoned = current.mode is Mode.DEBOUNCE and job.state is State.CANCELLED
    return current if current.ttl_ms and job.terminal and not abandoned else None


def make_successor(job: Job) -> Job:
    return replace(job, successor=True, ready_at_ms=None, ready_seq=None)


def keep_as_successor(change: Change) -> Change:
    """Keep a job that is waiting for its deduplication ID out of the ready queue after an edit or a
    promotion.
    """
    job = change.job
    return replace(
        change, job=replace(job, successor=False) if job.terminal else make_successor(job)
    )


def promote_successor(job: Job, now_ms: int) -> Job:
    """Queue a job that was waiting for its deduplication ID. Any remaining delay still applies."""
    ready_at = max(job.run_at_ms, now_ms) if job.state is State.DELAYED else now_ms
    return replace(
        job, successor=False, run_at_ms=ready_at, ready_at_ms=ready_at, ready_seq=job.number
    )


def not_found(queue: str, deduplication_id: str) -> Rejection:
    return Rejection(
        "DEDUPLICATION_NOT_FOUND",
        f"deduplication ID {deduplication_id!r} is not in use in queue {queue!r}",
        "deduplication_id",
        {"queue": queue, "deduplication_id": deduplication_id},
    )


def held(deduplication_id: str, holder: JobRef) -> Rejection:
    """Reject a retry because another job now holds the ID."""
    job_id = ids.encode(holder.created_ms, holder.number)
    return Rejection(
        "KEY_HELD",
        f"deduplication ID {deduplication_id!r} is held by job {job_id}; wait for that job to finish, or release the ID",
        "job_id",
        {"key": deduplication_id, "job_id": job_id},
    )
