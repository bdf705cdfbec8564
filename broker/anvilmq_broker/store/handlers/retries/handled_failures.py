"""Finds the failures that a workflow has handled, or has followed with other steps."""

from collections import defaultdict
from collections.abc import Container, Sequence
from typing import Final

from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.jobs.job import Job
from anvilmq_broker.domain.messages.admin import BulkBatch
from anvilmq_broker.domain.state import State
from anvilmq_broker.store import sql
from anvilmq_broker.store.handlers.durable import failures
from anvilmq_broker.store.queries.job_scans import Candidate
from anvilmq_broker.store.rows import checkpoint_rows
from anvilmq_broker.store.transaction import Transaction

_MAX_LATER_STEPS: Final = 10

HANDLED: Final = Rejection(
    "JOB_STATE",
    "its workflow has continued without it; to run it and the steps after it again, name it by its ID",
)


def without_handled[JobT: (Job, Candidate)](tx: Transaction, jobs: Sequence[JobT]) -> list[JobT]:
    """Leave out the failures that their workflows have handled. Only a retry that names one runs it
    again (rule 9.9).
    """
    failed = [job.number for job in jobs if job.flow and job.state > State.COMPLETED]
    paths = sql.failure_paths(tx.db, failed) if failed else []
    callers: dict[int, int] = {node: caller for _, node, caller, _ in paths if caller}
    calls, caught = tx.load_many(sorted(callers)), set(callers)
    if calls:
        caught -= {
            job.number
            for job in failures.without_handled_calls(
                tx, calls, tx.load_many([*{*callers.values()}])
            )
        }
    handled = {number for number, node, _, has_gone_on in paths if has_gone_on or node in caught}
    return [job for job in jobs if job.number not in handled]


def without_compensated[JobT: (Job, Candidate)](
    tx: Transaction, command: BulkBatch, jobs: Sequence[JobT]
) -> list[JobT]:
    """If the command asks for it, leave out the jobs whose retry would resume work that may be
    undone (rule 10.6).
    """
    skipped = _find_later_steps(tx, jobs, ()) if command.skip_compensated else {}
    return [job for job in jobs if job.number not in skipped]


def later_steps(
    tx: Transaction, jobs: Sequence[Job], restarted: Container[int] = ()
) -> tuple[str, ...]:
    """Return the names of the steps that durable handlers completed after these jobs failed.

    A retry warns about such steps, because they may have undone earlier work, as a refund does. The
    jobs in `restarted` need no warning, because they repeat all of their work.
    """
    by_job = _find_later_steps(tx, [job for job in jobs if job.durable or job.flow], restarted)
    names = dict.fromkeys(name for number in sorted(by_job) for name in by_job[number])
    return tuple(names)[:_MAX_LATER_STEPS]


def _find_later_steps[JobT: (Job, Candidate)](
    tx: Transaction, jobs: Sequence[JobT], restarted: Container[int]
) -> dict[int, list[str]]:
    """Return, by job number, the steps that a related durable handler completed after a failure.

    Such steps, for example a refund, may have undone work that a retry will not repeat. A handler
    is related to a job if it runs the job itself, runs a failed descendant, or called the job or
    one of its ancestors. The jobs in `restarted` are ignored, because they repeat all of their
    work.
    """
    handlers: dict[int, Job] = {}
    # Each entry has three job numbers: one of `jobs`, a related durable job, and the job that the
    # durable job called. The third is 0 unless the two are related through a call.
    related: list[tuple[int, int, int]] = []

    # Find the failed or cancelled durable jobs among each job and its descendants.
    numbers = [job.number for job in jobs]
    pairs = sql.unsuccessful_durable_jobs(tx.db, numbers) if numbers else []
    for job in tx.load_many(sorted({handler for _, handler in pairs})):
        handlers[job.number] = job
    unhandled = {job.number for job in without_handled(tx, [*handlers.values()])}
    for number, handler in pairs:
        if handler == number or handler in unhandled:
            related.append((number, handler, 0))

    calls = _find_callers(tx, jobs)
    related += calls
    for job in tx.load_many(sorted({caller for _, caller, _ in calls})):
        handlers[job.number] = job

    stored = checkpoint_rows.load(tx.db, [number for number in handlers if number not in restarted])
    by_job = defaultdict[int, list[str]](list)
    for number, handler, call in sorted(related):
        if names := failures.later_steps(handlers[handler], stored[handler], call):
            by_job[number] += names
    return by_job


def _find_callers[JobT: (Job, Candidate)](
    tx: Transaction, jobs: Sequence[JobT]
) -> list[tuple[int, int, int]]:
    """Find the durable handlers that called these jobs or their ancestors.

    Each entry has three job numbers: one of `jobs`, the caller, and the job that it called.
    """
    in_flows = [job.number for job in jobs if job.flow]
    if not in_flows:
        return []
    rows = sql.failure_paths(tx.db, in_flows)
    return [(number, caller, called) for number, called, caller, _ in rows if caller]
