"""Propagates job changes through flows in memory, so that a store can save them all together."""

from collections.abc import Container, Iterable, Iterator, Mapping

from msgspec.structs import replace

from anvilmq_broker.domain.flows import flow
from anvilmq_broker.domain.jobs.job import Change, Context, Job
from anvilmq_broker.domain.state import State

ParentEdges = Mapping[int, Mapping[int, flow.Edge]]
"""Edges by child number and then by parent number."""


class JobGraph:
    """A set of jobs and the ancestors that they can affect. Use separate graphs to finish jobs and
    to retry them.

    Attributes:
        jobs: The current state of each job, by number.
        changes: The transitions so far, in order. A job can have several.
        pending: Pending counts that have changed since their job's last transition.
        held: Whether the parent now waits for the child, for each (parent, child) edge that
            changed.
        released: Parents that no longer wait for any child.
    """

    def __init__(self, jobs: Iterable[Job], edges: ParentEdges, context: Context) -> None:
        self.jobs = {job.number: job for job in jobs}
        self.changes: list[Change] = []
        self.pending: dict[int, int] = {}
        self.held: dict[tuple[int, int], bool] = {}
        self.released: set[int] = set()
        self._edges = edges
        self._context = context

    def apply(self, change: Change) -> None:
        """Record a transition and its effects on the job's ancestors (rules 5.2, 5.3 and 5.7)."""
        job = change.job
        self.jobs[job.number] = job
        self.changes.append(change)
        if job.flow is None:
            return
        self.pending.pop(job.number, None)
        if change.ended:
            if change.before.pending:
                self.released.add(job.number)
            for parent, edge in self._parents(job, held=True):
                self._update_parent(flow.on_child_finished(parent, job, edge, self._context), job)
        elif change.before.terminal:
            for parent, _ in self._parents(job, held=False):
                if parent.state is State.WAITING_CHILDREN:
                    self.held[parent.number, job.number] = True
                    self._set_pending(replace(parent, pending=parent.pending + 1))

    def detach(self, jobs: Mapping[int, Job], required: Container[int] = ()) -> None:
        """Stop the remaining parents from waiting for jobs about to be deleted (rule 5.7).

        The parents of the jobs in `required` fail instead of continuing without them.
        """
        for job in jobs.values():
            for parent, edge in self._parents(job, held=True):
                if parent.number in jobs:
                    continue
                if job.number in required:
                    step = flow.on_required_child_removed(parent, job, edge, self._context)
                else:
                    step = flow.on_child_removed(parent, self._context)
                self._update_parent(step, job)

    def _parents(self, child: Job, *, held: bool) -> Iterator[tuple[Job, flow.Edge]]:
        for parent, edge in self._edges.get(child.number, {}).items():
            is_held = parent not in self.released and self.held.get(
                (parent, child.number), edge.held
            )
            if is_held == held:
                yield self.jobs[parent], edge

    def _update_parent(self, step: flow.ParentEffect, child: Job) -> None:
        if step.clears.all:
            self.released.add(step.parent.number)
        elif step.clears.this:
            self.held[step.parent.number, child.number] = False
        if step.change is None:
            self._set_pending(step.parent)
        else:
            self.apply(step.change)

    def _set_pending(self, parent: Job) -> None:
        self.jobs[parent.number] = parent
        self.pending[parent.number] = parent.pending
