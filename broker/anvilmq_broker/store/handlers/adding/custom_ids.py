"""Decides which job holds a custom ID (rule 1.17)."""

from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple

import msgspec

from anvilmq_broker.domain import ids, rejections
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.jobs.job import Job
from anvilmq_broker.domain.messages.adding import NewJob
from anvilmq_broker.domain.messages.common import JobRef
from anvilmq_broker.domain.state import State
from anvilmq_broker.store import sql
from anvilmq_broker.store.handlers.deleting import removed_jobs
from anvilmq_broker.store.rows import lapsed_jobs, old_failure_rows
from anvilmq_broker.store.schema import count_key
from anvilmq_broker.store.transaction import Transaction

Key = tuple[str, str]
"""A queue and a custom ID."""
_MAX_WARNINGS: Final = 10


class Match(NamedTuple):
    """The job that has a custom ID."""

    ref: JobRef
    state: int


class _Lookup(msgspec.Struct, frozen=True):
    """The stored jobs that have certain custom IDs.

    Attributes:
        holders: The jobs whose IDs are in use.
        unretained: The finished jobs with a retention time of zero, which only wait to be pruned.
        lapsed: The jobs that are kept past their retention, as `lapsed_jobs` describes.
    """

    holders: dict[Key, Match]
    unretained: list[int]
    lapsed: list[int]


def load(tx: Transaction, jobs: Iterable[NewJob | Job]) -> dict[Key, Match]:
    """Return the holders of these jobs' custom IDs, and free the other IDs for reuse."""
    keys = _stored_keys(tx, jobs)
    if not keys:
        return {}
    lookup = _look_up(tx, keys)
    if lookup.unretained:
        removed_jobs.remember(tx, lookup.unretained)
        sql.release_custom_ids(tx.db, lookup.unretained)
    if lookup.lapsed:
        sql.free_custom_ids(tx.db, lookup.lapsed, tx.now_ms)
    return lookup.holders


def restore(tx: Transaction, retried: Sequence[Job]) -> None:
    """Let retried jobs take back their custom IDs, unless other jobs hold them."""
    jobs = _that_can_lapse(retried)
    holders = load(tx, jobs)
    claims = {(job.queue, job.custom_id): job.number for job in jobs}
    numbers = sorted(number for key, number in claims.items() if key not in holders)
    if numbers:
        sql.hold_custom_ids(tx.db, numbers)


def conflicts(tx: Transaction, jobs: Sequence[Job]) -> dict[int, Rejection]:
    """Reject the retry of each old failure whose work has been added again under its custom ID."""
    failed = [job for job in jobs if job.custom_id and job.state is State.FAILED]
    old = old_failure_rows.among(tx.db, tx.staged, [job.number for job in failed])
    failed = [job for job in failed if job.number in old]
    if not failed:
        return {}
    holders = _look_up(tx, _stored_keys(tx, failed)).holders
    rejected = {}
    for job in failed:
        holder = holders.get((job.queue, job.custom_id))
        if holder is not None and holder.ref != job.ref:
            rejected[job.number] = rejections.custom_id_taken(job, holder.ref)
    return rejected


def retry_warnings(tx: Transaction, repeated: Sequence[Job]) -> tuple[str, ...]:
    """Name the new holders of the custom IDs of the jobs that a retry repeats."""
    jobs = _that_can_lapse(repeated)
    if not jobs:
        return ()
    numbers = {job.number for job in jobs}
    holders = _look_up(tx, _stored_keys(tx, jobs)).holders
    warnings = [
        f"custom ID {custom_id!r} now belongs to job {ids.encode(ref.created_ms, ref.number)} "
        f"in queue {queue!r}; check that the retry does not repeat that job's work"
        for (queue, custom_id), (ref, _) in sorted(holders.items())
        if ref.number not in numbers
    ]
    if len(warnings) > _MAX_WARNINGS:
        total = f"in total, {len(warnings)} custom IDs of the retried jobs belong to other jobs"
        return (*warnings[:_MAX_WARNINGS], total)
    return tuple(warnings)


def _that_can_lapse(jobs: Sequence[Job]) -> list[Job]:
    return [job for job in jobs if job.custom_id and lapsed_jobs.can_lapse(job.flow, job.state)]


def _stored_keys(tx: Transaction, jobs: Iterable[NewJob | Job]) -> set[tuple[int, str]]:
    return {
        (queue.id, job.custom_id)
        for job in jobs
        if job.custom_id and (queue := tx.find_queue(job.queue))
    }


def _look_up(tx: Transaction, keys: set[tuple[int, str]]) -> _Lookup:
    def has_expired(job: sql.RetainedJobRow) -> bool:
        end_ms = _retention_end(tx, job.queue_id, job.state, job.finished_at, job.prune_at)
        return end_ms < tx.now_ms

    matches: dict[Key, Match] = {}
    unretained = []
    candidates = []
    for row in sql.find_custom_ids(tx.db, sorted(keys)):
        if row.finished_at is not None:
            if (
                _retention_end(tx, row.queue_id, row.state, row.finished_at, row.prune_at)
                == row.finished_at
            ):
                unretained.append(row.id)
                continue
            if lapsed_jobs.can_lapse(row.flow_id, row.state):
                candidates.append(row.id)
        matches[tx.queue_name(row.queue_id), row.custom_id] = Match(
            JobRef(row.id, row.created_ms), row.state
        )
    lapsed = lapsed_jobs.among(tx.db, candidates, has_expired)
    holders = {key: match for key, match in matches.items() if match.ref.number not in lapsed}
    return _Lookup(holders, unretained, sorted(lapsed))


def _retention_end(
    tx: Transaction, queue_id: int, state: int, finished_at: int, prune_at: int | None
) -> int:
    if prune_at is not None:
        return prune_at
    # The job has no retention time of its own, so its queue's applies.
    return finished_at + tx.rules(count_key(queue_id, state)).age_ms(state)
