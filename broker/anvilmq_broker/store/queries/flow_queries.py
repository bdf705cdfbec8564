"""Queries about flows."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from functools import partial
from typing import Final

import msgspec

from anvilmq_broker.domain import commands, filters, rejections
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.flows import flow
from anvilmq_broker.domain.jobs import view
from anvilmq_broker.domain.jobs.job import Job
from anvilmq_broker.domain.state import State
from anvilmq_broker.store import schema
from anvilmq_broker.store.cache import Cache
from anvilmq_broker.store.db.protocol import Database, Row
from anvilmq_broker.store.queries import records
from anvilmq_broker.store.rows import job_rows

_PAGE: Final = 100
_ROWS: Final = 500


def execute(cache: Cache, db: Database, query: commands.FlowQuery, now_ms: int) -> commands.QueryResult:
    match query:
        case commands.GetFlow():
            return _get(cache, db, query, now_ms)
        case commands.GetFlows():
            summaries = [summary for ref in query.flows if (summary := _summary(cache, db, ref, now_ms)) is not None]
            return commands.FlowsFound(summaries)
        case commands.GetChildren():
            return _children(cache, db, query)
        case commands.ListFlows():
            return _list(cache, db, query, now_ms)


def held_child(cache: Cache, db: Database, job: Job) -> Job | None:
    """Return the first child that the job is waiting for, preferring a failed child that blocks it."""
    rows = db.run("blocking_child", job.number) or db.run("held_child", job.number)
    return records.find_job(cache, db, commands.JobRef(*rows[0])) if rows else None


def _get(cache: Cache, db: Database, query: commands.GetFlow, now_ms: int) -> commands.FlowFound | Rejection:
    job = records.find_job(cache, db, query.ref)
    if job is None:
        return rejections.job_not_found(query.ref)
    if job.flow is None:
        return rejections.flow_not_found(query.ref)
    root = records.find_job(cache, db, job.flow) if query.from_root else None
    tree = flow.Tree(query, partial(_record, cache, db), partial(_numbers, db))
    return commands.FlowFound(tree.build((root or job).number), _counts(db, job.flow, now_ms)[0])


def _record(cache: Cache, db: Database, number: int) -> commands.JobRecord:
    row = db.run_each("get_jobs", [number])[0]
    job = job_rows.to_job(row, cache.queue_names.__getitem__)
    return view.record(job, view.Body(labels=records.labels_of(db, job)), records.node_of(db, job))


def _numbers(db: Database, number: int) -> list[int]:
    return [child for (child,) in db.run("children_of", number)]


def _counts(db: Database, ref: commands.JobRef, now_ms: int) -> tuple[dict[int, int], int]:
    """Return the number of nodes per reported state, and the earliest start time or 0."""
    rows = [row for created_ms, *row in db.run("flow_states", ref.number) if created_ms == ref.created_ms]
    counts = Counter(int(view.effective_state(State(state), run_at, now_ms)) for state, run_at, _ in rows)
    return dict(counts), min((started_at for _, _, started_at in rows if started_at), default=0)


def _summary(cache: Cache, db: Database, ref: commands.JobRef, now_ms: int) -> commands.FlowSummary | None:
    root = records.find_job(cache, db, ref)
    if root is None or root.flow != ref:
        return None
    counts, started = _counts(db, ref, now_ms)
    return commands.FlowSummary(_record(cache, db, ref.number), started, counts)


def _children(cache: Cache, db: Database, query: commands.GetChildren) -> commands.ChildPage | Rejection:
    parent = records.find_job(cache, db, query.ref)
    if parent is None:
        return rejections.job_not_found(query.ref)
    return flow.fill_page(_each_child(cache, db, query), query.limit)


def _each_child(cache: Cache, db: Database, query: commands.GetChildren) -> Iterator[commands.Child]:
    after = query.after
    while rows := db.run("children_page", query.ref.number, after, _PAGE):
        for key, number, created_ms in rows:
            job = records.find_job(cache, db, commands.JobRef(number, created_ms))
            assert job is not None
            attempts = records.attempts_of(db, job) if job.state in (State.FAILED, State.CANCELLED) else []
            yield view.child(key, job, records.body_of(db, job), attempts)
        if len(rows) < _PAGE:
            return
        after = number


class _Root(msgspec.Struct):
    """The fields of a root job that list filters need."""

    queue: str
    state: State
    run_at_ms: int


def _list(cache: Cache, db: Database, query: commands.ListFlows, now_ms: int) -> commands.JobPage:
    page: list[commands.JobRecord] = []
    last = query.after
    for scanned, (number, queue_id, state, run_at, template) in enumerate(_roots(db, query)):
        if scanned == filters.MAX_SCANNED_ROWS:
            return commands.JobPage(page, last)
        root = _Root(cache.queue_names[queue_id], State(state), run_at)
        if filters.flow_matches(query, root, template, now_ms):
            if len(page) == query.limit:
                return commands.JobPage(page, page[-1].number)
            page.append(_record(cache, db, number))
        last = number
    return commands.JobPage(page, None)


def _roots(db: Database, query: commands.ListFlows) -> Iterator[Row]:
    before = schema.MAX_JOB_NUMBER if query.after is None else query.after
    while rows := db.run("newest_flows", before, _ROWS):
        yield from rows
        if len(rows) < _ROWS:
            return
        before, *_ = rows[-1]
