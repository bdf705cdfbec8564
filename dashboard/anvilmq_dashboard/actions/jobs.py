"""Applies an action to one job, for its own page and for a selection."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final

from anvilmq import errors
from anvilmq.tooling import retry_consent
from anvilmq.tooling.action_pages import ActionResult
from anvilmq_dashboard.actions import retries
from anvilmq_dashboard.presentation import formats
from anvilmq_dashboard.web.context import Context
from anvilmq_proto.v1 import job_service_pb2 as job_api
from anvilmq_proto.v1 import queue_service_pb2 as queue_api
from anvilmq_proto.v1 import types_pb2 as types


async def load(context: Context, job_id: str) -> types.Job:
    request = job_api.GetJobRequest(job_id=job_id, view=types.JOB_VIEW_BASIC)
    return (await context.admin.get_job(request)).job


def version_of(job: types.Job) -> str:
    """Return a value that changes when a job finishes or is retried."""
    if not job.finished_at_ms:
        return "unfinished"
    return f"{formats.state_name(job.state)}-{job.finished_at_ms}"


def name_of(job: types.Job) -> str:
    """Return the name of a job in a confirmation."""
    return f"{job.name} ({job.job_id})"


async def _retry(context: Context, job: types.Job) -> ActionResult:
    request = job_api.RetryJobRequest(job_id=job.job_id)
    response = await retry_consent.send(
        context.admin.retry_job, request, retries.confirmed(context, job)
    )
    warnings = retries.list_warnings(response.later_steps, response.warnings)
    return ActionResult(changed=1, warnings=warnings + await _resume_group(context, job))


async def _resume_group(context: Context, job: types.Job) -> list[str]:
    """Resume the group that a retried job has halted. Return a warning if it still cannot run."""
    if not job.group_id:
        return []
    with suppress(errors.NotFound):
        request = queue_api.GetGroupRequest(queue=job.queue, group_id=job.group_id)
        group = (await context.admin.get_group(request)).group
        if group.paused or group.halted_by_job_id not in ("", job.job_id):
            return [f"the job waits until you resume its group, {job.group_id}"]
        if group.halted_by_job_id:
            await context.admin.resume_group(
                queue_api.ResumeGroupRequest(queue=job.queue, group_id=job.group_id)
            )
    return []


async def _redrive(context: Context, job: types.Job) -> ActionResult:
    request = job_api.RedriveJobRequest(job_id=job.job_id)
    response = await retry_consent.send(
        context.admin.redrive_job, request, retries.confirmed(context)
    )
    return ActionResult(
        changed=1,
        already_retried=int(response.already_retried),
        warnings=retries.list_warnings(response.later_steps, response.warnings),
    )


async def _promote(context: Context, job: types.Job) -> ActionResult:
    await context.admin.promote_job(job_api.PromoteJobRequest(job_id=job.job_id))
    return ActionResult(changed=1)


async def _cancel(context: Context, job: types.Job) -> ActionResult:
    request = job_api.CancelJobRequest(job_id=job.job_id, reason=context.reason("Cancelled"))
    response = await context.admin.cancel_job(request)
    if response.ended_before:
        state = formats.state_name(response.state)
        reason = f"job {job.job_id} had already finished, and is {state}"
        return ActionResult(skipped=1, skip_reasons={"FINISHED": reason})
    if response.signalled:
        return ActionResult(signalled=1, warnings=list(response.warnings))
    return ActionResult(changed=1, warnings=list(response.warnings))


async def _delete(context: Context, job: types.Job) -> ActionResult:
    response = await context.admin.delete_job(job_api.DeleteJobRequest(job_id=job.job_id))
    return ActionResult(changed=response.deleted_count)


VERBS: Final[dict[str, Callable[[Context, types.Job], Awaitable[ActionResult]]]] = {
    "retry": _retry,
    "redrive": _redrive,
    "promote": _promote,
    "cancel": _cancel,
    "delete": _delete,
}
