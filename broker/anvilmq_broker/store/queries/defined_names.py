"""Finds the names of templates, and the job names that schedulers and templates will use."""

from collections.abc import Iterator
from itertools import islice
from typing import Final

from anvilmq_broker.domain.messages.adding import NewJob
from anvilmq_broker.domain.messages.graphs import StepKind
from anvilmq_broker.store import sql
from anvilmq_broker.store.db.protocol import Database
from anvilmq_broker.store.queries import name_scans
from anvilmq_broker.store.rows import scheduler_rows, template_rows

_MAX_TEMPLATE_BYTES: Final = 1 << 20
"""The total size of the templates that one call decodes."""
_KINDS_WITH_HANDLERS: Final = (StepKind.JOB, StepKind.FOR_EACH)


def job_names(db: Database, limit: int) -> list[tuple[str, str]]:
    """Return up to `limit` distinct pairs of a queue and a job name."""
    jobs = [*_scheduled_jobs(db, limit), *_template_jobs(db, limit)]
    return list(dict.fromkeys((job.queue, job.name) for job in jobs))[:limit]


def template_names(db: Database, limit: int) -> list[str]:
    """Return the names of up to `limit` templates."""
    return [name for name, _ in _template_sizes(db, limit)]


def _template_sizes(db: Database, limit: int) -> Iterator[tuple[str, int]]:
    return islice(name_scans.scan(db, sql.list_templates, "", "", limit), limit)


def _scheduled_jobs(db: Database, limit: int) -> Iterator[NewJob]:
    for row in sql.schedulers_after(db, "", limit):
        job = scheduler_rows.to_stored(row).definition.spec.job
        if job is not None:
            yield job


def _template_jobs(db: Database, limit: int) -> Iterator[NewJob]:
    bytes_left = _MAX_TEMPLATE_BYTES
    for name, size in _template_sizes(db, limit):
        if size > bytes_left:
            continue
        bytes_left -= size
        spec = template_rows.find_spec(db, name)
        assert spec is not None
        for node in spec.nodes:
            if node.step is None or (
                node.step.kind in _KINDS_WITH_HANDLERS and node.step.template is None
            ):
                yield node.job
