"""The QueueService handlers that manage groups."""

from typing import Any

from anvilmq_broker.domain.messages import groups as messages
from anvilmq_broker.domain.messages.common import Done
from anvilmq_broker.domain.queues import groups, rate_limit
from anvilmq_broker.gateway import limits, validate
from anvilmq_broker.gateway.context import Call, Context
from anvilmq_broker.gateway.convert.groups import group_message
from anvilmq_broker.gateway.convert.rate_limits import parse_rate_limit
from anvilmq_proto.v1 import queue_service_pb2 as pb


async def list_groups(
    context: Context, _call: Call, request: pb.ListGroupsRequest
) -> pb.ListGroupsResponse:
    """Return a page of a queue's groups, ordered by ID."""
    query = messages.ListGroups(
        validate.queue(request.queue),
        validate.plain_text(request.group_id_prefix, "group_id_prefix", limits.MAX_KEY_BYTES),
        request.blocked_only,
        validate.page_size(request.page_size),
        context.pages.position(request, str),
        request.halted_only,
    )
    page = await context.query(query, messages.GroupPage)
    return pb.ListGroupsResponse(
        groups=[] if request.count_only else map(group_message, page.groups),
        pending_count=sum(group.pending > 0 for group in page.groups) if request.count_only else 0,
        next_page_token=context.pages.token(request, page.next),
    )


async def get_group(
    context: Context, _call: Call, request: pb.GetGroupRequest
) -> pb.GetGroupResponse:
    """Return a group that has unfinished jobs or settings."""
    result = await context.query(messages.GetGroup(*_key(request)), messages.GroupFound)
    return pb.GetGroupResponse(group=group_message(result.group))


async def update_group(
    context: Context, _call: Call, request: pb.UpdateGroupRequest
) -> pb.UpdateGroupResponse:
    """Change the limits that are set in the request."""
    validate.number(request.concurrency, "concurrency", 0, groups.MAX_CONCURRENCY)
    command = messages.UpdateGroup(
        *_key(request),
        request.concurrency if request.HasField("concurrency") else None,
        parse_rate_limit(request.rate_limit, "rate_limit")
        if request.HasField("rate_limit")
        else None,
    )
    result = await context.submit(command, messages.GroupFound)
    return pb.UpdateGroupResponse(group=group_message(result.group))


async def pause_group(
    context: Context, _call: Call, request: pb.PauseGroupRequest
) -> pb.PauseGroupResponse:
    """Stop starting a group's jobs."""
    await context.submit(messages.PauseGroup(*_key(request)), Done)
    return pb.PauseGroupResponse()


async def resume_group(
    context: Context, _call: Call, request: pb.ResumeGroupRequest
) -> pb.ResumeGroupResponse:
    """Resume a paused or halted group."""
    queue, group_id = _key(request)
    confirmed = None
    if request.HasField("confirmed"):
        job_id = request.confirmed.halted_by_job_id
        halted_by = validate.job_id(job_id, "confirmed.halted_by_job_id") if job_id else None
        confirmed = messages.Blocks(request.confirmed.paused, halted_by)
    await context.submit(messages.ResumeGroup(queue, group_id, confirmed), Done)
    return pb.ResumeGroupResponse()


async def rate_limit_group(
    context: Context, _call: Call, request: pb.RateLimitForRequest
) -> pb.RateLimitForResponse:
    """Handle a RateLimitFor request that names a group."""
    duration_ms = validate.duration(request.duration_ms, "duration_ms", rate_limit.MAX_WINDOW_MS)
    result = await context.submit(
        messages.LimitGroup(*_key(request), duration_ms), messages.LimitedGroup
    )
    return pb.RateLimitForResponse(until_at_ms=result.until_ms)


def _key(request: Any) -> tuple[str, str]:
    return validate.queue(request.queue), validate.key(request.group_id, "group_id")
