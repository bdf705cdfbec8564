"""Puts the jobs of a flow in running order and describes each, for the CLI, the dashboard and the operator."""

from __future__ import annotations

import graphlib
from collections.abc import Iterator
from typing import Final, Literal, NamedTuple

from anvilmq_proto.v1 import flow_service_pb2 as flows
from anvilmq_proto.v1 import types_pb2 as types

Phase = Literal["pending", "queued", "running", "awaiting_signal", "completed", "failed", "cancelled", "skipped"]

SKIP_REASONS: Final = (types.FINISH_REASON_CONDITION_NOT_MET, types.FINISH_REASON_DEPENDENCY_FAILED)
_PHASES: Final[dict[int, Phase]] = {
    types.JOB_STATE_WAITING: "queued",
    types.JOB_STATE_DELAYED: "queued",
    types.JOB_STATE_ACTIVE: "running",
    types.JOB_STATE_COMPLETED: "completed",
    types.JOB_STATE_FAILED: "failed",
    types.JOB_STATE_CANCELLED: "cancelled",
}


class FlowStep(NamedTuple):
    """A step of a graph, or a job of a tree.

    Attributes:
        after: The names of the steps that it waits for. Some may have been removed or may not have been fetched.
        stage: The length of the longest chain of steps before it.
    """

    name: str
    node: flows.FlowTree
    after: tuple[str, ...]
    stage: int = 0

    @property
    def job(self) -> types.Job:
        return self.node.job

    @property
    def phase(self) -> Phase:
        """The job's state, with separate values for a skipped step and for each kind of waiting."""
        job = self.job
        if job.finish_reason in SKIP_REASONS:
            return "skipped"
        if job.state == types.JOB_STATE_WAITING_CHILDREN and job.started_at_ms:
            return "awaiting_signal" if self.node.step.kind == flows.STEP_KIND_SIGNAL else "running"
        return _PHASES.get(job.state, "pending")

    @property
    def items(self) -> str:
        """The progress of a started loop, such as "3/5 items", or an empty string."""
        job = self.job
        if self.node.step.kind != flows.STEP_KIND_FOR_EACH or not job.started_at_ms:
            return ""
        return f"{job.child_count - job.pending_children}/{job.child_count} items"

    def span(self, now_ms: int) -> tuple[int, int] | None:
        """Return when the step last started and when it ended, or None if it is not running and has not run."""
        job = self.job
        if not job.started_at_ms or self.phase in ("pending", "queued"):
            return None
        return job.started_at_ms, max(job.started_at_ms, job.finished_at_ms or now_ms)


def is_graph(tree: flows.FlowTree) -> bool:
    """Return whether a node is the root of a graph."""
    return tree.step.kind == flows.STEP_KIND_ROOT


def in_running_order(root: flows.FlowTree) -> list[FlowStep]:
    """Return the steps of a graph or the jobs of a tree by stage, and within a stage in the order they were listed."""
    if is_graph(root):
        steps = [FlowStep(child.job.node_key, child, tuple(child.step.depends_on)) for child in root.children]
    else:
        steps = list(_tree_steps(root, root.job.name, ""))
    by_name = {step.name: step for step in steps}
    stages: dict[str, int] = {}
    for name in graphlib.TopologicalSorter({step.name: step.after for step in steps}).static_order():
        stages[name] = max((stages[other] + 1 for other in by_name[name].after), default=0) if name in by_name else -1
    return sorted((step._replace(stage=stages[step.name]) for step in steps), key=lambda step: step.stage)


def _tree_steps(node: flows.FlowTree, name: str, prefix: str) -> Iterator[FlowStep]:
    # Keys are unique only among siblings and can contain any character, so fall back to the ID if a path is ambiguous.
    keys = [child.job.job_id if "/" in child.job.node_key else child.job.node_key for child in node.children]
    names = [f"{prefix}{key}" if f"{prefix}{key}" != name else f"{key}/" for key in keys]
    for child, child_name in zip(node.children, names, strict=True):
        yield from _tree_steps(child, child_name, f"{child_name}/")
    yield FlowStep(name, node, tuple(names))


def time_range(root: flows.FlowTree, steps: list[FlowStep], now_ms: int) -> tuple[int, int]:
    """Return the start and the length of a timeline that covers the whole flow. The length is at least 1."""
    spans = [span for step in steps if (span := step.span(now_ms))]
    start = min([root.job.created_at_ms, *(begin for begin, _ in spans)])
    end = max([root.job.finished_at_ms or now_ms, *(finish for _, finish in spans)])
    return start, max(1, end - start)
