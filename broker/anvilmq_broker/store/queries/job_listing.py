"""Implements ListJobs as one bounded scan that fills the page and counts the matches."""

from __future__ import annotations

import heapq
from collections.abc import Iterator
from typing import Final

import msgspec

from anvilmq_broker.domain import filters
from anvilmq_broker.domain.jobs import view
from anvilmq_broker.domain.messages.common import JobRef
from anvilmq_broker.domain.messages.jobs import JobFilter, JobPage, JobRecord, ListJobs
from anvilmq_broker.domain.queues import queue_scope
from anvilmq_broker.domain.state import State
from anvilmq_broker.store import schema
from anvilmq_broker.store.cache import Cache, Queue
from anvilmq_broker.store.db.protocol import Database, Row
from anvilmq_broker.store.queries import records
from anvilmq_broker.store.rows import job_rows

PAGE_BYTES: Final = 4 << 20
"""A page ends once it reaches this size. It always has room for one job."""
_ROWS: Final = 500
_RECORDS_PER_LOAD: Final = 100
_MAX_MERGED_SCANS: Final = 500


class Candidate(msgspec.Struct, gc=False):
    """The fields of a job that list filters need."""

    number: int
    created_ms: int
    queue: str
    name: str
    state: State
    run_at_ms: int
    finished_at_ms: int
    finish_reason: int
    key: str
    labels: dict[str, str] | None
    scheduler: str = ""
    flow: JobRef | None = None
    group_id: str = ""
    starts: int = 0

    @property
    def terminal(self) -> bool:
        return self.state >= State.COMPLETED


def list_jobs(cache: Cache, db: Database, query: ListJobs, now_ms: int) -> JobPage:
    """Return one page. The first page includes a total, so it scans further unless the cached counts provide one."""
    counting = query.after is None and not query.skip_total
    known = _known_total(cache, query.filter) if counting else 0
    numbers: list[int] = []
    total, last = 0, query.after
    more = capped = False
    for scanned, job in enumerate(scan(cache, db, query, skip_empty=True)):
        if scanned == (query.scan_limit or filters.MAX_SCANNED_ROWS):
            more = capped = True
            break
        full = len(numbers) == query.limit
        if full:
            more = True
            if known is not None:
                break
        else:
            last = job.number
        if filters.matches(query.filter, job, job.labels, now_ms):
            total += 1
            if not full:
                numbers.append(job.number)
    page = _load_page(cache, db, numbers, full=query.full)
    if len(page) < len(numbers):
        more, last = True, page[-1].number
    if not counting:
        total, capped = 0, False
    elif known is not None:
        total, capped = min(known, filters.MAX_SCANNED_ROWS), known > filters.MAX_SCANNED_ROWS
    return JobPage(page, last if more else None, total, capped)


def _load_page(cache: Cache, db: Database, numbers: list[int], *, full: bool) -> list[JobRecord]:
    """Load the jobs in order until the page reaches PAGE_BYTES."""
    page: list[JobRecord] = []
    free_bytes = PAGE_BYTES
    while chunk := numbers[len(page) : len(page) + _RECORDS_PER_LOAD]:
        loaded = records.full_records(cache, db, chunk, free_bytes) if full else records.summaries(cache, db, chunk)
        assert loaded, "a listed job has no payload row"
        for record in loaded:
            page.append(record)
            free_bytes -= view.size(record)
            if free_bytes <= 0:
                return page
    return page


def _known_total(cache: Cache, job_filter: JobFilter) -> int | None:
    """Return the total from the cached counts, or None if they do not cover this filter."""
    by_state = JobFilter(queue=job_filter.queue, states=job_filter.states)
    # A delayed job that is due is reported as waiting, so the counts are only exact for both states together.
    if job_filter != by_state or (State.WAITING in job_filter.states) != (State.DELAYED in job_filter.states):
        return None
    return sum(
        jobs
        for (queue, state), jobs in cache.job_counts().items()
        if job_filter.queue in ("", queue) and (not job_filter.states or state in job_filter.states)
    )


