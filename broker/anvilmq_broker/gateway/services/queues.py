"""QueueService handlers for settings, pauses, limits and metrics."""

from contextlib import suppress
from typing import Final

from msgspec.structs import asdict, replace

from anvilmq_broker.domain.messages.demand import Demand, GetDemand
from anvilmq_broker.domain.messages.queues import (
    ApplyQueue,
    GetQueue,
    GetQueueMetrics,
    LimitQueue,
    ListQueues,
    QueueChanged,
    QueueMetrics,
    QueuePage,
    QueueRecord,
    ResetQueue,
    UpdateQueue,
)
from anvilmq_broker.domain.queues.rate_limit import MAX_WINDOW_MS
from anvilmq_broker.domain.state import UpsertOutcome
from anvilmq_broker.gateway import limits, validate
from anvilmq_broker.gateway.auth import access
from anvilmq_broker.gateway.context import Call, Context
from anvilmq_broker.gateway.convert.common import proto_enum
from anvilmq_broker.gateway.convert.owners import parse_owner
from anvilmq_broker.gateway.convert.queues import parse_settings, queue_message
from anvilmq_broker.gateway.errors import Rejected, invalid
from anvilmq_broker.gateway.services import groups
from anvilmq_proto.v1 import queue_service_pb2 as pb

_MINUTE_MS: Final = 60_000
_SEND_JOBS: Final = access.ADD + access.ADMIN
_READ_PAYLOADS: Final = access.READ + access.WORK


async def list_queues(
    context: Context, call: Call, request: pb.ListQueuesRequest
) -> pb.ListQueuesResponse:
    """Return a page of the queues that the caller is authorized for."""
    query = ListQueues(
        validate.plain_text(request.name_prefix, "name_prefix", limits.MAX_NAME_BYTES),
        validate.page_size(request.page_size),
        context.pages.position(request, str) or "",
        call.allowed,
        request.count_due_as_waiting,
        request.names_only,
        request.include_failures,
    )
    page = await context.query(query, QueuePage)
    return pb.ListQueuesResponse(
        queues=[*map(queue_message, page.queues), *(pb.Queue(queue=name) for name in page.names)],
        next_page_token=context.pages.token(request, page.next or None),
    )


async def get_queue(
    context: Context, _call: Call, request: pb.GetQueueRequest
) -> pb.GetQueueResponse:
    """Return a queue's settings and job counts."""
    query = GetQueue(
        validate.queue(request.queue), request.count_due_as_waiting, request.count_prioritized
    )
    return pb.GetQueueResponse(
        queue=queue_message((await context.query(query, QueuePage)).queues[0])
    )


async def update_queue(
    context: Context, call: Call, request: pb.UpdateQueueRequest
) -> pb.UpdateQueueResponse:
    """Change the settings that the request sets."""
    command = UpdateQueue(
        validate.queue(request.queue),
        *parse_settings(request.config),
        paused=request.config.paused if request.config.HasField("paused") else None,
        if_revision=validate.number(request.if_revision, "if_revision", 0, limits.MAX_INTEGER),
    )
    _authorize_dead_letters(call, command.queue, command.settings.dead_letter_queue)
    # The request may change only the job's name, so the engine checks the queue that results.
    may_read = call.caller.allows(_READ_PAYLOADS, command.queue)
    command = replace(
        command, dead_letter_queues=call.caller.patterns(_SEND_JOBS) if may_read else []
    )
    try:
        result = await context.submit(command, QueueChanged)
    except Rejected as error:
        if error.rejection.reason == "SCOPE_MISSING":
            _authorize_dead_letters(call, command.queue, (error.rejection.metadata or {})["queue"])
        raise
    return pb.UpdateQueueResponse(queue=await _changed_queue(context, command.queue, result))


async def apply_queue(
    context: Context, call: Call, request: pb.ApplyQueueRequest
) -> pb.ApplyQueueResponse:
    """Replace all of a queue's settings."""
    name = validate.queue(request.queue)
    settings, _ = parse_settings(request.config)
    owner = parse_owner(request.owner, "owner") if request.HasField("owner") else None
    command = ApplyQueue(
        name, settings, request.config.paused, owner, request.adopt, request.dry_run
    )
    _authorize_dead_letters(call, name, settings.dead_letter_queue)
    result = await context.submit(command, QueueChanged)
    return pb.ApplyQueueResponse(
        queue=await _changed_queue(context, name, result), outcome=proto_enum(result.outcome)
    )


