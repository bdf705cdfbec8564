"""Lists and describes a flow's jobs in running order, for the CLI, dashboard and operator."""

import graphlib
from collections.abc import Iterator
from typing import Final, Literal, NamedTuple

from anvilmq_proto.v1 import flow_service_pb2 as flows
from anvilmq_proto.v1 import types_pb2 as types
from anvilmq_proto.v1.flow_template_service_pb2 import FlowTemplate

Phase = Literal[
    "pending", "queued", "running", "awaiting_signal", "completed", "failed", "cancelled", "skipped"
]

SKIP_REASONS: Final = (types.FINISH_REASON_CONDITION_NOT_MET, types.FINISH_REASON_DEPENDENCY_FAILED)
RUNNING_STATES: Final = (
    types.JOB_STATE_WAITING,
    types.JOB_STATE_DELAYED,
    types.JOB_STATE_ACTIVE,
    types.JOB_STATE_WAITING_CHILDREN,
)
"""The states of an unfinished job, such as a running flow's root."""
_MAX_ITEMS: Final = 5
_ITEM_LENGTH: Final = 60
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
        after: The names of the steps that it waits for. Some may have been removed or may not have
            been fetched.
        stage: The length of the longest chain of steps before it.
        parents: The names of the loops, items and template steps that contain it, outermost first.
    """

    name: str
    node: flows.FlowTree
    after: tuple[str, ...]
    stage: int = 0
    parents: tuple[str, ...] = ()
    is_item: bool = False

    @property
    def job(self) -> types.Job:
        return self.node.job

    @property
    def path(self) -> str:
        """The name that identifies the step in its flow, such as "regions.2.approve"."""
        return ".".join((*self.parents, self.name))

    @property
    def label(self) -> str:
        """The name, or for an item its index and value."""
        return (
            f"[{self.name}] {item_name(self.node.item_json)}".rstrip()
            if self.is_item
            else self.name
        )

    @property
    def is_loop(self) -> bool:
        return self.node.step.kind == flows.STEP_KIND_FOR_EACH

    @property
    def phase(self) -> Phase:
        """The job's state, with separate values for a skipped step and for each kind of waiting."""
        job = self.job
        if job.finish_reason in SKIP_REASONS:
            return "skipped"
        if awaits_slot(job):
            return "queued"
        if job.state == types.JOB_STATE_WAITING_CHILDREN and job.started_at_ms:
            return "awaiting_signal" if self.node.step.kind == flows.STEP_KIND_SIGNAL else "running"
        return _PHASES.get(job.state, "pending")

    @property
    def status(self) -> str:
        """The phase, or "blocked" if a worker reports that the step or a job in it is blocked."""
        return "blocked" if self.phase == "running" and any(blocked_jobs(self.node)) else self.phase

    @property
    def items(self) -> str:
        """The progress of a started loop, such as "196 completed, 4 failed", or an empty string."""
        job, counts, step = self.job, self.node.item_counts, self.node.step
        if not self.is_loop or not job.started_at_ms:
            return ""
        if not self.node.HasField("item_counts"):
            return (
                f"{job.child_count - job.pending_children}/{job.child_count} items"
                if job.child_count
                else "no items"
            )
        has_stopped = step.HasField("max_failures") and counts.failed > step.max_failures
        totals = {
            "completed": counts.completed,
            "failed": counts.failed,
            "skipped" if has_stopped else "cancelled": counts.cancelled,
            "unfinished": counts.active + counts.waiting + counts.delayed + counts.waiting_children,
        }
        return ", ".join(f"{count} {state}" for state, count in totals.items() if count)

    def span(self, now_ms: int) -> tuple[int, int] | None:
        """Return when the step last started and when it ended.

        Return None if it is not running and has not run.
        """
        job = self.job
        if not job.started_at_ms or self.phase in ("pending", "queued"):
            return None
        return job.started_at_ms, max(job.started_at_ms, job.finished_at_ms or now_ms)


def whole_flow(job_id: str, *, from_root: bool = True) -> flows.GetFlowRequest:
    """Return a request for the flow that a job belongs to.

    If `from_root` is false, request only the job and its descendants.
    """
    return flows.GetFlowRequest(job_id=job_id, from_root=from_root, depth=100, max_children=1_000)


def is_graph(tree: flows.FlowTree) -> bool:
    """Return whether a node is the root of a graph, or a step that runs a template."""
    return tree.step.kind in (flows.STEP_KIND_ROOT, flows.STEP_KIND_TEMPLATE)


def is_cleaning_up(graph: flows.FlowTree) -> bool:
    """Return whether only the clean-up steps of a graph remain."""
    remaining = [child.step.cleanup for child in graph.children if not child.job.finished_at_ms]
    return bool(remaining) and all(remaining)


def item_name(item_json: str) -> str:
    """Shorten an item's value in the middle, because paths and URLs tend to differ at the end."""
    text = item_json[1:].removesuffix('"') or item_json if item_json.startswith('"') else item_json
    return (
        text
        if len(text) <= _ITEM_LENGTH
        else f"{text[: _ITEM_LENGTH // 2]}…{text[-_ITEM_LENGTH // 2 :]}"
    )


def describe_decision(decision: flows.Decision) -> str:
    """Return a phrase such as "approved by ops"."""
    verb = "approved" if decision.approved else "rejected"
    return f"{verb} by {decision.token_name}" if decision.token_name else verb


def describe_concurrency(template: FlowTemplate) -> str:
    """Return a phrase such as "1 at a time for each $(params.database)", or "" without a limit."""
    limit = template.concurrency
    key, name = limit.key and f" for each {limit.key}", limit.name and f", shared as {limit.name}"
    return f"{limit.limit} at a time{key}{name}" if limit.limit else ""


