"""Actions on one item, which the `id` parameter identifies."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Final, NamedTuple

from starlette.exceptions import HTTPException
from starlette.responses import Response

from anvilmq import errors
from anvilmq.tooling import proto_values
from anvilmq.tooling.action_pages import ActionResult
from anvilmq_dashboard.actions import jobs, retries
from anvilmq_dashboard.presentation import formats, outcomes
from anvilmq_dashboard.web.context import Context
from anvilmq_proto.v1 import flow_service_pb2 as flow_api
from anvilmq_proto.v1 import job_service_pb2 as job_api
from anvilmq_proto.v1 import queue_service_pb2 as queue_api
from anvilmq_proto.v1 import scheduler_service_pb2 as scheduler_api
from anvilmq_proto.v1 import types_pb2 as types


async def perform(context: Context) -> Response:
    """Ask for confirmation if the action needs it, and otherwise apply it."""
    action = context.choice("action", ACTIONS)
    verb, subject = context.param("action").split("-")
    version = await action.version(context) if action.version else ""
    if version and context.param("seen") not in ("", version):
        raise HTTPException(
            409, "This has changed since the page showed it, so nothing was done. Check it again."
        )
    describe = None if context.param("confirmed") else action.describe
    if describe and (effect := await describe(context)):
        return context.render(
            "confirm.html", verb=verb, subject=subject, effect=effect, version=version
        )
    return context.render("done.html", message=await action.run(context, context.param("id")))


async def _act_on_job(verb: str, context: Context, job_id: str) -> str:
    result = await jobs.VERBS[verb](context, await jobs.load(context, job_id))
    return outcomes.describe(verb, result)


async def _retry_step(context: Context, job_id: str) -> str:
    return await retries.retry_step(context, await jobs.load(context, job_id))


async def _continue_job(context: Context, job_id: str) -> str:
    await context.admin.promote_job(job_api.PromoteJobRequest(job_id=job_id, continue_held=True))
    return "The job no longer has to reach its saved steps, and will run again."


async def _stop_job(context: Context, job_id: str) -> str:
    request = job_api.CancelJobRequest(
        job_id=job_id, reason=context.reason("Cancelled"), force=True
    )
    response = await context.admin.cancel_job(request)
    if response.ended_before:
        return "The job had already finished."
    if response.warnings:
        return f"Cancelled the job.{retries.warnings((), response.warnings)}"
    if response.signalled:
        return "Asked the job to stop without its compensation or clean-up."
    return "Cancelled the job without waiting for its compensation or clean-up."


async def _cancel_flow(context: Context, flow_id: str, *, force: bool = False) -> str:
    root = await jobs.load(context, flow_id)
    request = flow_api.CancelFlowRequest(
        flow_id=flow_id, reason=context.reason("Cancelled"), force=force
    )
    response = await context.admin.cancel_flow(request)
    result = ActionResult(changed=response.cancelled_count, signalled=response.signalled_count)
    if not result.processed:
        return "The flow had already finished."
    if not root.jobless:
        return outcomes.describe("cancel", result)
    # The counts of a graph include its root and its loops, which users do not see as jobs.
    if result.signalled:
        return "Asked the flow to stop. Its running steps continue until their handlers have ended."
    return "Cancelled the flow."


async def _pause_queue(context: Context, queue: str) -> str:
    await context.admin.pause_queue(
        queue_api.PauseQueueRequest(queue=queue, reason=context.reason("Paused"))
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


async def _suspend_scheduler(context: Context, name: str) -> str:
    response = await context.admin.set_scheduler_suspended(
        scheduler_api.SetSchedulerSuspendedRequest(name=name, suspended=True)
    )
    return " ".join([f"Suspended {name}.", *response.warnings])


async def _resume_scheduler(context: Context, name: str) -> str:
    await context.admin.set_scheduler_suspended(
        scheduler_api.SetSchedulerSuspendedRequest(name=name, suspended=False)
    )
    return (
        f"Resumed {name}. Any ticks of its suspension were skipped. "
        "To run them, click “Repair” and select “Were skipped”."
    )


async def _cancel_repair(context: Context, name: str) -> str:
    response = await context.admin.cancel_repair(scheduler_api.CancelRepairRequest(name=name))
    if response.repair.state != types.REPAIR_STATE_CANCELLED:
        return f"{name} has no running repair."
    return f"Cancelled the repair of {name}."


async def _dismiss_repair(context: Context, name: str) -> str:
    # The same call cancels a running repair, which someone may have started since the page loaded.
    if (await _load_repair(context)).state == types.REPAIR_STATE_RUNNING:
        raise HTTPException(409, f"Another repair of {name} has been started.")
    await context.admin.cancel_repair(scheduler_api.CancelRepairRequest(name=name))
    return f"Dismissed the repair of {name}."


async def _describe_suspension(context: Context) -> str:
    """Preview a suspension as an edit, because only an edit has a dry run."""
    name = context.param("id")
    sentences = [f"The ticks of {name} are skipped until you resume it. They do not run later."]
    # The suspension itself reports any error, and needs fewer scopes than an edit.
    with suppress(errors.CallError):
        stored = await context.admin.get_scheduler(scheduler_api.GetSchedulerRequest(name=name))
        edited = scheduler_api.Scheduler(name=name, spec=stored.scheduler.spec)
        edited.spec.suspended = True
        request = scheduler_api.UpsertSchedulerRequest(scheduler=edited, dry_run=True)
        sentences += (await context.admin.upsert_scheduler(request)).warnings
    return " ".join(sentences)


async def _describe_repair_cancellation(_context: Context) -> str:
    return (
        "The remaining ticks will not be repaired. A run that has started can finish, "
        "although under Replace a regular run can still cancel it. Under Forbid and Replace, "
        "a run that has not started is cancelled when the next regular run is due. "
        "So is a run that waits in a queue that the scheduler no longer uses."
    )


async def _describe_job_retry(context: Context) -> str:
    """Return what to confirm before the job in the URL is retried, or "" if there is nothing."""
    job = await jobs.load(context, context.param("id"))
    warnings = await retries.preview_job(context, "retry", job.job_id)
    if job.state == types.JOB_STATE_COMPLETED:
        return (
            f"Job {jobs.name_of(job)} has completed, "
            f"so a retry repeats its work and replaces its result.{warnings}"
        )
    return warnings.lstrip()


async def _name_job(context: Context) -> str:
    return jobs.name_of(await jobs.load(context, context.param("id")))


async def _describe_job_restart(context: Context) -> str:
    return f"The saved steps, signals and called jobs of {await _name_job(context)} will be deleted. Every step will run again."


async def _describe_job_continuation(context: Context) -> str:
    return f"Job {await _name_job(context)} will continue without reaching all of its saved steps. A step that has been renamed will run again."


async def _describe_job_cancellation(context: Context) -> str:
    return f"Job {await _name_job(context)} will not run. If it is running, its worker will be asked to stop."


async def _describe_job_stop(context: Context) -> str:
    return f"Job {await _name_job(context)} will be cancelled now. The rest of its compensation or clean-up will not run."


async def _describe_job_deletion(context: Context) -> str:
    descendants = ""
    with suppress(errors.FlowNotFound):
        nodes = await _load_nodes(context)
        bound = "more than " if any(node.truncated for node in nodes) else ""
        if bound or len(nodes) > 1:
            descendants = f" and {bound}{formats.plural(len(nodes) - 1, 'descendant')}"
    return f"Job {await _name_job(context)}{descendants} will be deleted. This cannot be undone."


async def _describe_flow_cancellation(context: Context) -> str:
    nodes = await _load_nodes(context)
    flow = jobs.name_of(nodes[0].job)
    if any(node.step.cleanup for node in nodes):
        return (
            f"The unfinished steps of {flow} will be cancelled, "
            "and then the clean-up steps will run."
        )
    # A graph or a loop is not a job of its own, unless it is waiting to start its steps.
    unfinished = [
        node
        for node in nodes
        if not node.job.finished_at_ms and not (node.job.jobless and node.children)
    ]
    noun = "unfinished step" if nodes[0].job.jobless else "unfinished job"
    bound = "At least " if any(node.truncated for node in nodes) else ""
    return f"{bound}{formats.plural(len(unfinished), noun)} of {flow} will be cancelled."


async def _load_nodes(context: Context) -> list[flow_api.FlowTree]:
    """Return the job in the URL, followed by its descendants."""
    request = flow_api.GetFlowRequest(job_id=context.param("id"), depth=30, max_children=1_000)
    return list(proto_values.walk((await context.admin.get_flow(request)).root))


async def _describe_flow_stop(_context: Context) -> str:
    return "The flow will be cancelled now. The rest of its clean-up will not run, so resources may be left behind."


async def _describe_queue_pause(context: Context) -> str:
    request = queue_api.GetQueueRequest(queue=context.param("id"), count_due_as_waiting=True)
    queue = (await context.admin.get_queue(request)).queue
    waiting = formats.plural(queue.counts.waiting, "waiting job")
    return f"{queue.queue} has {waiting}. No job will start until you resume it, but running jobs can finish."


async def _describe_group_skip(context: Context) -> str:
    group = await _load_group(context)
    if not group.halted_by_job_id:
        raise HTTPException(409, f"{group.group_id} is no longer halted.")
    pending = formats.plural(group.pending, "job")
    return f"{group.group_id} will continue with {pending}, without job {group.halted_by_job_id}."


async def _load_group(context: Context) -> queue_api.Group:
    request = queue_api.GetGroupRequest(queue=context.param("queue"), group_id=context.param("id"))
    return (await context.admin.get_group(request)).group


async def _load_repair(context: Context) -> types.Repair:
    request = scheduler_api.GetSchedulerRequest(name=context.param("id"))
    return (await context.admin.get_scheduler(request)).scheduler.health.repair


async def _job_version(context: Context) -> str:
    return jobs.version_of(await jobs.load(context, context.param("id")))


async def _group_version(context: Context) -> str:
    with suppress(errors.NotFound):
        return (await _load_group(context)).halted_by_job_id or "none"
    return "none"


async def _repair_version(context: Context) -> str:
    return str((await _load_repair(context)).started_at_ms)


class Action(NamedTuple):
    """An action on the item in the URL.

    Attributes:
        run: Applies the action, and returns a message for the user.
        describe: Returns what the user must confirm first, or "" if there is nothing.
        version: Identifies the state of the item. The action is refused if the page or the
            confirmation has shown another one, which the URL has as `seen`.
    """

    run: Callable[[Context, str], Awaitable[str]]
    describe: Callable[[Context], Awaitable[str]] | None = None
    version: Callable[[Context], Awaitable[str]] | None = None


ACTIONS: Final = {
    "retry-job": Action(partial(_act_on_job, "retry"), _describe_job_retry, _job_version),
    "restart-job": Action(retries.restart_job, _describe_job_restart, _job_version),
    "redrive-job": Action(partial(_act_on_job, "redrive"), retries.describe_redrive),
    "promote-job": Action(partial(_act_on_job, "promote")),
    "continue-job": Action(_continue_job, _describe_job_continuation),
    "cancel-job": Action(partial(_act_on_job, "cancel"), _describe_job_cancellation),
    "stop-job": Action(_stop_job, _describe_job_stop),
    "delete-job": Action(partial(_act_on_job, "delete"), _describe_job_deletion, _job_version),
    "retry-flow": Action(retries.retry_flow, retries.describe_flow_retry, _job_version),
    "retry-step": Action(_retry_step, retries.describe_step_retry, _job_version),
    "cancel-flow": Action(_cancel_flow, _describe_flow_cancellation),
    "stop-flow": Action(partial(_cancel_flow, force=True), _describe_flow_stop),
    "pause-queue": Action(_pause_queue, _describe_queue_pause),
    "resume-queue": Action(_resume_queue),
    "pause-group": Action(_pause_group),
    "resume-group": Action(_resume_group, version=_group_version),
    "skip-job": Action(_resume_group, _describe_group_skip, _group_version),
    "suspend-scheduler": Action(_suspend_scheduler, _describe_suspension),
    "resume-scheduler": Action(_resume_scheduler),
    "cancel-repair": Action(_cancel_repair, _describe_repair_cancellation, _repair_version),
    "dismiss-repair": Action(_dismiss_repair),
}
