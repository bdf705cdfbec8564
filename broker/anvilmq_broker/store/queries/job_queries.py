"""Queries about a single job."""

from collections.abc import Sequence

import msgspec

from anvilmq_broker.domain import rejections
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.jobs import checkpoints, view
from anvilmq_broker.domain.jobs.job import Job
from anvilmq_broker.domain.messages.attempts import LogLine
from anvilmq_broker.domain.messages.common import JobRef, Node
from anvilmq_broker.domain.messages.jobs import (
    AttemptRecord,
    GetJob,
    JobFound,
    ListJobLogs,
    LogPage,
    Wait,
)
from anvilmq_broker.domain.state import WaitReason
from anvilmq_broker.store import ready_queue, sql
from anvilmq_broker.store.cache import Cache
from anvilmq_broker.store.db.protocol import Database
from anvilmq_broker.store.queries import (
    deduplication_queries,
    flow_queries,
    graph_queries,
    group_queries,
    queue_queries,
    records,
)
from anvilmq_broker.store.rows import (
    checkpoint_rows,
    group_rows,
    job_rows,
    template_uses,
)


def get_jobs(
    cache: Cache, db: Database, queries: Sequence[GetJob], now_ms: int
) -> list[JobFound | Rejection]:
    """Run several queries, which share the statements that load the jobs."""
    loaded = records.load_jobs(cache, db, sorted({query.ref.number for query in queries}))
    found = {job.ref: (job, labels, node) for job, labels, node in loaded}
    full = sorted({query.ref.number for query in queries if query.full and query.ref in found})
    detailed = {query.ref for query in queries if query.full or query.wait}
    with_history = sorted(
        job.number
        for job, _, _ in loaded
        if job.ref in detailed and not job.completed_on_first_start
    )
    bodies = records.bodies_of(db, full) if full else {}
    attempts = records.attempts_of(db, with_history) if with_history else {}

    def respond(query: GetJob) -> JobFound:
        job, labels, node = found[query.ref]
        body = (
            bodies[job.number] if query.full else view.Body(labels=job_rows.unpack_strings(labels))
        )
        response = _describe(
            cache,
            db,
            query,
            now_ms,
            job=job,
            body=body,
            attempts=attempts.get(job.number, []),
            node=node,
        )
        (record,) = records.mark_outlived(cache, db, [response.job])
        return response if record is response.job else JobFound(record)

    return [
        respond(query) if query.ref in found else rejections.job_not_found(query.ref)
        for query in queries
    ]


def _describe(
    cache: Cache,
    db: Database,
    query: GetJob,
    now_ms: int,
    *,
    job: Job,
    body: view.Body,
    attempts: list[AttemptRecord],
    node: Node | None,
) -> JobFound:
    wait = (
        graph_queries.explain_slot(cache, db, job, query.allowed)
        if query.wait and job.is_held
        else None
    )
    wait = wait or (_wait(cache, db, job, attempts, now_ms) if query.wait else None)
    if wait is not None:
        # No step or graph times out during the hold (rule 8.7).
        if job.is_held and cache.restore_held_at_ms:
            wait = msgspec.structs.replace(wait, until_at_ms=0)
        wait = queue_queries.explain_wait(cache, job.queue, wait, now_ms)
    stored = None
    if job.durable and query.wait:
        loaded = checkpoint_rows.load(db, [job.number], steps=query.full)[job.number]
        stored = (
            loaded
            if cache.restore_held_at_ms
            else [checkpoints.as_of(one, now_ms) for one in loaded]
        )
        if wait is not None and wait.reason is WaitReason.DELAY and job.is_suspended(now_ms):
            wait = msgspec.structs.replace(
                wait,
                reason=WaitReason.SUSPENDED,
                since_at_ms=max(wait.since_at_ms, job.started_at_ms),
                checkpoints=list(filter(checkpoints.is_awaited, stored)),
                unread=tuple(checkpoints.unread(stored)[:10]),
            )
    if query.full:
        rules = cache.queues[job.queue].rules
        record = view.full_record(job, body, attempts, rules, wait, node)
        if query.wait and job.graph_flags and not job.is_control_node and not job.terminal:
            record = msgspec.structs.replace(
                record, pinned_spec_hashes=template_uses.pinned_spec_hashes(db, job.number)
            )
        return JobFound(msgspec.structs.replace(record, checkpoints=stored) if stored else record)
    record = view.record(job, body, node)
    return JobFound(msgspec.structs.replace(record, wait=wait) if wait else record)


