"""Warns about finished work that a retry or a redrive would do again."""

from collections.abc import Sequence
from typing import Final

from anvilmq_broker.domain import ids
from anvilmq_broker.domain.jobs.job import CLEANUP, Job
from anvilmq_broker.domain.state import State
from anvilmq_broker.store.handlers.retries.graph_retries import Reset
from anvilmq_broker.store.handlers.trees.ancestry import Ancestry
from anvilmq_broker.store.transaction import Transaction

_MAX_LISTED: Final = 10
_RETURNED: Final = (
    "The retry may repeat finished work, because the handlers of these cancelled jobs returned "
    "without an error: {jobs}. Check their effects first."
)


def returned_handlers(resets: Sequence[Reset], done: Sequence[Job]) -> tuple[str, ...]:
    """Name the cancelled jobs whose handlers returned anyway (rule 1.9), except those in `done`."""
    marked = {job.number for job in done}
    names = [
        f"{job.name} ({ids.encode(job.created_ms, job.number)})"
        for job in _jobs_of(resets)
        if job.returned_after_cancellation and job.number not in marked
    ]
    return (_RETURNED.format(jobs=_join(names, len(names))),) if names else ()


def completed_steps(tx: Transaction, resets: Sequence[Reset]) -> tuple[str, ...]:
    """Name the completed steps that run again. Clean-up steps are meant to, and are left out."""
    completed = [
        job
        for job in _jobs_of(resets)
        if job.state is State.COMPLETED
        and not job.is_control_node
        and not job.graph_flags & CLEANUP
    ]
    if not completed:
        return ()
    listed = completed[:_MAX_LISTED]
    ancestry = Ancestry(tx, listed)
    paths = [ancestry.path(job.number) or job.name for job in listed]
    return (f"These completed steps run again: {_join(paths, len(completed))}.",)


def _jobs_of(resets: Sequence[Reset]) -> list[Job]:
    return [job for reset in resets for job in (*reset.jobs, *reset.removed)]


def _join(names: Sequence[str], total: int) -> str:
    listed = ", ".join(names[:_MAX_LISTED])
    return f"{listed} and {total - _MAX_LISTED} more" if total > _MAX_LISTED else listed
