"""Lists the steps of a template, and arranges those of its runs in a grid."""

from collections.abc import Sequence
from statistics import median_low
from typing import NamedTuple

from anvilmq_common import references
from anvilmq_operations.descriptions.flow_steps import FlowStep, in_running_order
from anvilmq_proto.v1 import flow_service_pb2 as flows
from anvilmq_proto.v1 import types_pb2 as types


class Row(NamedTuple):
    """One step in each run, or None where a run lacks it. A step that takes longer than `slow_ms`
    stands out.
    """

    name: str
    cells: list[FlowStep | None]
    slow_ms: float


def unstarted(node: types.FlowNode) -> flows.FlowTree:
    """Return the flow that a template describes, in the form of a run that has not started."""
    if not node.HasField("graph"):
        job = types.Job(queue=node.job.queue, name=node.job.name, node_key=node.key)
        return flows.FlowTree(job=job, children=map(unstarted, node.children))
    steps = [_step(step, cleanup=False) for step in node.graph.steps]
    steps += [_step(step, cleanup=True) for step in node.graph.finally_steps]
    return flows.FlowTree(step=flows.StepInfo(kind=flows.STEP_KIND_ROOT), children=steps)


def _step(step: types.Step, *, cleanup: bool) -> flows.FlowTree:
    data = (
        step.job.data.decode(errors="replace")
        if step.job.content_type in ("", "application/json")
        else ""
    )
    when = [
        f"{one.value_json} {one.greater_than_json} {one.less_than_json}"
        for one in (step.when, *step.when.all, *step.when.any)
    ]
    used = references.steps_in(
        " ".join([data, step.template.parameters_json, step.for_each_json, *when])
    )
    info = flows.StepInfo(
        depends_on=dict.fromkeys([*step.depends_on, *used]),
        cleanup=cleanup,
        template=step.template.name,
    )
    if step.for_each_json or step.HasField("signal"):
        info.kind = flows.STEP_KIND_FOR_EACH if step.for_each_json else flows.STEP_KIND_SIGNAL
    return flows.FlowTree(job=types.Job(queue=step.job.queue, node_key=step.name), step=info)


def grid(steps: list[FlowStep], runs: Sequence[flows.FlowTree], now_ms: int) -> list[Row]:
    """Return a grid with one row per step and one column per run.

    The template's current `steps` come first, followed by the steps that exist only in some runs.
    A cell is None if its run lacks the step.
    """
    columns = [{step.name: step for step in in_running_order(run)} for run in runs]
    rows = []
    current_names = [step.name for step in steps]
    names_in_runs = [name for column in columns for name in column]
    for name in dict.fromkeys(current_names + names_in_runs):
        cells = [column.get(name) for column in columns]
        rows.append(Row(name, cells, slow_ms=_slow_threshold_ms(cells, now_ms)))
    return rows


def _slow_threshold_ms(cells: list[FlowStep | None], now_ms: int) -> float:
    """Return the duration above which a step counts as slow: twice its median, plus one second.

    `cells` holds the step in each run. If it never completed, the threshold is infinite.
    """
    durations_ms = []
    for cell in cells:
        if not cell or cell.phase != "completed":
            continue
        span = cell.span(now_ms)
        if span is not None:
            start_ms, end_ms = span
            durations_ms.append(end_ms - start_ms)
    if not durations_ms:
        return float("inf")
    return 2 * median_low(durations_ms) + 1_000
