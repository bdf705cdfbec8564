"""Loads the jobs and steps of one flow, and indexes its structure for a retry."""

from collections import defaultdict
from collections.abc import Collection, Iterable, Sequence

import msgspec

from anvilmq_broker.domain.jobs.job import UNRESOLVED, Job
from anvilmq_broker.domain.messages.common import JobRef
from anvilmq_broker.domain.messages.graphs import StepInfo, StepKind
from anvilmq_broker.store import sql
from anvilmq_broker.store.handlers.flows import flows
from anvilmq_broker.store.handlers.trees.ancestry import Ancestry
from anvilmq_broker.store.rows import graph_rows
from anvilmq_broker.store.transaction import Transaction


class Changes(msgspec.Struct, frozen=True):
    """The numbers of the nodes that a retry changes.

    Attributes:
        reset: The nodes that stay, and become unfinished.
        restarted: The nodes that start from scratch.
        removed: The descendants of those, which are deleted.
        done: The reset steps that are marked as done instead of running.
    """

    reset: set[int]
    restarted: set[int]
    removed: set[int]
    done: set[int]

    @property
    def repeated(self) -> set[int]:
        """The nodes that run again, or are created again."""
        return (self.reset | self.removed) - self.done


class GraphIndex:
    """The jobs and steps of one flow, which can contain several graphs. Nodes are identified by
    their job numbers.

    Attributes:
        step_infos: Summaries of the nodes that have a stored step definition.
        steps: By graph, the job number of each step name. A step stays here after its job has been
            removed.
        dependents: The steps that directly depend on each step.
    """

    def __init__(self, tx: Transaction, root: JobRef, nodes: Sequence[Job] | None = None) -> None:
        """Load and index the flow's edges and steps. Pass `nodes` if its jobs have already been
        loaded.
        """
        if nodes is None:
            nodes = flows.nodes_of(tx, root)
        self.tx = tx
        self.root = root
        self.jobs = {job.number: job for job in nodes}
        self.parents = {child: parent for child, parent, _ in sql.flow_edges(tx.db, root.number)}
        self.children: defaultdict[int, list[int]] = defaultdict(list)
        for child, parent in self.parents.items():
            self.children[parent].append(child)
        self.step_infos: dict[int, StepInfo] = {}
        self.step_names: dict[int, str] = {}
        self.steps: defaultdict[int, dict[str, int]] = defaultdict(dict)
        for number, name, info, owner in sql.graph_infos(tx.db, root.number):
            self.step_infos[number] = graph_rows.decode_info(info)
            if name:
                self.step_names[number] = name
                self.steps[owner][name] = number
        self.dependents = self._index_dependents()

    def _index_dependents(self) -> defaultdict[int, list[int]]:
        """Map each step to the steps that directly depend on it, and so must run again if it does.

        Clean-up steps count as depending on every ordinary step of their graph.
        """
        dependents: defaultdict[int, list[int]] = defaultdict(list)
        for steps_by_name in self.steps.values():  # One mapping per graph.
            numbers = steps_by_name.values()
            cleanups = [number for number in numbers if self.step_infos[number].cleanup]
            for number in numbers:
                info = self.step_infos[number]
                if not info.cleanup:
                    dependents[number] += cleanups
                for name in info.depends_on:
                    dependents[steps_by_name[name]].append(number)
        return dependents

    def path(self, number: int) -> list[int]:
        """Return a node and the graph nodes above it whose outcomes depend on it, innermost first.

        The path ends at a job that a handler called, because that handler decides what the job's
        failure means.
        """
        path = [number]
        while not self.jobs[path[-1]].called:
            parent = self.parents.get(path[-1])
            if not parent or not self.jobs[parent].graph_flags:
                break
            path.append(parent)
        return path

    def path_text(self, number: int) -> str:
        """Return the name by which users identify a node, such as "each.2"."""
        return Ancestry(self.tx, [self.jobs[number]]).path(number)

    def kind(self, number: int) -> StepKind:
        return self.step_infos[number].kind if number in self.step_infos else StepKind.JOB

    def descendants(self, numbers: Iterable[int]) -> list[Job]:
        return [self.jobs[number] for number in sorted(reachable(numbers, self.children))]

    def count_missing(self, numbers: Collection[int]) -> dict[int, int]:
        """Return the number of removed steps or items of each of these nodes that has lost some."""
        missing = {
            number: sum(step not in self.jobs for step in self.steps[number].values())
            for number in numbers
        }
        # A loop's payload lists its items once it has started.
        loops = [
            number
            for number in sorted(numbers)
            if self.kind(number) is StepKind.FOR_EACH
            and not self.jobs[number].graph_flags & UNRESOLVED
        ]
        if loops:
            for number, values in graph_rows.items(self.tx.db, loops).items():
                missing[number] = len(values) - len(self.children[number])
        return {number: count for number, count in missing.items() if count > 0}


def reachable(starts: Iterable[int], edges: defaultdict[int, list[int]]) -> set[int]:
    """Return the nodes reachable from `starts`. A start is included only if an edge leads to it."""
    reached: set[int] = set()
    level = set(starts)
    while level:
        level = {target for source in level for target in edges[source]} - reached
        reached |= level
    return reached
