"""Retries a job, a step or a flow, marks steps as done, and describes each of these before the user
confirms it.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Final

from anvilmq import errors
from anvilmq.tooling import retry_consent, retry_plans
from anvilmq.tooling.action_pages import ActionResult
from anvilmq_dashboard.presentation import formats, outcomes
from anvilmq_dashboard.web.context import Context
from anvilmq_proto.v1 import flow_service_pb2 as flow_api
from anvilmq_proto.v1 import job_service_pb2 as job_api
from anvilmq_proto.v1 import types_pb2 as types

_MAX_CHOICES: Final = 200
_REJECTIONS: Final = (
    errors.AlreadyExists,
    errors.FailedPrecondition,
    errors.InvalidArgument,
    errors.NotFound,
    errors.PermissionDenied,
    errors.ResourceExhausted,
)
"""The errors of a preview that the action itself will report."""


def list_warnings(later_steps: Sequence[str], others: Sequence[str]) -> list[str]:
    """Return the warnings of a retry.

    Args:
        later_steps: The steps that ran after the failure that is being retried. The retry does not
            undo their effects.
        others: The broker's other warnings.
    """
    if not later_steps:
        return list(others)
    names = ", ".join(later_steps)
    return [f"these later steps had already run, and are not undone: {names}", *others]


def warnings(later_steps: Sequence[str], others: Sequence[str]) -> str:
    """Return the warnings of a retry as sentences, each with a leading space."""
    result = ActionResult(warnings=list_warnings(later_steps, others))
    return "".join(f" {sentence}" for sentence in outcomes.details(result))


def confirmed(context: Context, shown: types.Job | None = None) -> retry_consent.Accepts:
    """Accept the broker's objections if the user has confirmed a dialog that showed them.

    A completed job is repeated only if `shown` has completed, because the job may have completed
    since it was read.
    """
    was_completed = shown is not None and shown.state == types.JOB_STATE_COMPLETED

    def accepts(error: errors.CallError) -> bool:
        if retry_consent.cause(error) == retry_consent.COMPLETED and not was_completed:
            return False
        return bool(context.param("confirmed"))

    return accepts


async def restart_job(context: Context, job_id: str) -> str:
    """Retry a job without its saved steps and with its attempts reset. Return the confirmation with
    any warnings.
    """
    response = await context.admin.retry_job(
        job_api.RetryJobRequest(job_id=job_id, reset_attempts=True, restart=True)
    )
    return f"The job will run again from its first step.{warnings(response.later_steps, response.warnings)}"


async def retry_flow(context: Context, flow_id: str) -> str:
    """Retry a flow's failed and cancelled jobs, and return the confirmation with any warnings."""
    request = flow_api.RetryFlowRequest(flow_id=flow_id)
    response = await retry_consent.send(context.admin.retry_flow, request, confirmed(context))
    return f"Retried {formats.plural(response.retried_count, 'job')}.{warnings(response.later_steps, response.warnings)}"


async def retry_step(context: Context, step: types.Job) -> str:
    """Retry a step and the steps after it, and return the confirmation."""
    request = job_api.RetryJobRequest(job_id=step.job_id)
    response = await retry_consent.send(context.admin.retry_job, request, confirmed(context, step))
    if response.state in (types.JOB_STATE_FAILED, types.JOB_STATE_CANCELLED):
        return "The step was reset, but its conditions or inputs still keep it from running."
    return f"The step and the steps after it will run again.{warnings(response.later_steps, response.warnings)}"


async def mark_done(
    context: Context, flow_id: str, steps: Sequence[str], results: Mapping[str, str]
) -> str:
    """Mark steps as done and retry the rest of their flow. Return the confirmation.

    `results` has the JSON result of any of the steps.
    """
    # The form has shown the plan with its warnings.
    request = flow_api.RetryFlowRequest(flow_id=flow_id, force=True)
    retry_plans.set_done(request, steps, results)
    response = await context.admin.retry_flow(request)
    newly_done_count = len(set(steps)) - len(response.already_done_steps)
    if not newly_done_count:
        return "This was already done, so nothing was retried."
    subject = "The step was" if newly_done_count == 1 else f"{newly_done_count:,} steps were"
    message = f"{subject} marked as done, and the flow continues."
    if response.other_failed_steps:
        names = retry_plans.list_names(response.other_failed_steps, response.other_failed_count)
        message += f" These failed steps run again: {names}."
    return message + warnings(response.later_steps, response.warnings)


