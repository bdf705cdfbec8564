"""Implements ListJobs as one bounded scan that fills the page and counts the matches."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import chain, islice
from typing import Final

from msgspec.structs import replace

from anvilmq_broker.domain import filters
from anvilmq_broker.domain.jobs import view
from anvilmq_broker.domain.jobs.error_patterns import group_of
from anvilmq_broker.domain.messages.common import JobRef
from anvilmq_broker.domain.messages.jobs import ErrorGroup, JobFilter, JobPage, JobRecord, ListJobs
from anvilmq_broker.domain.state import State
from anvilmq_broker.store.cache import Cache
from anvilmq_broker.store.db.protocol import Database
from anvilmq_broker.store.queries import records
from anvilmq_broker.store.queries.job_scans import QUEUED, ROWS, Candidate, scan

PAGE_BYTES: Final = 4 << 20
"""A page ends once it reaches this size. It always has room for one job."""
_RECORDS_PER_LOAD: Final = 100
_MAX_SEARCHED_PAYLOAD_BYTES: Final = 8 << 10
_PREVIEW_BYTES: Final = 120
_MAX_ERROR_GROUPS: Final = 1_000
_MAX_NAMES_PER_GROUP: Final = 10


def list_jobs(cache: Cache, db: Database, query: ListJobs, now_ms: int) -> JobPage:
    """Return one page. The first page includes a total, so it scans further unless the cached counts provide one."""
    if query.group_errors:
        return _group_errors(cache, db, query, now_ms)
    counting = query.after is None and not query.skip_total
    known = _known_total(cache, query.filter) if counting else 0
    selected: list[Candidate] = []
    total, skipped, last = 0, 0, None
    more = capped = False
    candidates = _with_payloads(db, query.filter, scan(cache, db, query, skip_empty=True))
    for scanned, job in enumerate(candidates):
        if scanned == (query.scan_limit or filters.MAX_SCANNED_ROWS):
            more = capped = True
            break
        full = len(selected) == query.limit
        if full:
            more = True
            if known is not None:
                break
        else:
            last = job
        if filters.matches(query.filter, job, job.labels, now_ms, job.details):
            total += 1
            if skipped < query.skip:
                skipped += 1
            elif not full:
                selected.append(job)
    page = _annotate(
        db,
        query,
        selected,
        _load_page(cache, db, [job.number for job in selected], full=query.full),
    )
    if len(page) < len(selected):
        more, last = True, selected[len(page) - 1]
    if not counting:
        total, capped = 0, False
    elif known is not None:
        total, capped = min(known, filters.MAX_SCANNED_ROWS), known > filters.MAX_SCANNED_ROWS
    if more and last is not None:
        return JobPage(page, last.number, total, capped, last.finished_at_ms, skipped=skipped)
    return JobPage(page, None, total, capped, skipped=skipped)


def _group_errors(cache: Cache, db: Database, query: ListJobs, now_ms: int) -> JobPage:
    retrying = replace(
        query, filter=replace(query.filter, retrying=True), oldest_first=False, limit=ROWS
    )
    failed = replace(
        retrying, filter=replace(query.filter, states=[State.FAILED]), by_finish_time=True
    )
    states = set(query.filter.states or State)
    scans = []
    if not query.after_finished_ms and states & set(QUEUED):
        scans.append(scan(cache, db, replace(retrying, by_finish_time=False), skip_empty=True))
    if State.FAILED in states and not query.filter.retrying:
        scans.append(
            scan(
                cache,
                db,
                failed if query.after_finished_ms else replace(failed, after=None),
                skip_empty=True,
            )
        )
    candidates = _with_payloads(db, query.filter, chain(*scans))
    groups: dict[str, ErrorGroup] = {}
    for job in islice(candidates, query.scan_limit or filters.MAX_SCANNED_ROWS):
        last = job
        error = job.details.last_error
        if error and filters.matches(query.filter, job, job.labels, now_ms, job.details):
            at_ms, ref, pattern = (
                job.finished_at_ms or job.started_at_ms,
                JobRef(job.number, job.created_ms),
                group_of(error, job.name),
            )
            group = groups.setdefault(pattern, ErrorGroup(pattern, at_ms, at_ms, error, ref))
            for seen, value in ((group.queues, job.queue), (group.names, job.name)):
                if len(seen) < _MAX_NAMES_PER_GROUP:
                    seen.add(value)
            group.failed += job.terminal
            group.retrying += not job.terminal
            group.first_at_ms = min(group.first_at_ms, at_ms)
            if at_ms > group.last_at_ms:
                group.last_at_ms, group.last_error, group.last_job = at_ms, error, ref
    ordered = sorted(groups.values(), key=lambda group: -group.failed - group.retrying)
    page = JobPage([], None, len(ordered), error_groups=ordered[:_MAX_ERROR_GROUPS])
    return (
        page
        if next(candidates, None) is None
        else replace(page, next=last.number, next_finished_ms=last.finished_at_ms)
    )


def _with_payloads(
    db: Database, job_filter: JobFilter, jobs: Iterator[Candidate]
) -> Iterator[Candidate]:
    """Add the payloads to the candidates if the filter searches them."""
    if not (job_filter.search and job_filter.search_contents):
        yield from jobs
        return
    while chunk := list(islice(jobs, _RECORDS_PER_LOAD)):
        payloads = _small_payloads(db, chunk)
        for job in chunk:
            job.details = job.details._replace(payload=payloads.get(job.number, b""))
            yield job


def _small_payloads(db: Database, jobs: list[Candidate]) -> dict[int, bytes]:
    return dict(
        db.run_each("get_small_payloads", [job.number for job in jobs], _MAX_SEARCHED_PAYLOAD_BYTES)
    )


def _annotate(
    db: Database, query: ListJobs, jobs: list[Candidate], page: list[JobRecord]
) -> list[JobRecord]:
    payloads = _small_payloads(db, jobs) if query.previews and jobs else {}
    return [
        replace(
            record,
            last_error=job.details.last_error,
            data_preview=payloads.get(job.number, b"")[:_PREVIEW_BYTES],
        )
        for job, record in zip(jobs, page, strict=False)
    ]


def _load_page(cache: Cache, db: Database, numbers: list[int], *, full: bool) -> list[JobRecord]:
    """Load the jobs in order until the page reaches PAGE_BYTES."""
    page: list[JobRecord] = []
    free_bytes = PAGE_BYTES
    while chunk := numbers[len(page) : len(page) + _RECORDS_PER_LOAD]:
        loaded = (
            records.full_records(cache, db, chunk, free_bytes)
            if full
            else records.summaries(cache, db, chunk)
        )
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
    if job_filter != by_state:
        return None
    # A delayed job that is due is reported as waiting, so the counts are only exact for both states
    # together.
    if (State.WAITING in job_filter.states) != (State.DELAYED in job_filter.states):
        return None
    return sum(
        jobs
        for (queue, state), jobs in cache.job_counts().items()
        if job_filter.queue in ("", queue) and (not job_filter.states or state in job_filter.states)
    )
