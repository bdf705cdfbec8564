"""Chooses the latest flows of each scheduler, which the default retention spares (rule 6.14).

This only lists them in `kept_runs`. A pruning pass pins their jobs when they expire.
"""

from collections import Counter, defaultdict
from collections.abc import Sequence
from typing import NamedTuple

from anvilmq_broker.domain.jobs import lifecycle
from anvilmq_broker.domain.jobs.job import NO_SCHEDULER, Job
from anvilmq_broker.domain.queues import retention
from anvilmq_broker.domain.state import State
from anvilmq_broker.store import sql
from anvilmq_broker.store.handlers.changes import pins
from anvilmq_broker.store.rows import tick_rows
from anvilmq_broker.store.transaction import Transaction


class _KeptRun(NamedTuple):
    flow_id: int
    scheduler_id: int
    state: int
    job_count: int


def keep_latest(tx: Transaction, finished: Sequence[Job]) -> None:
    """Keep the scheduled flows among these jobs, and release the runs that they displace."""
    roots = {
        job.number: (job.origin.number, job.state)
        for job in finished
        if job.level == 1
        and job.state is not State.CANCELLED
        and job.origin is not None
        and job.origin.number != NO_SCHEDULER
        and lifecycle.prune_at_ms(job) is None  # Its own retention or `history` decides otherwise.
    }
    if not roots:
        return
    stored = _load(tx, sorted({scheduler_id for scheduler_id, _ in roots.values()}))
    runs = {run.flow_id: run for run in stored}
    for flow_id, job_count in sql.scheduled_flow_sizes(tx.db, sorted(roots)):
        scheduler_id, state = roots[flow_id]
        runs[flow_id] = _KeptRun(flow_id, scheduler_id, int(state), job_count)
    totals = sql.get_history_sizes(tx.db, [tick_rows.TOTALS])
    of_others = sum(kept_jobs for *_, kept_jobs in totals) - sum(run.job_count for run in stored)
    chosen = _choose(list(runs.values()), retention.MAX_JOBS_OF_KEPT_RUNS - of_others)
    _replace(tx, set(stored), chosen)


def release_all(tx: Transaction, scheduler_id: int) -> None:
    """Return the kept runs of a deleted scheduler to their queues' retention."""
    _replace(tx, set(_load(tx, [scheduler_id])), set())


def _load(tx: Transaction, scheduler_ids: list[int]) -> list[_KeptRun]:
    return [_KeptRun(*row) for row in sql.kept_runs_of(tx.db, scheduler_ids)]


def _choose(runs: list[_KeptRun], jobs_left: int) -> set[_KeptRun]:
    """Return each scheduler's newest completed and failed runs, as far as they fit."""
    chosen = set()
    counts = defaultdict[tuple[int, int], int](int)
    for run in sorted(runs, reverse=True):
        key = (run.scheduler_id, run.state)
        if counts[key] < retention.RUNS_KEPT and run.job_count <= jobs_left:
            chosen.add(run)
            counts[key] += 1
            jobs_left -= run.job_count
    return chosen


def _replace(tx: Transaction, before: set[_KeptRun], after: set[_KeptRun]) -> None:
    released = sorted(before - after)
    added = sorted(after - before)
    sizes = Counter[int]()
    if released:
        flow_ids = [run.flow_id for run in released]
        sql.delete_kept_runs(tx.db, flow_ids)
        if tx.staged.pinned:
            pins.count_pinned(tx, sql.release_kept_runs(tx.db, flow_ids), -1)
    if added:
        sql.put_kept_runs(tx.db, added)
    for run in released:
        sizes[run.scheduler_id] -= run.job_count
    for run in added:
        sizes[run.scheduler_id] += run.job_count
    tick_rows.resize(tx.db, kept_jobs=sizes)
