"""Loads a committed job and its related rows."""

from bisect import bisect_left, insort
from collections.abc import Iterable
from itertools import accumulate

from msgspec.structs import replace

from anvilmq_broker.domain.jobs import view
from anvilmq_broker.domain.jobs.job import Job
from anvilmq_broker.domain.messages.common import JobRef, Node
from anvilmq_broker.domain.messages.jobs import AttemptRecord, JobRecord
from anvilmq_broker.domain.queues import dead_letters
from anvilmq_broker.domain.state import State
from anvilmq_broker.store import sql
from anvilmq_broker.store.cache import Cache
from anvilmq_broker.store.db.protocol import Database
from anvilmq_broker.store.rows import job_rows, old_failure_rows


def find_job(cache: Cache, db: Database, ref: JobRef) -> Job | None:
    """Return the job as clients see it, or None if it does not exist."""
    rows = sql.get_job(db, ref.number, ref.created_ms)
    if not rows:
        return None
    return _as_reported(cache, job_rows.to_job(rows[0], cache.queue_names.__getitem__))


def _as_reported(cache: Cache, job: Job) -> Job:
    return (
        view.with_ordering_delay(job, cache.queues[job.queue].controls.settings)
        if job.group_id
        else job
    )


def bodies_of(db: Database, numbers: list[int]) -> dict[int, view.Body]:
    """Return each job's payload, metadata, result and progress."""
    return {row.job_id: _to_body(row) for row in sql.get_bodies(db, numbers)}


def chains_of(db: Database, numbers: list[int]) -> dict[int, dead_letters.Chain]:
    """Return the failures that led to each of these jobs that is a dead letter."""
    return {
        number: dead_letters.decode(stored) for number, stored in sql.get_failed_jobs(db, numbers)
    }


def _to_body(row: sql.BodyRow) -> view.Body:
    return view.Body(
        row.data,
        row.content_type or "",
        job_rows.unpack_strings(row.headers),
        job_rows.unpack_strings(row.labels),
        row.result or b"",
        row.result_content_type or "",
        row.progress or "",
    )


def attempts_of(db: Database, numbers: list[int]) -> dict[int, list[AttemptRecord]]:
    """Return each job's stored attempts, oldest first."""
    attempts: dict[int, list[AttemptRecord]] = {number: [] for number in numbers}
    for row in sql.list_attempts(db, numbers):
        insort(attempts[row.job_id], job_rows.to_attempt(row), key=lambda attempt: attempt.start)
    return attempts


def nodes_of(db: Database, jobs: Iterable[Job]) -> dict[int, Node]:
    """Return the positions of the jobs that are in flows."""
    in_flows = sorted({job.number for job in jobs if job.flow})
    return job_rows.to_nodes(sql.nodes_of(db, in_flows)) if in_flows else {}


def summaries(cache: Cache, db: Database, numbers: list[int]) -> list[JobRecord]:
    """Load the records of the jobs that exist, in the given order and without payloads, using two
    statements.
    """
    by_number = {
        job.number: view.record(job, view.Body(labels=job_rows.unpack_strings(labels)), node)
        for job, labels, node in load_jobs(cache, db, numbers)
    }
    return [by_number[number] for number in numbers if number in by_number]


def full_records(cache: Cache, db: Database, numbers: list[int], max_bytes: int) -> list[JobRecord]:
    """Load existing jobs with their payloads and attempts, in order, until their size reaches
    `max_bytes`.
    """
    sizes: dict[int, int] = dict(sql.get_body_sizes(db, numbers))
    totals = list(accumulate(sizes[number] for number in numbers))
    numbers = numbers[: bisect_left(totals, max_bytes) + 1]
    bodies = bodies_of(db, numbers)
    attempts = attempts_of(db, numbers)
    by_number = {
        job.number: view.full_record(
            job, bodies[job.number], attempts[job.number], cache.queues[job.queue].rules, node=node
        )
        for job, _, node in load_jobs(cache, db, numbers)
    }
    return [by_number[number] for number in numbers]


def mark_outlived(cache: Cache, db: Database, jobs: list[JobRecord]) -> list[JobRecord]:
    """Mark the old failures, and report the custom IDs that jobs no longer hold as former ones.

    Clients address a job by its custom ID, and would otherwise reach the job that has it now.
    """
    finished = [
        job
        for job in jobs
        if job.finished_at_ms and (job.node is not None or job.state == State.FAILED)
    ]
    old = old_failure_rows.among(db, cache, [job.number for job in finished])
    named = [job.number for job in finished if job.custom_id and job.number not in old]
    freed = {number for (number,) in sql.freed_custom_ids(db, named)} if named else set()
    return [
        replace(job, is_old_failure=job.number in old, custom_id="", former_custom_id=job.custom_id)
        if job.number in old or job.number in freed
        else job
        for job in jobs
    ]


def load_jobs(
    cache: Cache, db: Database, numbers: list[int]
) -> list[tuple[Job, bytes | None, Node | None]]:
    """Return each job with its packed labels and its position in a flow."""
    rows = sql.get_labelled_jobs(db, numbers) if numbers else []
    jobs = [
        (_as_reported(cache, job_rows.to_job(row, cache.queue_names.__getitem__)), row.labels)
        for row in rows
    ]
    nodes = nodes_of(db, [job for job, _ in jobs])
    return [(job, labels, nodes.get(job.number)) for job, labels in jobs]
