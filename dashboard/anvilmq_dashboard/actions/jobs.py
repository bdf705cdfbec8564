"""Proposes an action on one job, for its own page and for a selection."""

from collections.abc import Awaitable, Callable
from typing import Final

from anvilmq import errors
from anvilmq.management.action_pages import ActionResult
from anvilmq.rpc import proto_values
from anvilmq_dashboard.actions import retries
from anvilmq_dashboard.actions.questions import Proposal
from anvilmq_dashboard.presentation import formats, outcomes
from anvilmq_dashboard.web.context import Context
from anvilmq_proto.v1 import flow_service_pb2 as flow_api
from anvilmq_proto.v1 import job_service_pb2 as job_api
from anvilmq_proto.v1 import queue_service_pb2 as queue_api
from anvilmq_proto.v1 import types_pb2 as types


async def load(context: Context, job_id: str) -> types.Job:
    request = job_api.GetJobRequest(job_id=job_id, view=types.JOB_VIEW_BASIC)
    return (await context.admin.get_job(request)).job


async def load_nodes(context: Context, job_id: str) -> list[flow_api.FlowTree]:
    """Return a job, followed by its descendants."""
    request = flow_api.GetFlowRequest(job_id=job_id, depth=30, max_children=1_000)
    return list(proto_values.walk((await context.admin.get_flow(request)).root))


def latest_retry(job: types.Job) -> str:
    """Return a fact that changes when a job that has run is retried."""
    return f"{job.job_id} was retried after {job.starts_before_retry} starts"


def name_of(job: types.Job) -> str:
    """Return the name of a job in a confirmation."""
    return f"{job.name} ({job.job_id})"


async def _retry(context: Context, job: types.Job, is_alone: bool) -> Proposal[ActionResult]:
    request = job_api.RetryJobRequest(job_id=job.job_id)
    plan = await retries.preview(context, request, is_alone=is_alone)

    async def apply() -> ActionResult:
        response = await plan.send(context.admin.retry_job, request, job)
        warnings = retries.list_warnings(response.later_steps, response.warnings)
        return ActionResult(changed=1, warnings=warnings + await _resume_group(context, job))

    effect = ""
    if job.state == types.JOB_STATE_COMPLETED:
        effect = f"Job {name_of(job)} has completed, so a retry repeats its work and replaces its result."
    return Proposal(apply, effect, plan.warnings, plan.facts | {retries.version_of(job)})


async def _resume_group(context: Context, job: types.Job) -> list[str]:
    """Resume the group that a retried job has halted. Return a warning if it still cannot run."""
    if not job.group_id:
        return []
    request = queue_api.ResumeGroupRequest(queue=job.queue, group_id=job.group_id)
    request.confirmed.halted_by_job_id = job.job_id
    waits = [f"the job waits until you resume its group, {job.group_id}"]
    try:
        lookup = queue_api.GetGroupRequest(queue=job.queue, group_id=job.group_id)
        group = (await context.admin.get_group(lookup)).group
        if group.paused or group.halted_by_job_id not in ("", job.job_id):
            return waits
        if group.halted_by_job_id:
            await context.admin.resume_group(request)
    except errors.NotFound:
        return []
    except errors.RevisionMismatch:
        return waits
    return []


async def _redrive(context: Context, job: types.Job, is_alone: bool) -> Proposal[ActionResult]:
    request = job_api.RedriveJobRequest(job_id=job.job_id)
    plan = await retries.preview(context, request, is_alone=is_alone)

    async def apply() -> ActionResult:
        response = await plan.send(context.admin.redrive_job, request)
        return ActionResult(
            changed=1,
            already_retried=int(response.already_retried),
            warnings=retries.list_warnings(response.later_steps, response.warnings),
        )

    return Proposal(apply, warnings=plan.warnings, facts=plan.facts)


async def _promote(context: Context, job: types.Job, _is_alone: bool) -> Proposal[ActionResult]:
    async def apply() -> ActionResult:
        await context.admin.promote_job(job_api.PromoteJobRequest(job_id=job.job_id))
        return ActionResult(changed=1)

    return Proposal(apply)


async def _cancel(context: Context, job: types.Job, _is_alone: bool) -> Proposal[ActionResult]:
    async def apply() -> ActionResult:
        request = job_api.CancelJobRequest(job_id=job.job_id, reason=context.reason("Cancelled"))
        response = await context.admin.cancel_job(request)
        if response.ended_before:
            state = formats.state_name(response.state)
            reason = f"job {job.job_id} had already finished, and is {state}"
            return ActionResult(skipped=1, skip_reasons={"FINISHED": reason})
        if response.signalled:
            return ActionResult(signalled=1, warnings=list(response.warnings))
        return ActionResult(changed=1, warnings=list(response.warnings))

    effect = f"Job {name_of(job)} will not run. If it is running, its worker will be asked to stop."
    return Proposal(apply, effect, facts=frozenset({latest_retry(job)}))


async def _delete(context: Context, job: types.Job, _is_alone: bool) -> Proposal[ActionResult]:
    async def apply() -> ActionResult:
        response = await context.admin.delete_job(job_api.DeleteJobRequest(job_id=job.job_id))
        return ActionResult(changed=response.deleted_count)

    facts = {retries.version_of(job)}
    descendants = ""
    if job.child_count:
        nodes = await load_nodes(context, job.job_id)
        facts.update(latest_retry(node.job) for node in nodes)
        bound = "more than " if any(node.truncated for node in nodes) else ""
        if bound or len(nodes) > 1:
            descendants = f" and {bound}{formats.plural(len(nodes) - 1, 'descendant')}"
    effect = f"Job {name_of(job)}{descendants} will be deleted. This cannot be undone."
    return Proposal(apply, effect, facts=frozenset(facts))


async def propose(
    context: Context, verb: str, job: types.Job, *, is_alone: bool = True
) -> Proposal[ActionResult]:
    """Propose one of the VERBS. `is_alone` is False if the action also has other targets."""
    return await VERBS[verb](context, job, is_alone)


async def propose_with_message(
    verb: str, context: Context, job: types.Job, *, is_alone: bool = True
) -> Proposal[str]:
    """Like `propose`, but the action returns a message for the user."""
    proposal = await propose(context, verb, job, is_alone=is_alone)

    async def apply() -> str:
        return outcomes.describe(verb, await proposal.apply())

    return Proposal(apply, proposal.effect, proposal.warnings, proposal.facts)


VERBS: Final[dict[str, Callable[[Context, types.Job, bool], Awaitable[Proposal[ActionResult]]]]] = {
    "retry": _retry,
    "redrive": _redrive,
    "promote": _promote,
    "cancel": _cancel,
    "delete": _delete,
}
