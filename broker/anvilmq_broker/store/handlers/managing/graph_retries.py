"""Chooses the jobs that retrying a graph, a step or an item resets (rule 9.9)."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple

from anvilmq_broker.domain import rejections
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.flows import step_rules
from anvilmq_broker.domain.jobs.job import UNRESOLVED, Gate, Job
from anvilmq_broker.domain.messages.common import JobRef
from anvilmq_broker.domain.messages.graphs import StepKind
from anvilmq_broker.domain.queues import queue_scope
from anvilmq_broker.domain.state import State
from anvilmq_broker.store.handlers.flows import flows
from anvilmq_broker.store.rows import graph_rows
from anvilmq_broker.store.transaction import Transaction

_UNSUCCESSFUL: Final = (State.FAILED, State.CANCELLED)


class Reset(NamedTuple):
    """The changes that a retry makes to a graph.

    Attributes:
        jobs: The jobs to reset, parents first.
        restarted: The steps among them that start from scratch, each with the options that apply when it is released.
        removed: The items and other descendants of those steps.
    """

    jobs: list[Job]
    restarted: dict[int, Gate]
    removed: list[Job]


class StoredGraph:
    """The jobs and steps of one graph."""

    def __init__(self, tx: Transaction, root: JobRef, nodes: Sequence[Job] | None = None) -> None:
        self._root = root
        self.jobs = {job.number: job for job in (flows.nodes_of(tx, root) if nodes is None else nodes)}
        self._steps = {number: step for number, step in graph_rows.infos(tx.db, root.number).items() if step[0]}
        self._parents = {child: parent for child, parent, _ in tx.db.run("flow_edges", root.number)}
        self._children: defaultdict[int, list[int]] = defaultdict(list)
        for child, parent in self._parents.items():
            self._children[parent].append(child)
        numbers = {name: number for number, (name, _) in self._steps.items()}
        self._dependents: defaultdict[int, list[int]] = defaultdict(list)
        for number, (_, info) in self._steps.items():
            for name in info.depends_on:
                self._dependents[numbers[name]].append(number)

    def plan(self, targets: Sequence[Job], allowed: list[str] | None, *, restart: bool = False) -> Reset | Rejection:
        """Plan a retry of finished steps and items. The root stands for every step that counts as failed.

        Args:
            restart: Whether the targets start from scratch, like the steps downstream of them.
        """
        queues = [*(job.queue for job in self.jobs.values()), *(info.queue for _, info in self._steps.values())]
        if (
            rejection := queue_scope.check_queues(set(queues), allowed) or self._check_retained(targets[0])
        ) is not None:
            return rejection
        chosen = {job.number for job in targets if job.number != self._root.number}
        if len(chosen) < len(targets):
            chosen |= self._failures()
        for number in [
            number for number in chosen if number in self._steps and self.jobs[number].state in _UNSUCCESSFUL
        ]:
            chosen.update(job.number for job in self._descendants([number]) if job.state in _UNSUCCESSFUL)
        steps = {self._step_of(number) for number in chosen}
        restarted = _reachable(steps, self._dependents) | {
            number for number in chosen if self._keeps_old_result(number)
        }
        if restart:
            restarted |= steps if targets[0].level == 1 else {job.number for job in targets}
        removed = self._descendants(restarted)
        reopened = {number for number in (*steps, self._root.number) if self.jobs[number].terminal} if steps else set()
        numbers = ((chosen | reopened | restarted) & self.jobs.keys()) - {job.number for job in removed}
        jobs = [job for number in sorted(numbers) if _has_progressed(job := self.jobs[number])]
        running = [*jobs, *removed, *self._descendants(job.number for job in jobs if job.number in self._steps)]
        if (active := next((job for job in running if job.state is State.ACTIVE), None)) is not None:
            return rejections.step_active(active, self._steps[self._step_of(active.number)][0])
        gates = {job.number: self._gate(job) for job in jobs if job.number in restarted}
        return Reset(jobs, gates, removed)

    def _check_retained(self, target: Job) -> Rejection | None:
        """Reject a retry after retention has deleted jobs, because their absence would count as a failure."""
        root = self.jobs.get(self._root.number)
        is_whole = root is not None and (root.state is not State.COMPLETED or self._steps.keys() <= self.jobs.keys())
        is_attached = target.level == 1 or target.number in self._parents
        return None if is_whole and is_attached else rejections.graph_incomplete(target)

    def _failures(self) -> set[int]:
        """Return the steps that count as failed or are about to, and the failed items of steps that are running."""
        is_cancelled, failures = self.jobs[self._root.number].state is State.CANCELLED, set[int]()
        for number, (name, info) in self._steps.items():
            if (job := self.jobs.get(number)) is None:
                continue
            # Cancelling the flow is not a failure of its optional steps, so they get to run too.
            optional = info.optional and not (is_cancelled and job.state is not State.FAILED)
            state = State.CANCELLED if job.cancel_requested else job.state
            if step_rules.Outcome(number, name, optional, state, job.finish_reason).counts_as_failed:
                failures.add(number)
            elif job.is_jobless and not job.terminal:
                failures.update(item for item in self._children[number] if self.jobs[item].state in _UNSUCCESSFUL)
        return failures

    def _gate(self, job: Job) -> Gate:
        return Gate(*self._steps[job.number][1].gate) if job.number in self._steps else job.gate or Gate()

    def _keeps_old_result(self, number: int) -> bool:
        """Return whether a node would only repeat its result, from its items or from the steps that its handler saved."""
        is_loop = number in self._steps and self._steps[number][1].kind is StepKind.FOR_EACH
        return (is_loop or self.jobs[number].durable) and self.jobs[number].state is State.COMPLETED

    def _step_of(self, number: int) -> int:
        while number not in self._steps:
            number = self._parents[number]
        return number

    def _descendants(self, numbers: Iterable[int]) -> list[Job]:
        return [self.jobs[number] for number in sorted(_reachable(numbers, self._children))]


def _reachable(starts: Iterable[int], edges: defaultdict[int, list[int]]) -> set[int]:
    """Return the nodes at the end of one or more edges from the starts."""
    reached, level = set[int](), set(starts)
    while level := {target for source in level for target in edges[source]} - reached:
        reached |= level
    return reached


def _has_progressed(job: Job) -> bool:
    """Return whether there is anything to reset, because the job is no longer waiting for its dependencies."""
    return not (job.is_held and job.graph_flags & UNRESOLVED)
