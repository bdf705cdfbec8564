"""A committed job with what hangs on it, by statements of one job each."""

from __future__ import annotations

from anvilmq_broker.domain import commands
from anvilmq_broker.domain.jobs import job, view
from anvilmq_broker.store.cache import Cache
from anvilmq_broker.store.db.protocol import Database
from anvilmq_broker.store.rows import job_rows


def find_job(cache: Cache, db: Database, ref: commands.JobRef) -> job.Job | None:
    """The committed job, None when it is not there."""
    found = db.run("get_job", ref.number, ref.created_ms)
    return job_rows.to_job(found[0], cache.queue_names.__getitem__) if found else None


def body_of(db: Database, found: job.Job) -> view.Body:
    """What the job carries."""
    row = db.run("get_body", found.number)[0]
    content_type, headers, labels, progress, data, result_type, result = row
    return view.Body(
        data, content_type or "", job_rows.texts(headers), job_rows.texts(labels), result or b"", result_type or "", progress or ""
    )  # fmt: skip


def labels_of(db: Database, found: job.Job) -> dict[str, str] | None:
    """Its labels alone."""
    return job_rows.texts(db.scalar("get_labels", found.number))


def attempts_of(db: Database, found: job.Job) -> list[commands.AttemptRecord]:
    """The kept attempts, oldest first."""
    return [job_rows.to_attempt(row) for row in db.run("list_attempts", found.number)]


def node_of(db: Database, found: job.Job) -> commands.Node | None:
    """Its place in its flow."""
    return job_rows.to_nodes(db.run_each("nodes_of", [found.number]))[found.number] if found.flow else None