async def reset_queue(
    context: Context, _call: Call, request: pb.ResetQueueRequest
) -> pb.ResetQueueResponse:
    """Restore a queue's default settings."""
    owner = parse_owner(request.owner, "owner") if request.HasField("owner") else None
    result = await context.submit(ResetQueue(validate.queue(request.queue), owner), QueueChanged)
    return pb.ResetQueueResponse(changed=result.outcome == UpsertOutcome.UPDATED)


async def pause_queue(
    context: Context, _call: Call, request: pb.PauseQueueRequest
) -> pb.PauseQueueResponse:
    """Stop delivering a queue's jobs."""
    reason = validate.text(request.reason, "reason", limits.MAX_REASON_BYTES)
    command = UpdateQueue(validate.queue(request.queue), paused=True, pause_reason=reason)
    await context.submit(command, QueueChanged)
    return pb.PauseQueueResponse()


async def resume_queue(
    context: Context, _call: Call, request: pb.ResumeQueueRequest
) -> pb.ResumeQueueResponse:
    """End a pause."""
    command = UpdateQueue(validate.queue(request.queue), paused=False, must_exist=True)
    await context.submit(command, QueueChanged)
    return pb.ResumeQueueResponse()


async def rate_limit_for(
    context: Context, call: Call, request: pb.RateLimitForRequest
) -> pb.RateLimitForResponse:
    """Stop the jobs of a queue or group from starting for a while."""
    if request.group_id:
        return await groups.rate_limit_group(context, call, request)
    command = LimitQueue(
        validate.queue(request.queue),
        validate.duration(request.duration_ms, "duration_ms", MAX_WINDOW_MS),
        request.reset_worker_limits,
    )
    result = await context.submit(command, QueueChanged)
    return pb.RateLimitForResponse(until_at_ms=result.controls.limited_until_ms)


async def get_queue_demand(
    context: Context, _call: Call, request: pb.GetQueueDemandRequest
) -> pb.GetQueueDemandResponse:
    """Count the jobs in a queue that need a worker now."""
    demand = await context.query(GetDemand(validate.queue(request.queue)), Demand)
    return pb.GetQueueDemandResponse(runnable=demand.runnable, active=demand.active)


async def get_queue_metrics(
    context: Context, _call: Call, request: pb.GetQueueMetricsRequest
) -> pb.GetQueueMetricsResponse:
    """Return a queue's throughput and latency over time."""
    query = GetQueueMetrics(
        validate.queue(request.queue),
        validate.instant(request.start_at_ms, "start_at_ms"),
        validate.instant(request.end_at_ms, "end_at_ms"),
        validate.duration(request.step_ms, "step_ms") or _MINUTE_MS,
    )
    if query.step_ms % _MINUTE_MS:
        raise invalid("step_ms", f"must be a whole number of minutes, got {query.step_ms} ms")
    if 0 < query.end_at_ms < query.start_at_ms:
        raise invalid("end_at_ms", "must not be earlier than start_at_ms")
    result = await context.query(query, QueueMetrics)
    return pb.GetQueueMetricsResponse(
        points=[pb.QueueMetricPoint(**asdict(point)) for point in result.points]
    )


async def _find(context: Context, name: str) -> QueueRecord:
    return (await context.query(GetQueue(name), QueuePage)).queues[0]


def _authorize_dead_letters(call: Call, queue: str, target: str) -> None:
    """Require the right to add jobs to a dead-letter queue, and to see the payloads sent to it."""
    if target not in ("", queue):
        call.caller.require(_SEND_JOBS, target)
        call.caller.require(_READ_PAYLOADS, queue)


async def _changed_queue(context: Context, name: str, result: QueueChanged) -> pb.Queue:
    """Combine a command's result with the queue's activity. A dry run's queue may not exist."""
    record = QueueRecord(name, result.controls)
    with suppress(Rejected):
        record = replace(await _find(context, name), controls=result.controls)
    return queue_message(record)
