"""Finds the few waiting or delayed jobs that a listing wants among the many that it does not.

A listing is ordered by job number, but a job's reported state depends on its due time, and no index
has both orders. If a range of due times or a priority has few jobs, the listing reads all of their
numbers and sorts them. If it has many, or nearly all, the listing scans by number as usual.
"""

from typing import Final, NamedTuple

from anvilmq_broker.domain.messages.jobs import JobFilter
from anvilmq_broker.domain.state import State
from anvilmq_broker.store import sql
from anvilmq_broker.store.cache import Cache
from anvilmq_broker.store.db.protocol import Database
from anvilmq_broker.store.queries.merged_scans import Scope, split_numbers
from anvilmq_broker.store.schema import count_key

MAX_SORTED_JOBS: Final = 25_000
"""Maximum number of jobs to sort for one listing. The queues share it."""
_SORTED_PER_SKIPPED: Final = 100
"""Sorting is worthwhile if it skips one unwanted job for this many wanted ones."""
_MAX_COUNTED_AT_ONCE: Final = 1_000
"""Counting this many wanted jobs costs less than a statement that may avoid the count."""
END_OF_TIME_MS: Final = 2**53 - 1


class Narrowed(NamedTuple):
    """The numbers of the jobs that can match in some scopes, and the scopes that need a scan."""

    numbers: set[int]
    scopes: list[Scope]


class _TimeRange(NamedTuple):
    queue_id: int
    state: int
    after_ms: int
    until_ms: int


def narrow(
    cache: Cache, db: Database, job_filter: JobFilter, scopes: list[Scope], now_ms: int
) -> Narrowed:
    """Replace each scope in which few jobs can match with the numbers of those jobs."""
    ranges = [
        time_range
        for scope in scopes
        if (time_range := _time_range(cache, job_filter, scope, now_ms))
    ]
    ranges = _without_complete_ranges(db, ranges)
    ranges = _without_dominant_priority(cache, db, ranges, _only_priority(job_filter))
    if not ranges:
        return Narrowed(set(), scopes)
    limit = MAX_SORTED_JOBS // len(ranges)
    rows = sql.count_jobs_by_run_at(db, ranges, limit + 1)
    wanted = {(queue_id, state): jobs for queue_id, state, jobs in rows}

    # The index of due times has only some of the waiting jobs. The ready queue has the others.
    ready_args = (_only_priority(job_filter), now_ms, limit + 1)
    if queue_ids := [queue_id for queue_id, state in wanted if state == State.WAITING]:
        for queue_id, jobs in sql.count_ready_jobs_of_priority(db, queue_ids, *ready_args):
            wanted[queue_id, State.WAITING] += jobs

    small = {
        scope
        for scope, jobs in wanted.items()
        if jobs <= min(limit, _SORTED_PER_SKIPPED * (cache.jobs_in(count_key(*scope)) - jobs))
    }
    joined_ids = []
    if queue_ids := [queue_id for queue_id, state in small if state == State.WAITING]:
        joined_ids += sql.list_ready_jobs_of_priority(db, queue_ids, *ready_args)
    if ranges := [one for one in ranges if (one.queue_id, one.state) in small]:
        joined_ids += sql.list_jobs_by_run_at(db, ranges, limit)
    numbers = {number for (joined,) in joined_ids for number in split_numbers(joined)}
    return Narrowed(numbers, [scope for scope in scopes if scope not in small])


def _without_complete_ranges(db: Database, ranges: list[_TimeRange]) -> list[_TimeRange]:
    """Leave out the ranges of future jobs that have nothing to skip, which saves counting them."""
    due = [
        _TimeRange(queue_id, state, -END_OF_TIME_MS, after_ms)
        for queue_id, state, after_ms, until_ms in ranges
        if until_ms == END_OF_TIME_MS
    ]
    rows = sql.count_jobs_by_run_at(db, due, 1) if due else []
    complete = {(queue_id, state) for queue_id, state, jobs in rows if not jobs}
    return [one for one in ranges if (one.queue_id, one.state) not in complete]


def _without_dominant_priority(
    cache: Cache, db: Database, ranges: list[_TimeRange], priority: int | None
) -> list[_TimeRange]:
    """Leave out large backlogs in which nearly every job has the wanted priority."""
    sizes = {
        queue_id: jobs
        for queue_id, state, _, _ in ranges
        if state == State.WAITING
        and (jobs := cache.jobs_in(count_key(queue_id, state))) > _MAX_COUNTED_AT_ONCE
    }
    if not sizes:
        return ranges
    limit = MAX_SORTED_JOBS // _SORTED_PER_SKIPPED // len(sizes) + 1
    rows = sql.count_jobs_of_other_priorities(db, list(sizes), priority, limit)
    dominated = {
        (queue_id, State.WAITING)
        for queue_id, others in rows
        if others < min(limit, sizes[queue_id] // _SORTED_PER_SKIPPED)
    }
    return [one for one in ranges if (one.queue_id, one.state) not in dominated]


def _time_range(
    cache: Cache, job_filter: JobFilter, scope: Scope, now_ms: int
) -> _TimeRange | None:
    """Return the due times of a scope's matching jobs, or None if the scope needs a scan."""
    queue_id, state = scope
    wants_waiting = State.WAITING in job_filter.states
    wants_delayed = State.DELAYED in job_filter.states
    if wants_waiting and not wants_delayed:
        has_priority = _only_priority(job_filter) is not None
        if state == State.DELAYED or (state == State.WAITING and has_priority):
            return _TimeRange(queue_id, state, -END_OF_TIME_MS, now_ms)
    if wants_delayed and not wants_waiting and state == State.DELAYED:
        # An ordering delay can keep a job delayed after its stored due time.
        queue = cache.queues[cache.queue_names[queue_id]]
        if not queue.controls.settings.ordering_delay_ms:
            return _TimeRange(queue_id, state, now_ms, END_OF_TIME_MS)
    return None


def _only_priority(job_filter: JobFilter) -> int | None:
    """Return the priority that every matching job has, if there is one."""
    return 0 if job_filter.prioritized is False else job_filter.priority
