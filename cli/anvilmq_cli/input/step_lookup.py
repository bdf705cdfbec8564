"""Finds the step of a graph that a command applies to."""

from __future__ import annotations

import contextlib
from typing import TYPE_CHECKING, Final

from anvilmq import errors
from anvilmq.management import job_reasons
from anvilmq.rpc import proto_values
from anvilmq_cli import exits
from anvilmq_operations.descriptions import flow_steps
from anvilmq_proto.v1 import types_pb2
from anvilmq_proto.v1.flow_service_pb2 import FlowTree, GetFlowResponse

if TYPE_CHECKING:
    from anvilmq.admin import Admin

_HAS_RUN: Final = ("completed", "failed", "cancelled")


async def fetch(admin: Admin, job_id: str, *, from_root: bool = True) -> GetFlowResponse:
    """Return the whole flow that a job belongs to, or without `from_root` only the job and its
    descendants.
    """
    return await admin.get_flow(flow_steps.whole_flow(job_id, from_root=from_root))


async def blocked_descendant(admin: Admin, job: types_pb2.Job) -> types_pb2.Job | None:
    """Return a blocked job that this job is waiting for, if the token can see one."""
    if job.pending_children:
        with contextlib.suppress(errors.CallError):
            flow = await fetch(admin, job.job_id, from_root=False)
            return next(flow_steps.blocked_jobs(flow.root), None)
    return None


async def slot_wait(admin: Admin, flow_id: str) -> str:
    """Describe the first graph in a flow that is waiting for a slot, if the token can see one."""
    with contextlib.suppress(errors.CallError):
        for node in proto_values.walk((await fetch(admin, flow_id)).root):
            if flow_steps.awaits_slot(node.job):
                return job_reasons.describe_slot_wait(node.job.wait)
    return ""


def to_retry(root: FlowTree, path: str) -> str:
    """Return the job ID of a step to retry from. If it is missing, the error names the step around
    it.
    """
    steps = all_steps(root)
    for step in steps:
        if step.path == path:
            return step.job.job_id
    known = ", ".join(step.path for step in steps[:20])
    message = f"error: the flow has no step {path!r}; its steps include {known}"
    around = [
        step
        for step in steps
        if path.startswith(f"{step.path}.") and step.job.jobless and step.phase in _HAS_RUN
    ]
    if around:
        innermost = max(around, key=lambda step: len(step.parents))
        message += f"; if it has been removed, use --from {innermost.path} to run it again"
    raise exits.CommandExit(exits.NOT_FOUND, message)


def awaiting_signal(root: FlowTree) -> str:
    """Return the name of the only step that is waiting for its signal."""
    names = [step.path for step in all_steps(root) if step.phase == "awaiting_signal"]
    if not names:
        message = (
            f"error: no step is waiting for a signal; see `anvilmq flow steps {root.job.job_id}`"
        )
        raise exits.CommandExit(exits.CONFLICT, message)
    if len(names) > 1:
        raise exits.UsageError(
            "STEP", f"is required, because several steps are waiting: {', '.join(names[:20])}"
        )
    return names[0]


def describe_retry(name: str, state: int) -> str:
    """Describe the outcome of retrying a step, which the broker may have skipped or failed again at
    once.
    """
    if state in (types_pb2.JOB_STATE_FAILED, types_pb2.JOB_STATE_CANCELLED):
        return f"{name} was reset, but its conditions or inputs still keep it from running; retry an earlier step"
    return f"retried from {name}"


def all_steps(root: FlowTree) -> list[flow_steps.FlowStep]:
    """Return the steps and items at every depth, outer ones first."""
    steps = list(flow_steps.descendants(root))
    if not flow_steps.is_graph(root) and not any(step.node.step.kind for step in steps):
        message = "error: the flow is a tree and has no steps; use `anvilmq job signal` or `anvilmq job retry`"
        raise exits.CommandExit(exits.CONFLICT, message)
    return steps
