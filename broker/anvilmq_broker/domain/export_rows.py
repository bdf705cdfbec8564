"""What readers see of a job: pure functions that every store shares."""

from __future__ import annotations

from collections.abc import Sequence
from operator import itemgetter

import msgspec

from anvilmq_broker.domain import commands, events
from anvilmq_broker.domain.flows import flow, template
from anvilmq_broker.domain.jobs.job import AttemptEnd, Job
from anvilmq_broker.domain.jobs.view import (
    Body,
)
from anvilmq_broker.domain.schedules.scheduler import Scheduler


def job_row(job: Job, body: Body) -> tuple[object, ...]:
    """A row of "jobs", by number."""
    return (*msgspec.structs.astuple(job), *msgspec.structs.astuple(body))


def attempt_row(number: int, end: AttemptEnd) -> tuple[object, ...]:
    """A row of "attempts", by number and start."""
    return (number, *msgspec.structs.astuple(end.record), end.token, end.settle_outcome, end.answer_state)


def log_row(number: int, place: int, line: commands.LogLine) -> tuple[object, ...]:
    """A row of "job_logs", by number and line."""
    return (number, place, *msgspec.structs.astuple(line))


def scheduler_row(number: int, it: Scheduler) -> tuple[object, ...]:
    """A row of "schedulers", by number."""
    return (number, *msgspec.structs.astuple(it))


def edge_row(parent: int, child: int, edge: flow.Edge) -> tuple[object, ...]:
    """A row of "edges", by parent and child."""
    return (parent, child, *msgspec.structs.astuple(edge))


def template_row(it: template.Template) -> tuple[object, ...]:
    """A row of "templates", by name."""
    return msgspec.structs.astuple(it)


def event_rows(first: int, at_ms: int, runs: Sequence[events.Run]) -> list[tuple[object, ...]]:
    """Rows of "events": (number of the commit's first, time, transition), by job inside a commit.

    Only the order of one job's transitions is a promise; neighbours may change places inside a commit.
    """
    flat = [
        (first, at_ms, number, created, attempt, *msgspec.structs.astuple(run)[:5], *msgspec.structs.astuple(run)[6:])
        for run in runs
        for number, created, attempt in zip(run.jobs[::3], run.jobs[1::3], run.jobs[2::3], strict=True)
    ]
    return sorted(flat, key=itemgetter(2))