def scan(cache: Cache, db: Database, query: ListJobs, *, skip_empty: bool = False) -> Iterator[Candidate]:
    """Yield candidates in page order, using the narrowest index that the filter allows.

    `skip_empty` relies on the committed job counts, so it must not be set inside a transaction.
    """
    job_filter = query.filter
    if job_filter.flow is not None:
        name = "oldest_jobs_of_flow" if query.oldest_first else "newest_jobs_of_flow"
        yield from _pages(cache, db, name, (job_filter.flow.number,), query)
        return
    if job_filter.states and not job_filter.queue:
        scopes = [
            (queue.id, state)
            for name, queue in cache.queues.items()
            for state in _stored_states(job_filter.states, queue)
            if (not skip_empty or cache.jobs_in(schema.count_key(queue.id, state)))
            and queue_scope.allowed(name, job_filter.allowed)
        ]
        if len(scopes) <= _MAX_MERGED_SCANS:
            # Each scan starts with its share of the page.
            share = msgspec.structs.replace(query, limit=query.limit // max(len(scopes), 1) + 1)
            yield from _merge_states(cache, db, scopes, share, growth=2)
            return
    if not job_filter.queue:
        yield from _pages(cache, db, "oldest_jobs" if query.oldest_first else "newest_jobs", (), query)
        return
    queue = cache.queues.get(job_filter.queue)
    if queue is None:
        return
    yield from _merge_states(
        cache, db, [(queue.id, state) for state in _stored_states(job_filter.states, queue)], query
    )


def _merge_states(
    cache: Cache, db: Database, scopes: list[tuple[int, int]], query: ListJobs, growth: int = _ROWS
) -> Iterator[Candidate]:
    name = "oldest_jobs_in_state" if query.oldest_first else "newest_jobs_in_state"
    scans = [_pages(cache, db, name, scope, query, growth) for scope in scopes]
    yield from heapq.merge(*scans, key=_number, reverse=not query.oldest_first)


def _number(job: Candidate) -> int:
    return job.number


def _stored_states(reported: list[State], queue: Queue) -> list[int]:
    if not reported:
        return [int(state) for state in State]
    stored = set(reported)
    # A delayed job that is due is reported as waiting, and a waiting job in an ordering delay as delayed.
    if State.WAITING in reported or (State.DELAYED in reported and queue.controls.settings.ordering_delay_ms):
        stored |= {State.WAITING, State.DELAYED}
    return sorted(map(int, stored))


def _pages(
    cache: Cache, db: Database, name: str, scope: tuple[int, ...], query: ListJobs, growth: int = _ROWS
) -> Iterator[Candidate]:
    after = query.after if query.after is not None else 0 if query.oldest_first else schema.MAX_JOB_NUMBER
    # Start with just enough rows for an unfiltered page.
    page = min(query.limit + 1, _ROWS)
    while rows := db.run(name, *scope, after, page):
        for row in rows:
            job = _to_candidate(cache, row)
            yield job
        if len(rows) < page:
            return
        after, page = job.number, min(page * growth, _ROWS)


def load_candidates(cache: Cache, db: Database, numbers: list[int]) -> list[Candidate]:
    """Load the fields that filters need for the given jobs."""
    return [_to_candidate(cache, row) for row in db.run_each("get_candidates", numbers)] if numbers else []


def _to_candidate(cache: Cache, row: Row) -> Candidate:
    (
        number, created, queue_id, name, state, run_at, finished, reason, key, labels, scheduler, flow_id,
        flow_created_ms, group_id, starts,
    ) = row  # fmt: skip
    # A bulk action can see, but never selects, a job whose queue was created by the open transaction.
    queue = cache.queue_names.get(queue_id, "")
    flow = None if flow_id is None else JobRef(flow_id, flow_created_ms)
    return Candidate(
        number, created, queue, name, _STATES[state], run_at, finished or 0, reason or 0, key or "",
        job_rows.unpack_strings(labels), scheduler or "", flow, group_id or "", starts,
    )  # fmt: skip


_STATES: Final = (State.WAITING, *State)
"""States indexed by their stored number. Index 0 is unused."""
