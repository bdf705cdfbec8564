"""Retries a job, a step or a flow, marks steps as done, and describes each of these before the user
confirms it.
"""

import copy
from collections.abc import Awaitable, Callable, Container, Mapping, Sequence
from contextlib import suppress
from typing import Final, NamedTuple

from anvilmq import errors
from anvilmq.management import retry_plans
from anvilmq.management.action_pages import ActionResult
from anvilmq_dashboard.actions.questions import Proposal
from anvilmq_dashboard.presentation import formats, outcomes, step_obstacles
from anvilmq_dashboard.web.context import Context
from anvilmq_operations.consent import retry_consent
from anvilmq_operations.descriptions import flow_steps
from anvilmq_proto.v1 import flow_service_pb2 as flow_api
from anvilmq_proto.v1 import job_service_pb2 as job_api
from anvilmq_proto.v1 import types_pb2 as types

_Retry = flow_api.RetryFlowRequest | job_api.RetryJobRequest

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


class Preview(NamedTuple):
    """The dry run of a retry or a redrive.

    Attributes:
        plan: It is None if the broker has refused the dry run.
        is_alone: False if the action has other targets, whose retries can add warnings to this one.
    """

    plan: flow_api.PlanRetryResponse | None
    is_alone: bool = True

    @property
    def warnings(self) -> str:
        return warnings(self.plan.later_steps, self.plan.warnings) if self.plan else ""

    @property
    def facts(self) -> frozenset[str]:
        if self.plan is None:
            return frozenset()
        facts = {*self.plan.warnings, *(f"ran {step}" for step in self.plan.later_steps)}
        for step in retry_plans.steps_to_run(self.plan):
            facts.add(f"runs {step.job_id}")
            if retry_plans.has_completed(step):
                facts.add(f"repeats {step.job_id}")
        return frozenset(facts)

    async def send[Request: _Retry | job_api.RedriveJobRequest, Response](
        self,
        call: Callable[[Request], Awaitable[Response]],
        request: Request,
        shown: types.Job | None = None,
    ) -> Response:
        """Make the call, and override only the objections that this preview has shown.

        A completed job is repeated only if `shown` has completed.
        """
        if self.plan is not None and self.is_alone:
            request.confirmed.CopyFrom(
                types.Confirmation(warnings=self.plan.warnings, later_steps=self.plan.later_steps)
            )

        def accepts(error: errors.CallError) -> bool:
            if retry_consent.cause(error) == retry_consent.COMPLETED:
                return shown is not None and shown.state == types.JOB_STATE_COMPLETED
            return bool(self.warnings)

        return await retry_consent.send(call, request, accepts)


async def fetch_plan(context: Context, request: _Retry) -> flow_api.PlanRetryResponse:
    """Return what a retry will do once the user has confirmed it."""
    forced = copy.deepcopy(request)
    forced.force = True
    return await retry_plans.fetch(context.admin, forced)


async def preview(
    context: Context, request: _Retry | job_api.RedriveJobRequest, *, is_alone: bool = True
) -> Preview:
    """Preview a retry or a redrive, and leave it to the action to report an error."""
    with suppress(*_REJECTIONS):
        if not isinstance(request, job_api.RedriveJobRequest):
            return Preview(await fetch_plan(context, request), is_alone)
        dry_run = job_api.RedriveJobRequest(job_id=request.job_id, dry_run=True, force=True)
        response = await context.admin.redrive_job(dry_run)
        plan = flow_api.PlanRetryResponse(
            later_steps=response.later_steps, warnings=response.warnings
        )
        return Preview(plan, is_alone)
    return Preview(None)


def version_of(job: types.Job) -> str:
    """Return a fact that changes when a job finishes or is retried."""
    return f"{job.job_id} finished at {job.finished_at_ms} after {job.starts_before_retry} starts"


async def propose_restart(context: Context, job: types.Job) -> Proposal[str]:
    """Propose to retry a job without its saved steps, and with its attempts reset."""
    request = job_api.RetryJobRequest(job_id=job.job_id, reset_attempts=True, restart=True)
    plan = await preview(context, request)

    async def apply() -> str:
        response = await plan.send(context.admin.retry_job, request, job)
        notes = warnings(response.later_steps, response.warnings)
        return f"The job will run again from its first step.{notes}"

    effect = (
        f"The saved steps, signals and called jobs of {job.name} ({job.job_id}) will be deleted. "
        "Every step will run again."
    )
    return Proposal(apply, effect, plan.warnings, plan.facts | {version_of(job)})


