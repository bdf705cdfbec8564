"""Explains why a graph is holding one of its nodes."""

from __future__ import annotations

from typing import Final

from anvilmq_broker.domain.jobs.job import Job
from anvilmq_broker.domain.messages.common import JobRef
from anvilmq_broker.domain.messages.graphs import StepKind
from anvilmq_broker.domain.messages.jobs import Wait
from anvilmq_broker.domain.state import State, WaitReason
from anvilmq_broker.store.db.protocol import Database
from anvilmq_broker.store.rows import graph_rows

_MAX_NAMES: Final = 10


def explain(db: Database, job: Job) -> Wait | None:
    """Return what a held node is waiting for, or None if it is waiting for its items like any other parent."""
    if job.level > 2:
        return Wait(WaitReason.PARALLELISM, since_at_ms=job.created_ms)
    if job.is_jobless and job.started_at_ms:
        ((name, info),) = db.run("graph_step_info", job.number)
        if graph_rows.decode_info(info).kind is not StepKind.SIGNAL:
            return None
        return Wait(WaitReason.APPROVAL, since_at_ms=job.started_at_ms, until_at_ms=job.expires_at_ms, steps=(name,))
    if job.level == 1:
        outcomes = graph_rows.outcomes(db.run_each("step_outcomes", [job.number]))[job.number]
    else:
        outcomes = graph_rows.outcomes(db.run_each("dependency_outcomes", [job.number]))[job.number]
    unfinished = [step for step in outcomes if step.state is not None and step.state < State.COMPLETED]
    return Wait(
        WaitReason.STEPS,
        JobRef(unfinished[0].number, job.created_ms) if unfinished else None,
        since_at_ms=job.created_ms,
        pending_children=len(unfinished),
        steps=tuple(step.name for step in unfinished[:_MAX_NAMES]),
    )
