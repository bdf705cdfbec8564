"""Pauses and resumes queues, groups and schedulers."""

from contextlib import suppress
from functools import partial
from itertools import takewhile

from starlette.exceptions import HTTPException

from anvilmq import errors
from anvilmq_common.ticks import SUSPENDED
from anvilmq_dashboard.actions import jobs, questions
from anvilmq_dashboard.actions.questions import Proposal
from anvilmq_dashboard.presentation.formats import plural
from anvilmq_dashboard.web.context import Context
from anvilmq_proto.v1 import queue_service_pb2 as queue_api
from anvilmq_proto.v1 import scheduler_service_pb2 as scheduler_api
from anvilmq_proto.v1.types_pb2 import JOB_STATE_FAILED


async def pause_queue(context: Context, queue: str) -> str:
    request = queue_api.PauseQueueRequest(queue=queue, reason=context.reason("Paused"))
    await context.admin.pause_queue(request)
    return f"Paused {queue}."


async def resume_queue(context: Context, queue: str) -> str:
    await context.admin.resume_queue(queue_api.ResumeQueueRequest(queue=queue))
    return f"Resumed {queue}."


async def pause_group(context: Context, group_id: str) -> str:
    request = queue_api.PauseGroupRequest(queue=context.param("queue"), group_id=group_id)
    await context.admin.pause_group(request)
    return f"Paused {group_id}."


def has_retried_job(group: queue_api.Group) -> bool:
    """Return whether the job that halted a group has been retried, which puts it at the head."""
    return bool(group.halted_by_job_id) and group.head_job_id == group.halted_by_job_id


async def resume_group(context: Context, shown: queue_api.Group) -> str:
    """Resume a group. Raises RevisionMismatch if it has another pause or halt than `shown`."""
    if has_retried_job(shown):
        lookup = queue_api.GetGroupRequest(queue=context.param("queue"), group_id=shown.group_id)
        with suppress(errors.NotFound):
            group = (await context.admin.get_group(lookup)).group
            if group.halted_by_job_id and not has_retried_job(group):
                raise errors.RevisionMismatch(f"group {shown.group_id!r} has halted again")
    request = queue_api.ResumeGroupRequest(
        queue=context.param("queue"),
        group_id=shown.group_id,
        confirmed=queue_api.ResumeGroupRequest.Blocks(
            paused=shown.paused, halted_by_job_id=shown.halted_by_job_id
        ),
    )
    await context.admin.resume_group(request)
    return f"Resumed {shown.group_id}."


async def propose_queue_pause(context: Context) -> Proposal[str]:
    request = queue_api.GetQueueRequest(queue=context.param("id"), count_due_as_waiting=True)
    queue = (await context.admin.get_queue(request)).queue
    effect = (
        f"{queue.queue} has {plural(queue.counts.waiting, 'waiting job')}. "
        "No job will start until you resume it, but running jobs can finish."
    )
    return Proposal(partial(pause_queue, context, queue.queue), effect)


async def propose_queue_resumption(context: Context) -> Proposal[str]:
    return Proposal(partial(resume_queue, context, context.param("id")))


async def propose_group_pause(context: Context) -> Proposal[str]:
    return Proposal(partial(pause_group, context, context.param("id")))


async def propose_group_resumption(context: Context) -> Proposal[str]:
    group = await _load_group(context)
    if group.halted_by_job_id:
        with suppress(errors.NotFound):
            # The page may have shown the job as retried, before it failed again.
            if (await jobs.load(context, group.halted_by_job_id)).state == JOB_STATE_FAILED:
                return await propose_skip(context)
    return Proposal(partial(resume_group, context, group))


async def propose_skip(context: Context) -> Proposal[str]:
    group = await _load_group(context)
    if not group.halted_by_job_id:
        raise HTTPException(409, f"{group.group_id} is no longer halted.")
    effect = (
        f"{group.group_id} will continue with {plural(group.pending, 'job')}, "
        f"without job {group.halted_by_job_id}."
    )
    facts = {f"skips {group.halted_by_job_id}"}
    warning = ""
    if group.paused:
        warning = " Warning: the group is also paused, and this ends its pause."
        facts.add("ends the pause")
    return Proposal(partial(resume_group, context, group), effect, warning, frozenset(facts))


async def _load_group(context: Context) -> queue_api.Group:
    """Return the group in the URL, unless its page has shown another halt, which is `seen`."""
    group = queue_api.Group(group_id=context.param("id"))
    request = queue_api.GetGroupRequest(queue=context.param("queue"), group_id=group.group_id)
    with suppress(errors.NotFound):
        group = (await context.admin.get_group(request)).group
    if context.param("seen") not in ("", group.halted_by_job_id or "none"):
        raise HTTPException(409, questions.CHANGED)
    return group


async def propose_suspension(context: Context) -> Proposal[str]:
    """Preview a suspension as an edit, because only an edit has a dry run."""
    name = context.param("id")

    async def apply() -> str:
        response = await context.admin.set_scheduler_suspended(
            scheduler_api.SetSchedulerSuspendedRequest(name=name, suspended=True)
        )
        return " ".join([f"Suspended {name}.", *response.warnings])

    warnings = ""
    # The suspension itself reports any error, and needs fewer scopes than an edit.
    with suppress(errors.CallError):
        stored = await context.admin.get_scheduler(scheduler_api.GetSchedulerRequest(name=name))
        edited = scheduler_api.Scheduler(name=name, spec=stored.scheduler.spec)
        edited.spec.suspended = True
        request = scheduler_api.UpsertSchedulerRequest(scheduler=edited, dry_run=True)
        response = await context.admin.upsert_scheduler(request)
        warnings = "".join(f" {warning}" for warning in response.warnings)
    effect = f"The ticks of {name} are skipped until you resume it. They do not run later."
    # The number of waiting ticks is no fact, because it can grow faster than a person can answer.
    facts = frozenset({"skips waiting ticks"} if warnings else ())
    return Proposal(apply, effect, warnings, facts)


async def propose_scheduler_resumption(context: Context) -> Proposal[str]:
    name = context.param("id")

    async def apply() -> str:
        await context.admin.set_scheduler_suspended(
            scheduler_api.SetSchedulerSuspendedRequest(name=name, suspended=False)
        )
        page = await context.admin.list_ticks(scheduler_api.ListTicksRequest(name=name))
        skipped = takewhile(lambda tick: tick.message == SUSPENDED, page.ticks)
        if count := sum(tick.count for tick in skipped):
            return (
                f"Resumed {name}. It skipped {plural(count, 'tick')} while it was suspended. "
                "To run skipped ticks, click “Repair” and select “Were skipped”."
            )
        return f"Resumed {name}."

    return Proposal(apply)
