"""Database-independent row layouts for `Store.export`, which tests use to compare stored data."""

from __future__ import annotations

from collections.abc import Sequence
from operator import itemgetter

import msgspec

from anvilmq_broker.domain import events
from anvilmq_broker.domain.flows import flow, template
from anvilmq_broker.domain.jobs.job import Job
from anvilmq_broker.domain.jobs.view import (
    Body,
)
from anvilmq_broker.domain.messages.attempts import LogLine
from anvilmq_broker.domain.schedules.scheduler import Scheduler


def job_row(job: Job, body: Body) -> tuple[object, ...]:
    return (*msgspec.structs.astuple(job), *msgspec.structs.astuple(body))


def log_row(number: int, line_number: int, line: LogLine) -> tuple[object, ...]:
    return (number, line_number, *msgspec.structs.astuple(line))


def scheduler_row(number: int, scheduler: Scheduler) -> tuple[object, ...]:
    return (number, *msgspec.structs.astuple(scheduler))


def edge_row(parent: int, child: int, edge: flow.Edge) -> tuple[object, ...]:
    return (parent, child, *msgspec.structs.astuple(edge))


def template_row(stored: template.Template) -> tuple[object, ...]:
    return msgspec.structs.astuple(stored)


def event_rows(first: int, at_ms: int, runs: Sequence[events.Run]) -> list[tuple[object, ...]]:
    """Flatten the events of one commit into rows, sorted by job. `first` is the number of its first
    event.

    Event order is guaranteed only within a job, so sorting makes equivalent commits compare equal.
    """
    flat = [
        (
            first,
            at_ms,
            number,
            created,
            attempt,
            *msgspec.structs.astuple(run)[:5],
            *msgspec.structs.astuple(run)[6:],
        )
        for run in runs
        for number, created, attempt in zip(
            run.jobs[::3], run.jobs[1::3], run.jobs[2::3], strict=True
        )
    ]
    return sorted(flat, key=itemgetter(2))
