"""Checks that a retry has the jobs and results that it depends on (rule 9.9).

A job that has been removed may have done its work, so its absence never means that it did not run.
"""

from collections.abc import Collection, Sequence
from typing import Final

from anvilmq_broker.domain import rejections
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.flows import graph as graph_rules
from anvilmq_broker.domain.jobs.job import Job
from anvilmq_broker.domain.messages.graphs import StepKind
from anvilmq_broker.domain.state import State
from anvilmq_broker.store.handlers.retries.graph_index import Changes, GraphIndex
from anvilmq_broker.store.rows import graph_rows

_MAX_WARNINGS: Final = 10


def check_ancestors(graph: GraphIndex, target: Job) -> Rejection | None:
    """Reject a retry if one of the graphs around `target`, or its definition, has been removed."""
    path = [graph.jobs[number] for number in graph.path(target.number)]
    # A control node, such as a graph or a loop, has no handler and runs from its definition.
    has_definitions = all(job.number in graph.step_infos for job in path if job.is_control_node)
    # The path should end at the flow's root (level 1), or at a job that a durable handler called.
    outermost = path[-1]
    has_ancestors = outermost.level == 1 or outermost.called
    if has_definitions and has_ancestors:
        return None
    return rejections.graph_incomplete(target)


def check(
    graph: GraphIndex, targets: Sequence[Job], changes: Changes, *, is_named: bool
) -> list[str] | Rejection:
    """Reject a retry that depends on removed jobs, or else return warnings about those that it
    repeats.

    Args:
        is_named: Whether the request names its targets by ID. Naming a loop asks for its removed
            items to run.
    """
    around_targets = {number for job in targets for number in graph.path(job.number)}
    reopened = {
        number
        for number in (changes.reset | around_targets) - changes.removed
        if graph.jobs[number].terminal and graph.jobs[number].is_control_node
    }
    named = {job.number for job in targets} if is_named else set()
    repeated: dict[int, int] = {}
    # Parents have lower numbers, so the outermost problem is reported.
    for number, count in sorted(graph.count_missing(reopened).items()):
        is_loop = graph.kind(number) is StepKind.FOR_EACH
        if number in changes.restarted or (is_loop and number in named):
            repeated[number] = count
        elif is_loop or graph.jobs[number].state is State.COMPLETED:
            # A graph that has not completed counts a removed step as failed, and never repeats it.
            return _refuse(graph, number, targets[0])
    if (loop := _find_unreadable_loop(graph, changes)) is not None:
        return _refuse(graph, loop, targets[0])
    return [
        f"step {graph.path_text(number)!r} also repeats {count} of its jobs that have been removed"
        for number, count in list(repeated.items())[:_MAX_WARNINGS]
    ]


def _find_unreadable_loop(graph: GraphIndex, changes: Changes) -> int | None:
    """Return a completed loop that has lost items, if a step that runs again reads its `items`."""
    to_run = changes.reset - changes.done
    kept_loops = [
        number
        for number, job in graph.jobs.items()
        if graph.kind(number) is StepKind.FOR_EACH
        and job.state is State.COMPLETED
        and number not in changes.repeated
        and not to_run.isdisjoint(graph.dependents[number])
    ]
    for loop in sorted(graph.count_missing(kept_loops)):
        readers = sorted(to_run.intersection(graph.dependents[loop]))
        for node in graph_rows.definitions(graph.tx.db, readers).values():
            if f"{graph.step_names[loop]}.items" in graph_rules.step_of(node).reads:
                return loop
    return None


def _refuse(graph: GraphIndex, incomplete: int, target: Job) -> Rejection:
    if graph.jobs[incomplete].is_graph_root:
        return rejections.graph_incomplete(target)
    path = graph.path_text(incomplete)
    return Rejection(
        "JOB_STATE",
        f"the retry needs jobs of step {path!r} that have been removed; "
        f"start a new run, or to run those jobs again, {rejections.advise_retry_from(path)}",
    )


def warn_of_missing_results(
    graph: GraphIndex, without_result: Collection[int], changes: Changes
) -> list[str]:
    """Warn about the steps that will fail because they use a step marked done without a result."""
    to_run = changes.reset - changes.done
    # The result of a loop includes those of its items.
    sources: dict[int, int] = {}
    for number in sorted(without_result):
        sources.setdefault(number if number in graph.step_names else graph.parents[number], number)
    candidates = sorted({step for source in sources for step in graph.dependents[source]} & to_run)
    definitions = graph_rows.definitions(graph.tx.db, candidates) if candidates else {}
    readers = [
        (reader, marked)
        for source, marked in sources.items()
        for reader in sorted(to_run.intersection(graph.dependents[source]))
        if graph.step_names[source] in graph_rules.step_of(definitions[reader]).uses
    ]
    return [
        f"step {graph.path_text(reader)!r} will fail if it runs, because it needs a result for "
        f"{graph.path_text(marked)!r}; mark that step as done with a result"
        for reader, marked in readers[:_MAX_WARNINGS]
    ]
