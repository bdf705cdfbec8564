"""Actions on one item, which the `id` parameter identifies."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final, NamedTuple

from starlette.exceptions import HTTPException
from starlette.responses import Response

from anvilmq import errors
from anvilmq.tooling import proto_values, retry_consent
from anvilmq_dashboard.actions import retries
from anvilmq_dashboard.presentation import formats
from anvilmq_dashboard.web.context import Context
from anvilmq_proto.v1 import flow_service_pb2 as flow_api
from anvilmq_proto.v1 import job_service_pb2 as job_api
from anvilmq_proto.v1 import queue_service_pb2 as queue_api
from anvilmq_proto.v1 import scheduler_service_pb2 as scheduler_api
from anvilmq_proto.v1 import types_pb2 as types


async def perform(context: Context) -> Response:
    action = context.choice("action", ACTIONS)
    if action.describe and not context.param("confirmed"):
        verb, subject = context.param("action").split("-")
        if effect := await action.describe(context):
            return context.render("confirm.html", verb=verb, subject=subject, effect=effect)
    return context.render("done.html", message=await action.run(context, context.param("id")))


def audit_reason(context: Context, verb: str) -> str:
    """Return the reason that the broker stores with a pause or cancellation."""
    name = context.info.caller.name
    return f"{verb} in the dashboard{f' by {name}' if name else ''}."


async def _promote_job(context: Context, job_id: str) -> str:
    await context.admin.promote_job(job_api.PromoteJobRequest(job_id=job_id))
    return "The job is now due."


async def _cancel_job(context: Context, job_id: str) -> str:
    response = await context.admin.cancel_job(
        job_api.CancelJobRequest(job_id=job_id, reason=audit_reason(context, "Cancelled"))
    )
    if response.ended_before:
        return "The job had already finished."
    if response.signalled and response.state != types.JOB_STATE_ACTIVE:
        return "The job will be cancelled when its compensation or clean-up has finished."
    return "Asked the worker to stop the job." if response.signalled else "Cancelled the job."


async def _stop_job(context: Context, job_id: str) -> str:
    reason = audit_reason(context, "Cancelled")
    await context.admin.cancel_job(
        job_api.CancelJobRequest(job_id=job_id, reason=reason, force=True)
    )
    return "Cancelled the job without waiting for its compensation or clean-up."


async def _delete_job(context: Context, job_id: str) -> str:
    response = await context.admin.delete_job(job_api.DeleteJobRequest(job_id=job_id))
    return f"Deleted {formats.plural(response.deleted_count, 'job')}."


async def _approve_step(context: Context, job_id: str) -> str:
    await context.admin.signal_job(
        job_api.SignalJobRequest(job_id=job_id, name=context.param("signal"))
    )
    return f"Approved {context.param('signal')}."


async def _cancel_flow(context: Context, flow_id: str) -> str:
    response = await context.admin.cancel_flow(
        flow_api.CancelFlowRequest(flow_id=flow_id, reason=audit_reason(context, "Cancelled"))
    )
    stopping = (
        f" Asked workers to stop {response.signalled_count:,} more."
        if response.signalled_count
        else ""
    )
    return f"Cancelled {formats.plural(response.cancelled_count, 'job')}.{stopping}"


async def _stop_flow(context: Context, flow_id: str) -> str:
    reason = audit_reason(context, "Cancelled")
    await context.admin.cancel_flow(
        flow_api.CancelFlowRequest(flow_id=flow_id, reason=reason, force=True)
    )
    return "Cancelled the flow without waiting for its clean-up."


async def _pause_queue(context: Context, queue: str) -> str:
    await context.admin.pause_queue(
        queue_api.PauseQueueRequest(queue=queue, reason=audit_reason(context, "Paused"))
    )
    return f"Paused {queue}."


async def _resume_queue(context: Context, queue: str) -> str:
    await context.admin.resume_queue(queue_api.ResumeQueueRequest(queue=queue))
    return f"Resumed {queue}."


async def _pause_group(context: Context, group: str) -> str:
    await context.admin.pause_group(
        queue_api.PauseGroupRequest(queue=context.param("queue"), group_id=group)
    )
    return f"Paused {group}."


async def _resume_group(context: Context, group: str) -> str:
    await context.admin.resume_group(
        queue_api.ResumeGroupRequest(queue=context.param("queue"), group_id=group)
    )
    return f"Resumed {group}."


async def _retry_group(context: Context, group: str) -> str:
    """Retry the job that halted a group, resume the group, and return the confirmation."""
    if job_id := (await _load_group(context)).halted_by_job_id:
        # Retry before resuming, so that the group's later jobs cannot overtake this one.
        try:
            await context.admin.retry_job(job_api.RetryJobRequest(job_id=job_id))
        except errors.JobStateConflict as error:
            # Any other conflict means that the job has already been retried.
            if retry_consent.cause(error) in (
                retry_consent.LATER_STEPS,
                retry_consent.FAILED_CHILD,
            ):
                raise
        return await _resume_group(context, group)
    return f"{group} is no longer halted."


async def _suspend_scheduler(context: Context, name: str) -> str:
    response = await context.admin.set_scheduler_suspended(
        scheduler_api.SetSchedulerSuspendedRequest(name=name, suspended=True)
    )
    return " ".join([f"Suspended {name}.", *response.warnings])


async def _resume_scheduler(context: Context, name: str) -> str:
    await context.admin.set_scheduler_suspended(
        scheduler_api.SetSchedulerSuspendedRequest(name=name, suspended=False)
    )
    return f"Resumed {name}."


async def _cancel_repair(context: Context, name: str) -> str:
    response = await context.admin.cancel_repair(scheduler_api.CancelRepairRequest(name=name))
    if response.repair.state != types.REPAIR_STATE_CANCELLED:
        return f"{name} has no running repair."
    return f"Cancelled the repair of {name}."


async def _dismiss_repair(context: Context, name: str) -> str:
    # The same call cancels a running repair, which someone may have started since the page loaded.
    response = await context.admin.get_scheduler(scheduler_api.GetSchedulerRequest(name=name))
    if response.scheduler.health.repair.state == types.REPAIR_STATE_RUNNING:
        raise HTTPException(409, f"Another repair of {name} has been started.")
    await context.admin.cancel_repair(scheduler_api.CancelRepairRequest(name=name))
    return f"Dismissed the repair of {name}."


async def _describe_suspension(context: Context) -> str:
    """Preview a suspension as an edit, because only an edit has a dry run."""
    name = context.param("id")
    # The suspension itself reports any error, and needs fewer scopes than an edit.
    with suppress(errors.CallError):
        stored = await context.admin.get_scheduler(scheduler_api.GetSchedulerRequest(name=name))
        edited = scheduler_api.Scheduler(name=name, spec=stored.scheduler.spec)
        edited.spec.suspended = True
        request = scheduler_api.UpsertSchedulerRequest(scheduler=edited, dry_run=True)
        return " ".join((await context.admin.upsert_scheduler(request)).warnings)
    return ""


async def _describe_repair_cancellation(_context: Context) -> str:
    return (
        "The remaining ticks will not be repaired. The current run continues, unless it is stuck "
        "in an old queue or a regular run replaces it. Under Forbid and Replace, a due tick "
        "cancels it if it has not started."
    )


async def _describe_job_restart(context: Context) -> str:
    return f"The saved steps, signals and called jobs of {context.param('id')} will be deleted. Every step will run again."


async def _describe_job_cancellation(context: Context) -> str:
    return f"Job {context.param('id')} will not run. If it is running, its worker will be asked to stop."


async def _describe_job_stop(context: Context) -> str:
    return f"Job {context.param('id')} will be cancelled now. The rest of its compensation or clean-up will not run."


async def _describe_job_deletion(context: Context) -> str:
    descendants = ""
    with suppress(errors.FlowNotFound):
        request = flow_api.GetFlowRequest(job_id=context.param("id"), depth=30, max_children=1_000)
        nodes = list(proto_values.walk((await context.admin.get_flow(request)).root))
        bound = "more than " if any(node.truncated for node in nodes) else ""
        if bound or len(nodes) > 1:
            descendants = f" and {bound}{formats.plural(len(nodes) - 1, 'descendant')}"
    return f"Job {context.param('id')}{descendants} will be deleted. This cannot be undone."


async def _describe_approval(context: Context) -> str:
    return f"The step {context.param('signal')} will complete, and the steps that wait for it can start."


async def _describe_flow_cancellation(context: Context) -> str:
    request = flow_api.GetFlowRequest(job_id=context.param("id"), depth=30, max_children=1_000)
    flow = await context.admin.get_flow(request)
    if any(node.step.cleanup for node in proto_values.walk(flow.root)):
        return "The unfinished steps will be cancelled, and then the clean-up steps will run."
    unfinished = (
        flow.counts.waiting
        + flow.counts.delayed
        + flow.counts.active
        + flow.counts.waiting_children
    )
    return f"{formats.plural(unfinished, 'unfinished job')} will be cancelled."


async def _describe_flow_stop(_context: Context) -> str:
    return "The flow will be cancelled now. The rest of its clean-up will not run, so resources may be left behind."


async def _describe_queue_pause(context: Context) -> str:
    request = queue_api.GetQueueRequest(queue=context.param("id"), count_due_as_waiting=True)
    queue = (await context.admin.get_queue(request)).queue
    waiting = formats.plural(queue.counts.waiting, "waiting job")
    return f"{queue.queue} has {waiting}. No job will start until you resume it, but running jobs can finish."


async def _describe_group_skip(context: Context) -> str:
    group = await _load_group(context)
    return f"{group.group_id} will continue with {formats.plural(group.pending, 'job')}, without the job that failed."


async def _load_group(context: Context) -> queue_api.Group:
    request = queue_api.GetGroupRequest(queue=context.param("queue"), group_id=context.param("id"))
    return (await context.admin.get_group(request)).group


class Action(NamedTuple):
    """`run` returns a message for the user. If `describe` is set, the user must confirm its
    description first, unless that is empty.
    """

    run: Callable[[Context, str], Awaitable[str]]
    describe: Callable[[Context], Awaitable[str]] | None = None


ACTIONS: Final = {
    "retry-job": Action(retries.retry_job, retries.describe_job_retry),
    "restart-job": Action(retries.restart_job, _describe_job_restart),
    "redrive-job": Action(retries.redrive_job, retries.describe_redrive),
    "promote-job": Action(_promote_job),
    "cancel-job": Action(_cancel_job, _describe_job_cancellation),
    "stop-job": Action(_stop_job, _describe_job_stop),
    "delete-job": Action(_delete_job, _describe_job_deletion),
    "retry-flow": Action(retries.retry_flow, retries.describe_flow_retry),
    "retry-step": Action(retries.retry_step, retries.describe_step_retry),
    "approve-step": Action(_approve_step, _describe_approval),
    "cancel-flow": Action(_cancel_flow, _describe_flow_cancellation),
    "stop-flow": Action(_stop_flow, _describe_flow_stop),
    "pause-queue": Action(_pause_queue, _describe_queue_pause),
    "resume-queue": Action(_resume_queue),
    "pause-group": Action(_pause_group),
    "resume-group": Action(_resume_group),
    "retry-group": Action(_retry_group),
    "skip-job": Action(_resume_group, _describe_group_skip),
    "suspend-scheduler": Action(_suspend_scheduler, _describe_suspension),
    "resume-scheduler": Action(_resume_scheduler),
    "cancel-repair": Action(_cancel_repair, _describe_repair_cancellation),
    "dismiss-repair": Action(_dismiss_repair),
}
