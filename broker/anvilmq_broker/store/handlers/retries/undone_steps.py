"""Warns when a retry keeps steps that a graph's `finally` steps may have undone (rule 9.9)."""

from typing import Final

from anvilmq_broker.domain.jobs.job import Job
from anvilmq_broker.domain.messages.graphs import StepKind
from anvilmq_broker.domain.state import State
from anvilmq_broker.store.handlers.retries.graph_index import Changes, GraphIndex, reachable

_MAX_NAMED: Final = 5


def warnings(graph: GraphIndex, changes: Changes) -> list[str]:
    """Return a warning if steps resume after clean-up, without the completed steps before them."""
    cleanups: list[int] = []
    kept: list[int] = []
    repeated = changes.repeated
    for owner in sorted(graph.steps.keys() & changes.reset):
        steps = sorted(graph.steps[owner].values())
        finals = {number for number in steps if graph.step_infos[number].cleanup}
        cleaned = [number for number in sorted(finals) if _has_run(graph.jobs.get(number))]
        ordinary = [number for number in steps if number not in finals]
        if not cleaned or repeated.isdisjoint(ordinary):
            continue
        if completed := [number for number in ordinary if _keeps_work(graph, number, repeated)]:
            cleanups += cleaned
            kept += completed
    if not kept:
        return []
    warning = (
        f"the retry skips {_names(graph, kept)}, which completed before `finally` "
        f"({_names(graph, cleanups)}) ran; "
        "if the clean-up removed that work, run every step again"
    )
    return [warning]


def _keeps_work(graph: GraphIndex, step: int, repeated: set[int]) -> bool:
    """Return whether a step, or an item or nested step of it, stays completed."""
    if step not in graph.jobs or graph.kind(step) is StepKind.SIGNAL:
        return False
    unchanged = {step, *reachable([step], graph.children)} - repeated
    return any(graph.jobs[number].state is State.COMPLETED for number in unchanged)


def _has_run(job: Job | None) -> bool:
    return job is not None and (job.starts > 0 or job.state in (State.COMPLETED, State.FAILED))


def _names(graph: GraphIndex, numbers: list[int]) -> str:
    names = ", ".join(repr(graph.path_text(number)) for number in numbers[:_MAX_NAMED])
    omitted = len(numbers) - _MAX_NAMED
    return f"{names} and {omitted} more" if omitted > 0 else names