def _wait(
    cache: Cache, db: Database, job: Job, attempts: list[AttemptRecord], now_ms: int
) -> Wait | None:
    if job.is_held and (wait := graph_queries.explain(db, job)) is not None:
        return wait
    held = flow_queries.held_child(cache, db, job) if job.pending else None
    wait = view.wait(job, attempts, _ahead(cache, db, job, now_ms), now_ms, held)
    if wait is None or wait.reason is not WaitReason.NEXT:
        return wait
    if job.successor:
        return deduplication_queries.explain(cache, db, job, now_ms)
    return (
        _wait_in_group(cache, db, job, now_ms)
        if job.group_id
        else _with_suspects(cache, db, job, job, wait)
    )


def _with_suspects(cache: Cache, db: Database, job: Job, head: Job, wait: Wait) -> Wait:
    """List the running suspects if `head`, which is the job itself or the head of its group, is a
    suspect too.
    """
    rows = sql.suspects_among(db, sorted({head.number, *cache.suspects})) if head.stalled else []
    if all(number != head.number for number, *_ in rows):
        return wait
    running = {
        worker_id: JobRef(number, created_ms)
        for number, created_ms, worker_id, _ in rows
        if worker_id
    }
    return msgspec.structs.replace(
        wait, running_suspects=running, behind_suspect=head.number != job.number
    )


def _wait_in_group(cache: Cache, db: Database, job: Job, now_ms: int) -> Wait:
    queue_id = cache.queues[job.queue].id
    (group,) = group_rows.load(
        db, queue_id, cache.queues[job.queue].controls.settings, [job.group_id]
    )
    due_at = group.due_at(job.run_at_ms, job.order_key)
    related = group_queries.load_related(db, queue_id, [group])[job.group_id]
    if (blocked := group_queries.explain(group, related, job.ref, due_at, now_ms)) is not None:
        return blocked
    if cache.deferred.by_id and (group.queued_at or 0) > now_ms:
        return Wait(WaitReason.GROUP_UPDATING, since_at_ms=due_at)
    head = records.find_job(cache, db, related.head or job.ref) or job
    ahead = _ahead(cache, db, head, now_ms)
    if head.number != job.number:
        if head.number != group.head:  # A suspended job resumes first.
            ahead = min(ahead + 1, view.MAX_JOBS_AHEAD)
        position = (job.group_id, job.order_key, job.number)
        ahead += sql.group_members_before(db, queue_id, *position, view.MAX_JOBS_AHEAD - ahead)
    return _with_suspects(
        cache, db, job, head, Wait(WaitReason.NEXT, since_at_ms=due_at, jobs_ahead=ahead)
    )


def _ahead(cache: Cache, db: Database, job: Job, now_ms: int) -> int:
    """Count the ready jobs ahead of this one, up to `view.MAX_JOBS_AHEAD`."""
    if job.ready_at_ms is None or job.ready_seq is None:
        return 0
    queue = cache.queues[job.queue].id
    ahead = sum(
        due.jobs
        for due in ready_queue.count_due(db, queue, now_ms, view.MAX_JOBS_AHEAD, job.priority)
    )
    return ahead + sql.due_before(
        db,
        queue_id=queue,
        priority=job.priority,
        ready_at=job.ready_at_ms,
        ready_seq=job.ready_seq,
        now_ms=now_ms,
        max_rows=view.MAX_JOBS_AHEAD - ahead,
    )


def list_logs(cache: Cache, db: Database, query: ListJobLogs) -> LogPage | Rejection:
    job = records.find_job(cache, db, query.ref)
    if job is None:
        return rejections.job_not_found(query.ref)
    lines = sql.list_log_lines(db, job.number, query.after, query.limit + 1)
    page = lines[: query.limit]
    last_line = max((row.line for row in page), default=None)
    return LogPage(
        [LogLine(row.at_ms, row.level, row.text, row.attempt) for row in page],
        last_line if len(lines) > query.limit else None,
    )
