"""Loads the ancestors of many jobs with one statement."""

from collections.abc import Iterable

from anvilmq_broker.domain.jobs.job import Job
from anvilmq_broker.store import sql
from anvilmq_broker.store.transaction import Transaction


class Ancestry:
    """The edges from some jobs up to the roots of their flows.

    Attributes:
        owners: The ancestors that have the OWNER flag, which are graphs that decide when their
            children may start.
    """

    def __init__(self, tx: Transaction, jobs: Iterable[Job]) -> None:
        self.owners: set[int] = set()
        self._parents: dict[int, int] = {}
        self._keys: dict[int, str] = {}
        # A root has level 1, so only the jobs below that level have parents.
        children = sorted({job.number for job in jobs if job.level > 1})
        if not children:
            return
        for child, parent, key, is_owner in sql.edges_above(tx.db, children):
            self._parents[child] = parent
            self._keys[child] = key
            if is_owner:
                self.owners.add(parent)

    def above(self, number: int) -> list[int]:
        """Return a job's ancestors, nearest first."""
        ancestors = []
        while number in self._parents:
            number = self._parents[number]
            ancestors.append(number)
        return ancestors

    def path(self, number: int) -> str:
        """Return the keys that lead from the root to a job, such as "each.2"."""
        nodes = [number, *self.above(number)]
        return ".".join(self._keys[node] for node in reversed(nodes) if node in self._keys)
