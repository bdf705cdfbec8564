"""Finds the parents that a drain or a clean removes with their children (rule 1.11).

A parent that runs without a removed child is deleted after the last one has made it runnable. A
parent that would fail must be deleted together with its children instead, because a failure adds a
dead letter and spreads to its own parents.
"""

from collections import Counter
from collections.abc import Container, Iterator

from anvilmq_broker.domain.jobs.job import Job
from anvilmq_broker.domain.messages.admin import BulkBatch, BulkCursor
from anvilmq_broker.domain.state import State
from anvilmq_broker.store import sql
from anvilmq_broker.store.handlers.bulk import bulk_selection
from anvilmq_broker.store.handlers.deleting import removals
from anvilmq_broker.store.handlers.trees import subtrees
from anvilmq_broker.store.handlers.trees.subtrees import Subtrees
from anvilmq_broker.store.queries import job_scans
from anvilmq_broker.store.transaction import Transaction


def waiting_for(tx: Transaction, jobs: list[Job], queue: str) -> list[Job]:
    """Return the jobs in a queue that are waiting for any of these jobs."""
    children = {job.number for job in jobs if job.level > 1}
    edges = sql.ancestor_edges(tx.db, sorted(children)) if children else []
    parents = tx.load_many(sorted({edge.parent_id for edge in edges if edge.child_id in children}))
    return [job for job in parents if _waits_in(job, queue)]


def released(tx: Transaction, command: BulkBatch, parents: list[Job]) -> list[Job]:
    """Return the parents that have become runnable and can be deleted, with their descendants."""
    current = tx.load_many([job.number for job in parents])
    runnable = [job for job in current if job.state in job_scans.QUEUED]
    jobs: dict[int, Job] = {}
    for trees, blocked in _load_subtrees(tx, command, runnable):
        jobs |= {job.number: job for job in trees.without(blocked)}
    return list(jobs.values())


def add_failing(
    tx: Transaction, command: BulkBatch, cursor: BulkCursor, jobs: list[Job]
) -> list[Job]:
    """Return the jobs, and the subtree of each parent that they would fail and that is emptied."""
    removed = {job.number: job for job in jobs}
    while required := removals.required_children(tx, jobs):
        children = [removed[number] for number in required]
        parents = waiting_for(tx, children, command.filter.queue)
        remaining = [job for job in parents if job.number not in removed]
        added: dict[int, Job] = {}
        for trees, blocked in _load_subtrees(tx, command, remaining):
            leaving = removed.keys() | _later_matches(tx, command, cursor, trees)
            staying = _staying(trees, leaving, command.filter.queue)
            added |= {job.number: job for job in trees.without(blocked | staying)}
        jobs = [job for number, job in added.items() if number not in removed]
        removed |= added
    return sorted(removed.values(), key=lambda job: job.number)


def _load_subtrees(
    tx: Transaction, command: BulkBatch, parents: list[Job]
) -> Iterator[tuple[Subtrees, set[int]]]:
    """Yield the parents' subtrees in parts, each with the jobs that the command cannot delete."""
    while parents:
        trees = subtrees.load(tx, parents)
        yield trees, set(removals.find_blocked(trees, command.filter.allowed, force=False))
        parents = parents[len(trees.tops) :]


def _later_matches(
    tx: Transaction, command: BulkBatch, cursor: BulkCursor, trees: Subtrees
) -> set[int]:
    """Return the jobs that later batches would remove, by when their parent would have failed."""
    if command.include_ids:
        return set()  # The result must list every match, and no more than the caller's limit.
    unfinished = [job.number for job in trees.jobs if not job.terminal]
    candidates = job_scans.load_candidates(tx.cache, tx.db, unfinished)
    return {
        job.number for job in candidates if bulk_selection.matches(command, job, cursor, tx.now_ms)
    }


def _staying(trees: Subtrees, leaving: Container[int], queue: str) -> set[int]:
    """Return the unfinished jobs that neither leave nor lose all of their pending children."""
    lost_children = Counter[int]()
    staying = set()
    for job in reversed(trees.jobs):  # Children come before their parents.
        if job.terminal:
            continue
        is_emptied = _waits_in(job, queue) and lost_children[job.number] == job.pending
        if job.number not in leaving and not is_emptied:
            staying.add(job.number)
        elif job.number in trees.parents:
            lost_children[trees.parents[job.number]] += 1
    return staying


def _waits_in(job: Job, queue: str) -> bool:
    return job.queue == queue and job.state is State.WAITING_CHILDREN
