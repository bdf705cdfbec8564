"""Finds the jobs that a retry may run after a later job of their group (rule 3.9).

The later jobs may have been deleted, so they cannot be the evidence. Instead, a group notes the
failures since its last start, and any job that is not among them may have been overtaken.
"""

from collections.abc import Iterable, Sequence
from typing import Final

import msgspec

from anvilmq_broker.domain import ids
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.jobs.job import Job
from anvilmq_broker.domain.messages.common import JobRef
from anvilmq_broker.domain.queues.dead_letters import FailedJob
from anvilmq_broker.domain.queues.groups import has_lost_its_turn
from anvilmq_broker.store import sql
from anvilmq_broker.store.transaction import Transaction

CAUSE: Final = "overtaken"
"""The `needs_force` of the rejection."""
FILTER_REMEDY: Final = "name it by its ID, or include overtaken jobs"


class _Failures(msgspec.Struct, frozen=True):
    """The columns of a group that record the jobs that have ended since its last start."""

    own_concurrency: int | None = None
    halted_by: int | None = None
    first_failed: int | None = None
    first_failed_at: int | None = None
    previous_failed: int | None = None

    def includes(self, number: int, finished_at_ms: int) -> bool:
        if number in (self.halted_by, self.first_failed):
            return True
        if self.first_failed is None or self.first_failed_at is None:
            return False
        return number > self.first_failed and finished_at_ms >= self.first_failed_at

    def follows_failure(self, number: int) -> bool:
        """Return whether the job started directly after an earlier job's failure.

        A filter skips that earlier job. Retrying only this one would reverse their order for good.
        """
        if self.previous_failed is None or number == self.halted_by:
            return False
        return self.previous_failed < number


class _Ended(msgspec.Struct, frozen=True):
    queue: str
    group_id: str
    number: int
    finished_at_ms: int


def among(tx: Transaction, jobs: Iterable[Job], *, by_filter: bool) -> list[Job]:
    """Return the jobs that may have been overtaken, or that a filter must keep behind such jobs."""
    candidates = [job for job in jobs if has_lost_its_turn(job)]
    ended = [_Ended(job.queue, job.group_id, job.number, job.finished_at_ms) for job in candidates]
    numbers = _find(tx, ended, by_filter=by_filter)
    return [job for job in candidates if job.number in numbers]


def includes_removed(tx: Transaction, failed: FailedJob, *, by_filter: bool) -> bool:
    """Return whether the removed job behind a dead letter may have been overtaken."""
    options = failed.options
    if not options.group_id:
        return False
    ended = _Ended(options.queue, options.group_id, failed.ref.number, finished_at_ms=0)
    return bool(_find(tx, [ended], by_filter=by_filter))


def problem(group_id: str, *, by_filter: bool) -> str:
    cause = f"would run out of order, because a later job of group {group_id!r} may have run"
    return f"{cause} or an earlier one has failed" if by_filter else cause


def warning(ref: JobRef, group_id: str) -> str:
    job_id = ids.encode(ref.created_ms, ref.number)
    return f"job {job_id} runs out of order if a later job of group {group_id!r} has run"


def count(rejections: Iterable[Rejection]) -> int:
    """Return how many of the rejections are for overtaken jobs."""
    return sum(rejection.metadata.get("needs_force") == CAUSE for rejection in rejections)


def _find(tx: Transaction, jobs: Sequence[_Ended], *, by_filter: bool) -> set[int]:
    if not jobs:
        return set()
    queues = {job.queue: tx.find_queue(job.queue) for job in jobs}
    keys = {(queue.id, job.group_id) for job in jobs if (queue := queues[job.queue]) is not None}
    rows = sql.group_failures(tx.db, sorted(keys)) if keys else []
    by_group = {
        (row.queue_id, row.group_id): _Failures(
            own_concurrency=row.concurrency,
            halted_by=row.halted_by,
            first_failed=row.first_failed,
            first_failed_at=row.first_failed_at,
            previous_failed=row.previous_failed,
        )
        for row in rows
    }
    overtaken = set()
    for job in jobs:
        queue = queues[job.queue]
        if queue is None:
            overtaken.add(job.number)  # A redrive creates it again, with one place per group.
            continue
        failures = by_group.get((queue.id, job.group_id), _Failures())
        places = failures.own_concurrency or tx.controls(queue).settings.group_concurrency
        is_latest = failures.includes(job.number, job.finished_at_ms)
        if places == 1 and (not is_latest or (by_filter and failures.follows_failure(job.number))):
            overtaken.add(job.number)
    return overtaken
