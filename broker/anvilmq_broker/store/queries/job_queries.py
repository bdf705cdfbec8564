"""Queries of the libSQL store: committed rows, keyset pages, every walk bounded."""

from __future__ import annotations

import msgspec

from anvilmq_broker.domain import commands, rejections
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.jobs import job, view
from anvilmq_broker.store import ready_queue
from anvilmq_broker.store.cache import Cache
from anvilmq_broker.store.db.protocol import Database
from anvilmq_broker.store.queries import flow_queries, records


def get_job(cache: Cache, db: Database, query: commands.GetJob, now_ms: int) -> commands.JobFound | Rejection:
    found = records.find_job(cache, db, query.ref)
    if found is None:
        return rejections.job_not_found(query.ref)
    attempts = records.attempts_of(db, found) if query.full or query.wait else []
    wait = _wait(cache, db, found, attempts, now_ms) if query.wait else None
    node = records.node_of(db, found)
    if query.full:
        return commands.JobFound(view.full_record(found, records.body_of(db, found), attempts, wait, node))
    record = view.record(found, view.Body(labels=records.labels_of(db, found)), node)
    return commands.JobFound(msgspec.structs.replace(record, wait=wait) if wait else record)


def _wait(
    cache: Cache, db: Database, found: job.Job, attempts: list[commands.AttemptRecord], now_ms: int
) -> commands.Wait | None:
    held = flow_queries.held_child(cache, db, found) if found.pending else None
    return view.wait(found, attempts, _ahead(cache, db, found, now_ms), now_ms, held)


def _ahead(cache: Cache, db: Database, found: job.Job, now_ms: int) -> int:
    """Claimable jobs before this one in its line; counting stops at view.MAX_JOBS_AHEAD."""
    if found.ready_at_ms is None or found.ready_seq is None:
        return 0
    queue, ahead = cache.queues[found.queue].id, 0
    for priority, ready_at in ready_queue.first_of_classes(db, queue):
        if priority >= found.priority or ahead == view.MAX_JOBS_AHEAD:
            break
        if ready_at <= now_ms:
            ahead += db.scalar("due_in_class", queue, priority, now_ms, view.MAX_JOBS_AHEAD - ahead)
    place = (found.priority, found.ready_at_ms, found.ready_seq)
    return ahead + int(db.scalar("due_before", queue, *place, now_ms, view.MAX_JOBS_AHEAD - ahead))


def list_logs(cache: Cache, db: Database, query: commands.ListJobLogs) -> commands.LogPage | Rejection:
    found = records.find_job(cache, db, query.ref)
    if found is None:
        return rejections.job_not_found(query.ref)
    lines = db.run("list_log_lines", found.number, query.after, query.limit + 1)
    page = lines[: query.limit]
    last_line = max((line for line, *_ in page), default=None)
    return commands.LogPage(
        [commands.LogLine(at_ms, level, text, attempt) for _, at_ms, level, attempt, text in page],
        last_line if len(lines) > query.limit else None,
    )
