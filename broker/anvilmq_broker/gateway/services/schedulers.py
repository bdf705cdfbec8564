"""SchedulerService: recurring definitions (semantics 6). A call reaches a definition by the queue of its job, or the
queues of its template."""

from __future__ import annotations

import asyncio
from typing import Final

from anvilmq_broker.domain import commands
from anvilmq_broker.domain.schedules import describe
from anvilmq_broker.gateway import limits, validate
from anvilmq_broker.gateway.context import Call, Context
from anvilmq_broker.gateway.convert.common import format_job_id, proto_enum
from anvilmq_broker.gateway.convert.owners import parse_owner
from anvilmq_broker.gateway.convert.schedulers import (
    parse_schedule,
    parse_scheduler_name,
    parse_scheduler_spec,
    scheduler_message,
)
from anvilmq_broker.gateway.errors import Rejected, required
from anvilmq_broker.gateway.services import templates
from anvilmq_proto.v1 import scheduler_service_pb2 as pb

DEFAULT_PREVIEW: Final = 5
MAX_PREVIEW: Final = 100
_NOT_FOUND: Final = "SCHEDULER_NOT_FOUND"


async def upsert_scheduler(
    context: Context, call: Call, request: pb.UpsertSchedulerRequest
) -> pb.UpsertSchedulerResponse:
    """Make or change a definition, idempotent by content."""
    if not request.HasField("scheduler"):
        raise required("scheduler")
    wanted = request.scheduler
    name = parse_scheduler_name(wanted.name, "scheduler.name")
    if not wanted.HasField("spec"):
        raise required("scheduler.spec")
    spec = parse_scheduler_spec(wanted.spec, "scheduler.spec", context.limits)
    owner = parse_owner(wanted.owner, "scheduler.owner") if wanted.HasField("owner") else None
    await _require(context, call, spec)
    await _reach_stored(context, call, name)
    command = commands.UpsertScheduler(name, spec, owner, request.dry_run, request.adopt)
    done = await context.submit(command, commands.UpsertedScheduler)
    return pb.UpsertSchedulerResponse(scheduler=scheduler_message(done.scheduler), outcome=proto_enum(done.outcome))


async def get_scheduler(context: Context, call: Call, request: pb.GetSchedulerRequest) -> pb.GetSchedulerResponse:
    """One definition by its name."""
    record = await _find(context, call, parse_scheduler_name(request.name))
    return pb.GetSchedulerResponse(scheduler=scheduler_message(record))


async def list_schedulers(context: Context, call: Call, request: pb.ListSchedulersRequest) -> pb.ListSchedulersResponse:
    """One page of definitions, by name."""
    query = commands.ListSchedulers(
        validate.plain_text(request.name_prefix, "name_prefix", limits.MAX_NAME_BYTES),
        validate.queue(request.queue) if request.queue else "",
        validate.queue(request.flow_template, "flow_template") if request.flow_template else "",
        validate.page_size(request.page_size),
        context.pages.position(request, str) or "",
        None if request.queue else call.caller.patterns(call.scopes),
    )
    page = await context.query(query, commands.SchedulerPage)
    return pb.ListSchedulersResponse(
        schedulers=[scheduler_message(record) for record in page.schedulers],
        next_page_token=context.pages.token(request, page.next or None),
    )


async def delete_scheduler(
    context: Context, call: Call, request: pb.DeleteSchedulerRequest
) -> pb.DeleteSchedulerResponse:
    """Delete a definition; its jobs go on."""
    name = parse_scheduler_name(request.name)
    owner = parse_owner(request.owner, "owner") if request.HasField("owner") else None
    await _reach_stored(context, call, name)
    command = commands.DeleteScheduler(name, owner, request.allow_missing)
    done = await context.submit(command, commands.DeletedScheduler)
    return pb.DeleteSchedulerResponse(deleted=done.deleted)


async def set_scheduler_suspended(
    context: Context, call: Call, request: pb.SetSchedulerSuspendedRequest
) -> pb.SetSchedulerSuspendedResponse:
    """Suspend or resume a definition; what would have been due meanwhile is not caught up."""
    name = parse_scheduler_name(request.name)
    await _reach_stored(context, call, name)
    done = await context.submit(commands.SuspendScheduler(name, request.suspended), commands.SchedulerFound)
    return pb.SetSchedulerSuspendedResponse(scheduler=scheduler_message(done.scheduler))


async def trigger_scheduler(
    context: Context, call: Call, request: pb.TriggerSchedulerRequest
) -> pb.TriggerSchedulerResponse:
    """One run now."""
    name = parse_scheduler_name(request.name)
    run_key = validate.plain_text(request.run_key, "run_key", limits.MAX_RUN_KEY_BYTES)
    await _reach_stored(context, call, name)
    done = await context.submit(commands.TriggerScheduler(name, run_key), commands.TriggeredScheduler)
    run = format_job_id(done.run)
    if done.is_flow:
        return pb.TriggerSchedulerResponse(flow_id=run, existing=done.existing)
    return pb.TriggerSchedulerResponse(job_id=run, existing=done.existing)


async def preview_schedule(
    context: Context, _call: Call, request: pb.PreviewScheduleRequest
) -> pb.PreviewScheduleResponse:
    """The next ticks, the expression in words, what the clocks' changes do to it; nothing is stored."""
    spec = parse_schedule(request, "schedule")
    count = validate.number(request.count, "count", 0, MAX_PREVIEW) or DEFAULT_PREVIEW
    after_ms = validate.instant(request.after_at_ms, "after_at_ms") or context.clock.wall_ms()
    # Ticks that are decades apart take a second to find: other calls go on meanwhile.
    found = await asyncio.to_thread(describe.preview, spec, after_ms, count)
    return pb.PreviewScheduleResponse(
        ticks=[pb.SchedulePreviewTick(at_ms=tick.at_ms, local=tick.local) for tick in found.ticks],
        description=found.description,
        warnings=found.warnings,
    )


async def _find(context: Context, call: Call, name: str) -> commands.SchedulerRecord:
    """The definition, which the caller's scopes must reach."""
    record = (await context.query(commands.GetScheduler(name), commands.SchedulerFound)).scheduler
    await _require(context, call, record.spec)
    return record


async def _reach_stored(context: Context, call: Call, name: str) -> None:
    """The caller's scopes must reach the definition that is there under this name, if one is: nobody takes over
    that of another queue. It is looked up only if the scopes do not reach every queue."""
    if call.caller.patterns(call.scopes) is None:
        return
    try:
        await _find(context, call, name)
    except Rejected as error:
        if error.refused.reason != _NOT_FOUND:
            raise


async def _require(context: Context, call: Call, spec: commands.SchedulerSpec) -> None:
    if spec.job is not None:
        call.caller.require(call.scopes, spec.job.queue)
    if spec.flow is not None:
        # One whose template is gone makes nothing, for nobody's queue.
        await templates.reach(context, call, spec.flow.template, missing_is_fine=True)
