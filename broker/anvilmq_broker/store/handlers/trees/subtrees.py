"""Loads the descendants of many jobs, with one statement per level."""

from collections.abc import Container, Sequence
from typing import Final, NamedTuple

from anvilmq_broker.domain.jobs.job import Job
from anvilmq_broker.store import sql
from anvilmq_broker.store.transaction import Transaction

MAX_DESCENDANTS: Final = 1_000
"""Maximum number of descendants to load at once, unless they all belong to one job."""
NO_LIMIT: Final = 1 << 30


class Subtrees(NamedTuple):
    """Jobs and their descendants.

    Attributes:
        tops: The requested jobs that were loaded. One may be a descendant of another.
        jobs: The tops and all of their descendants, parents first.
        parents: The parent of each descendant, by job number.
    """

    tops: Sequence[Job]
    jobs: list[Job]
    parents: dict[int, int]

    def without(self, excluded: Container[int]) -> list[Job]:
        """Return the requested jobs that are not excluded, and their descendants."""
        numbers = {job.number for job in self.tops if job.number not in excluded}
        for job in self.jobs:
            if self.parents.get(job.number) in numbers:
                numbers.add(job.number)
        return [job for job in self.jobs if job.number in numbers]


def descendants(tx: Transaction, job: Job) -> list[Job]:
    """Return all descendants of a job, parents first."""
    return load(tx, [job]).jobs[1:]


def load(tx: Transaction, tops: Sequence[Job]) -> Subtrees:
    """Load the subtrees of the first jobs that fit within MAX_DESCENDANTS, and of at least one."""
    while (parents := _walk(tx, tops, MAX_DESCENDANTS if len(tops) > 1 else NO_LIMIT)) is None:
        tops = tops[: len(tops) // 2]
    others = tx.load_many(sorted(parents.keys() - {job.number for job in tops}))
    return Subtrees(tops, sorted([*tops, *others], key=lambda job: job.number), parents)


def _walk(tx: Transaction, tops: Sequence[Job], limit: int) -> dict[int, int] | None:
    """Return the parent of each descendant, or None if there are more than `limit`."""
    parents: dict[int, int] = {}
    level = first_level = {job.number for job in tops if job.flow is not None}
    while level:
        rows = sql.child_edges(tx.db, sorted(level), limit + 1 - len(parents))
        children = {child: parent for parent, child, _, _ in rows}
        parents |= children
        if len(parents) > limit:
            return None
        level = children.keys() - first_level
    return parents