async def describe_flow_retry(context: Context) -> str:
    """Say what a retry of the flow in the URL would run again, before the user confirms it."""
    flow_id = context.param("id")
    flow = await context.admin.get_flow(flow_api.GetFlowRequest(job_id=flow_id, depth=1))
    # The root of a graph of steps runs no job itself. Any other flow is a tree of jobs.
    has_steps = flow.root.job.jobless
    if not has_steps:
        counts = flow.counts
        jobs = formats.plural(counts.failed + counts.cancelled, "failed or cancelled job")
        request = flow_api.RetryFlowRequest(flow_id=flow_id)
        return f"{jobs} will run again.{await _preview_warnings(context, request)}"
    rule = (
        "The failed steps and every step after them will run again. Other steps keep their results."
    )
    plan = await fetch_plan(context, flow_api.RetryFlowRequest(flow_id=flow_id))
    return rule + describe_plan(plan)


async def describe_redrive(context: Context) -> str:
    """Return the warnings to confirm before the job in the URL is redriven, or "" without any."""
    return (await preview_job(context, "redrive", context.param("id"))).lstrip()


async def preview_job(context: Context, verb: str, job_id: str) -> str:
    """Return the warnings that a "retry" or a "redrive" of one job would have."""
    if verb == "retry":
        return await _preview_warnings(context, job_api.RetryJobRequest(job_id=job_id))
    with suppress(*_REJECTIONS):
        request = job_api.RedriveJobRequest(job_id=job_id, dry_run=True, force=True)
        plan = await context.admin.redrive_job(request)
        return warnings(plan.later_steps, plan.warnings)
    return ""


async def fetch_plan(
    context: Context, request: flow_api.RetryFlowRequest | job_api.RetryJobRequest
) -> flow_api.PlanRetryResponse:
    """Return what a retry will do once the user has confirmed it."""
    request.force = True
    return await retry_plans.fetch(context.admin, request)


async def _preview_warnings(
    context: Context, request: flow_api.RetryFlowRequest | job_api.RetryJobRequest
) -> str:
    """Return a retry's warnings, unless the broker would refuse it."""
    with suppress(*_REJECTIONS):
        plan = await fetch_plan(context, request)
        return warnings(plan.later_steps, plan.warnings)
    return ""


async def describe_step_retry(context: Context) -> str:
    """Say what a retry of the step in the URL would run again, before the user confirms it."""
    rule = "This step and every step after it will run again. Their results and approvals will be deleted."
    plan = await fetch_plan(context, job_api.RetryJobRequest(job_id=context.param("id")))
    return rule + describe_plan(plan)


def describe_plan(plan: flow_api.PlanRetryResponse) -> str:
    """Return sentences, each with a leading space, that give a plan's steps and warnings."""
    text = describe_steps(retry_plans.steps_to_run(plan))
    if plan.truncated:
        text += f" This covers only the first {len(plan.steps):,} jobs of the retry."
    return text + warnings(plan.later_steps, plan.warnings)


def describe_steps(steps: Sequence[flow_api.PlannedStep]) -> str:
    """Return sentences that name the steps that a retry will run, and point out those that have
    completed before.

    The text starts with a space, so that it can be appended to another sentence.
    """
    if not steps:
        return " No step will run."
    text = f" These steps will run: {retry_plans.list_names([retry_plans.name_of(step) for step in steps])}."
    completed = [retry_plans.name_of(step) for step in steps if retry_plans.has_completed(step)]
    if completed:
        text += f" These have completed before: {retry_plans.list_names(completed)}."
    return f"{text} A step is skipped if its condition is not met."


async def plan_done(context: Context, step: types.Job) -> tuple[str, list[flow_api.PlannedStep]]:
    """Preview marking one step as done.

    Returns:
        A pair: sentences that name the steps that would run, and a list of the other failed steps
        that can be marked as done too. Both are empty if the broker would refuse the request.
    """
    # Always send a dummy result, because the broker requires one for a step whose own result was
    # lost. The value does not affect the preview.
    request = flow_api.RetryFlowRequest(
        flow_id=step.flow_id, done_step=step.job_id, done_result_json="null"
    )
    # If the retry is rejected, submitting the form shows the reason.
    with suppress(errors.FailedPrecondition):
        plan = await fetch_plan(context, request)
        steps = retry_plans.steps_to_run(plan)
        failed = [
            other for other in steps if other.state == types.JOB_STATE_FAILED and other.can_be_done
        ]
        return describe_steps(steps) + warnings(plan.later_steps, ()), failed[:_MAX_CHOICES]
    return "", []