def in_running_order(root: flows.FlowTree) -> list[FlowStep]:
    """Return a graph's steps or a tree's jobs by stage, and then in their listed order."""
    if root.step.kind == flows.STEP_KIND_FOR_EACH:
        return [FlowStep(child.job.node_key, child, (), is_item=True) for child in root.children]
    if is_graph(root):
        steps = [
            FlowStep(child.job.node_key or child.job.name, child, tuple(child.step.depends_on))
            for child in root.children
        ]
    else:
        steps = list(_tree_steps(root, root.job.name, ""))
    by_name = {step.name: step for step in steps}
    order = graphlib.TopologicalSorter({step.name: step.after for step in steps}).static_order()
    ordered, stages = [by_name[name] for name in order if name in by_name], dict[str, int]()
    # Clean-up steps wait for all of the others.
    for is_cleanup in (False, True):
        first = max(stages.values(), default=-1) + 1
        for step in (step for step in ordered if step.node.step.cleanup == is_cleanup):
            stages[step.name] = max([first, *(stages.get(other, -1) + 1 for other in step.after)])
    return sorted(
        (step._replace(stage=stages[step.name]) for step in steps), key=lambda step: step.stage
    )


def outline(
    root: flows.FlowTree, *, fold: bool = True, parents: tuple[str, ...] = ()
) -> Iterator[FlowStep]:
    """Yield the steps in running order, each followed by the steps or items inside it.

    Args:
        fold: Whether a loop below the top level lists only its notable items, such as failed ones.
        parents: The names of the steps that lead down to `root`. It is empty at the top level.
    """
    steps = in_running_order(root)
    is_inner_loop = bool(parents) and root.step.kind == flows.STEP_KIND_FOR_EACH
    if fold and is_inner_loop:
        steps = _notable_items(steps)
    for step in steps:
        yield step._replace(parents=parents)
        if step.is_loop or is_graph(step.node):
            yield from outline(step.node, fold=fold, parents=(*parents, step.name))


def _notable_items(items: list[FlowStep]) -> list[FlowStep]:
    """Return the first few of a loop's items that failed, that are stuck, and that were repaired.

    An item is stuck if it is blocked, or waits for an approval or a concurrency slot. It was
    repaired if a user marked one of its jobs as done.
    """
    failed = [item for item in items if item.phase == "failed"]
    stuck = [
        item
        for item in items
        if item.status == "blocked" or awaits_approval(item.node) or awaits_slot(item.job)
    ]
    repaired = [item for item in items if item.phase == "completed" and _was_repaired(item.node)]
    return failed[:_MAX_ITEMS] + stuck[:_MAX_ITEMS] + repaired[:_MAX_ITEMS]


def descendants(node: flows.FlowTree, parents: tuple[str, ...] = ()) -> Iterator[FlowStep]:
    """Yield the children and then their descendants.

    This includes the steps of graphs that handlers called.
    """
    yield from (FlowStep(child.job.node_key, child, (), parents=parents) for child in node.children)
    for child in node.children:
        yield from descendants(child, (*parents, child.job.node_key))


def _was_repaired(node: flows.FlowTree) -> bool:
    """Return whether a job in a tree was marked as done.

    A job that a worker completed has no finish message.
    """
    job = node.job
    is_marked = (
        job.state == types.JOB_STATE_COMPLETED and bool(job.finish_message) and not job.jobless
    )
    return is_marked or any(map(_was_repaired, node.children))


def awaits_approval(node: flows.FlowTree) -> bool:
    """Return whether a node or one of its descendants is waiting for its signal."""
    return FlowStep("", node, ()).phase == "awaiting_signal" or any(
        map(awaits_approval, node.children)
    )


def awaits_slot(job: types.Job) -> bool:
    """Return whether a graph is in line for a slot of its template's concurrency limit."""
    return job.wait.reason == types.WAIT_REASON_SLOT


def blocked_jobs(node: flows.FlowTree) -> Iterator[types.Job]:
    """Yield the jobs in a tree that their workers report as blocked."""
    if node.job.blocked.reason:
        yield node.job
    for child in node.children:
        yield from blocked_jobs(child)


def describe_flow(root: flows.FlowTree) -> str:
    """Return a flow's state as one word. Each phase of an unfinished graph has its own word."""
    if root.job.finished_at_ms:
        return FlowStep("", root, ()).phase
    if awaits_slot(root.job):
        return "awaiting_slot"
    if awaits_approval(root):
        return "awaiting_approval"
    return (
        "cleaning_up"
        if is_cleaning_up(root)
        else "cancelling"
        if root.job.cancel_requested
        else "running"
    )


def _tree_steps(node: flows.FlowTree, name: str, prefix: str) -> Iterator[FlowStep]:
    # Keys are unique only among siblings and can contain any character, so fall back to the ID if a
    # path is ambiguous.
    keys = [
        child.job.job_id if "/" in child.job.node_key else child.job.node_key
        for child in node.children
    ]
    names = [f"{prefix}{key}" if f"{prefix}{key}" != name else f"{key}/" for key in keys]
    for child, child_name in zip(node.children, names, strict=True):
        yield from _tree_steps(child, child_name, f"{child_name}/")
    yield FlowStep(name, node, tuple(names))


def time_range(root: flows.FlowTree, steps: list[FlowStep], now_ms: int) -> tuple[int, int]:
    """Return the start and the length (at least 1) of a timeline that covers the whole flow."""
    spans = [span for step in steps if (span := step.span(now_ms))]
    start = min([root.job.created_at_ms, *(begin for begin, _ in spans)])
    end = max([root.job.finished_at_ms or now_ms, *(finish for _, finish in spans)])
    return start, max(1, end - start)
