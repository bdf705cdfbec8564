"""Fetches the plan of a retry, and describes it for the CLI and the dashboard."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Final

from anvilmq_proto.v1 import types_pb2 as types
from anvilmq_proto.v1.flow_service_pb2 import (
    PlannedStep,
    PlanRetryRequest,
    PlanRetryResponse,
    RetryFlowRequest,
)
from anvilmq_proto.v1.job_service_pb2 import RetryJobRequest

if TYPE_CHECKING:
    from anvilmq.admin import Admin

_MAX_NAMES: Final = 20


async def fetch(admin: Admin, request: RetryFlowRequest | RetryJobRequest) -> PlanRetryResponse:
    """Return what a retry would do, without doing it.

    Raise the error that the retry would raise.
    """
    if isinstance(request, RetryFlowRequest):
        return await admin.plan_retry(PlanRetryRequest(flow=request))
    return await admin.plan_retry(PlanRetryRequest(job=request))


def set_done(
    request: RetryFlowRequest, steps: Sequence[str], results: Mapping[str, str] | None = None
) -> None:
    """Set the steps that a retry marks as done instead of running them.

    Args:
        results: The result of any of the steps as JSON, by its name.
    """
    request.done_steps.extend(dict.fromkeys(steps))
    request.done_results_json.update(results or {})


def steps_to_run(plan: PlanRetryResponse) -> list[PlannedStep]:
    """Return the steps that will run, except graphs and loops whose own steps are in the plan.

    A step with `done` set is left out too, because the retry records it as completed without
    running it.
    """
    # Collect the parent of each path, such as "each" for "each.2". `jobless` below marks a step
    # without a handler of its own, such as a loop.
    containers = {step.path.rpartition(".")[0] for step in plan.steps}
    return [
        step
        for step in plan.steps
        if not step.done and not (step.jobless and step.path in containers)
    ]


def has_completed(step: PlannedStep) -> bool:
    """Return whether a step had completed before the retry, so that the retry repeats its work."""
    return step.state == types.JOB_STATE_COMPLETED


def name_of(step: PlannedStep) -> str:
    """Return the path of a step, or the job name for a root or a single job, which has no path."""
    return step.path or step.name


def list_names(names: Sequence[str], total: int = 0) -> str:
    """Join the first few names, and end with "and N more" if there are others.

    Pass the full count as `total` if `names` is itself only a part of the list.
    """
    shown = names[:_MAX_NAMES]
    hidden = max(total, len(names)) - len(shown)
    return ", ".join(shown) + (f" and {hidden:,} more" if hidden else "")