async def propose_flow_retry(context: Context, root: types.Job) -> Proposal[str]:
    """Propose to retry a flow's failed and cancelled jobs."""
    request = flow_api.RetryFlowRequest(flow_id=root.job_id)
    # The root of a graph of steps runs no job itself. Any other flow is a tree of jobs.
    if root.jobless:
        steps = await fetch_plan(context, request)
        effect = (
            "The failed steps and every step after them will run again. "
            f"Other steps keep their results.{describe_plan(steps)}"
        )
        return propose_planned_retry(context, root, Preview(steps), effect)
    flow = await context.admin.get_flow(flow_api.GetFlowRequest(job_id=root.job_id, depth=1))
    jobs = formats.plural(flow.counts.failed + flow.counts.cancelled, "failed or cancelled job")
    plan = await preview(context, request)
    return propose_planned_retry(context, root, plan, f"{jobs} will run again.")


def propose_planned_retry(
    context: Context, root: types.Job, plan: Preview, effect: str
) -> Proposal[str]:
    """Propose the retry of a flow whose plan has been fetched."""

    async def apply() -> str:
        request = flow_api.RetryFlowRequest(flow_id=root.job_id)
        response = await plan.send(context.admin.retry_flow, request)
        notes = warnings(response.later_steps, response.warnings)
        return f"Retried {formats.plural(response.retried_count, 'job')}.{notes}"

    return Proposal(apply, effect, plan.warnings, plan.facts | {version_of(root)})


async def propose_step_retry(context: Context, step: types.Job) -> Proposal[str]:
    """Propose to retry a step and the steps after it."""
    request = job_api.RetryJobRequest(job_id=step.job_id)
    steps = await fetch_plan(context, request)
    plan = Preview(steps)

    async def apply() -> str:
        response = await plan.send(context.admin.retry_job, request, step)
        if response.state in (types.JOB_STATE_FAILED, types.JOB_STATE_CANCELLED):
            return "The step was reset, but its conditions or inputs still keep it from running."
        notes = warnings(response.later_steps, response.warnings)
        if obstacles.blocked:
            return f"The step will run again.{notes}"
        return f"The step and the steps after it will run again.{notes}"

    flow = await context.admin.get_flow(flow_steps.whole_flow(step.job_id))
    obstacles = step_obstacles.find(flow.root, {planned.job_id for planned in steps.steps})
    effect = (
        "This step and every step after it will be reset. Their results and approvals will be "
        f"deleted.{describe_plan(steps, obstacles.blocked)}{obstacles.describe()}"
    )
    return Proposal(apply, effect, plan.warnings, plan.facts | {version_of(step)})


async def mark_done(
    context: Context, flow_id: str, steps: Sequence[str], results: Mapping[str, str], shown: Preview
) -> str:
    """Mark steps as done and retry the rest of their flow. Return the confirmation.

    `results` has the JSON result of any of the steps. `shown` is the plan for the first step.
    """
    request = flow_api.RetryFlowRequest(flow_id=flow_id)
    retry_plans.set_done(request, steps, results)
    plan = shown._replace(is_alone=len(steps) == 1)
    response = await plan.send(context.admin.retry_flow, request)
    newly_done_count = len(set(steps)) - len(response.already_done_steps)
    if not newly_done_count:
        return "This was already done, so nothing was retried."
    subject = "The step was" if newly_done_count == 1 else f"{newly_done_count:,} steps were"
    message = f"{subject} marked as done, and the flow continues."
    if response.other_failed_steps:
        names = retry_plans.list_names(response.other_failed_steps, response.other_failed_count)
        message += f" These failed steps run again: {names}."
    return message + warnings(response.later_steps, response.warnings)


def describe_plan(plan: flow_api.PlanRetryResponse, blocked: Container[str] = ()) -> str:
    """Return sentences, each with a leading space, that give the steps that a plan will run."""
    steps = [step for step in retry_plans.steps_to_run(plan) if step.job_id not in blocked]
    text = describe_steps(steps)
    if plan.truncated:
        text += f" This covers only the first {len(plan.steps):,} jobs of the retry."
    return text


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


async def preview_done(context: Context, step: types.Job) -> Preview:
    """Preview marking one step as done."""
    # Always send a dummy result, because the broker requires one for a step whose own result was
    # lost. The value does not affect the preview.
    request = flow_api.RetryFlowRequest(
        flow_id=step.flow_id, done_step=step.job_id, done_result_json="null"
    )
    return await preview(context, request)


def describe_done(shown: Preview) -> tuple[str, list[flow_api.PlannedStep]]:
    """Describe the plan for marking one step as done.

    Returns:
        A pair: sentences that name the steps that would run, and a list of the other failed steps
        that can be marked as done too. Both are empty if the broker would refuse the request.
    """
    if shown.plan is None:
        return "", []
    steps = retry_plans.steps_to_run(shown.plan)
    failed = [step for step in steps if step.state == types.JOB_STATE_FAILED and step.can_be_done]
    return describe_steps(steps) + shown.warnings, failed[:_MAX_CHOICES]
