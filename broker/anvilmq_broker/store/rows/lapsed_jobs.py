"""Recognizes *lapsed* jobs, which hold no custom ID (rule 1.17).

A job has lapsed if it is stored only for its graph, its scheduler's latest runs or a repair, or as
an old failure. Retention would otherwise have removed it.
"""

from collections.abc import Callable, Iterable

from anvilmq_broker.domain.messages.common import JobRef
from anvilmq_broker.domain.state import State
from anvilmq_broker.store import sql
from anvilmq_broker.store.db.protocol import Database


def can_lapse(flow: JobRef | int | None, state: int) -> bool:
    """Return whether a finished job in this flow and state can be stored after it has lapsed."""
    return flow is not None or state == State.FAILED


def among(
    db: Database,
    numbers: Iterable[int],
    has_expired: Callable[[sql.RetainedJobRow], bool] | None = None,
) -> set[int]:
    """Return those of these jobs that have lapsed.

    A job's retention has ended if a pruning pass has pinned it. `has_expired` recognizes the jobs
    that the next pass will pin.
    """
    wanted = sorted(set(numbers))
    if not wanted:
        return set()
    expired = []
    for job in sql.retained_jobs(db, wanted):
        is_expired = job.is_pinned or (has_expired is not None and has_expired(job))
        if is_expired and not job.halts_group:
            expired.append(job)
    if not expired:
        return set()
    parents = {
        job.number: job.needing_parent
        for job in expired
        if job.needing_parent is not None and not job.is_kept
    }
    lapsed_parents = among(db, parents.values(), has_expired)
    needed = {child for child, parent in parents.items() if parent not in lapsed_parents}
    candidates = sorted(job.number for job in expired)
    in_slots = {number for (number,) in sql.parents_in_slots(db, candidates)}
    return set(candidates) - needed - in_slots
