"""Describes the steps of a graph in the status of a FlowRun."""

from collections.abc import Callable
from typing import Any, Final

from anvilmq.management import job_reasons
from anvilmq_operations.descriptions import flow_steps
from anvilmq_operator import conditions
from anvilmq_operator.conditions import MAX_STEP_MESSAGE
from anvilmq_proto.v1 import flow_service_pb2, types_pb2

MAX_STEPS: Final = 256
"""The same limit as for the steps of a FlowTemplate."""
_STATES: Final[dict[flow_steps.Phase, str]] = {
    "pending": "Pending",
    "queued": "Queued",
    "running": "Running",
    "awaiting_signal": "AwaitingSignal",
    "completed": "Succeeded",
    "failed": "Failed",
    "cancelled": "Cancelled",
    "skipped": "Skipped",
}

Statuses = list[dict[str, Any]]


def statuses(root: flow_service_pb2.FlowTree) -> Statuses:
    """Return the value of `status.steps`, in running order."""
    return [_status(step) for step in flow_steps.in_running_order(root)[:MAX_STEPS]]


def awaited_signal(steps: Statuses, flow_id: str) -> str:
    """Tell the user how to continue a flow that is waiting for a signal, or return ""."""
    name = next((step["name"] for step in steps if step["state"] == _STATES["awaiting_signal"]), "")
    return (
        name
        and f"step {name} is waiting for its signal; send it with `kubectl anvilmq flow approve {flow_id} {name}`"
    )


def awaited_slot(
    root: flow_service_pb2.FlowTree, name_holder: Callable[[str], str] | None = None
) -> str:
    """Describe the wait of a run, or else of one of its steps, for a concurrency slot. Return "" if
    none is waiting.

    `name_holder` turns the ID of the run that holds the slot into a name to show, or into "" if it
    has none.
    """
    jobs = {"the run": root.job} | {
        f"step {child.job.node_key}": child.job for child in root.children
    }
    for subject, job in jobs.items():
        if flow_steps.awaits_slot(job):
            holder = name_holder(job.wait.holder_job_id) if name_holder else ""
            return f"{subject} is {job_reasons.describe_slot_wait(job.wait, holder)}"
    return ""


def _slot_wait(job: types_pb2.Job) -> str:
    return job_reasons.describe_slot_wait(job.wait) if flow_steps.awaits_slot(job) else ""


def _status(step: flow_steps.FlowStep) -> dict[str, Any]:
    job = step.job
    fields = {
        "name": step.name,
        "state": _STATES[step.phase],
        "jobId": job.job_id,
        "startTime": job.started_at_ms and conditions.rfc3339(job.started_at_ms),
        "completionTime": job.finished_at_ms and conditions.rfc3339(job.finished_at_ms),
        "message": (job.finish_message or step.items or _slot_wait(job))[:MAX_STEP_MESSAGE],
    }
    return {name: value for name, value in fields.items() if value}
