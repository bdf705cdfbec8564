"""The list of a queue's groups, with the job that blocks each one."""

import asyncio

from starlette.responses import Response

from anvilmq_dashboard.pages import lookups
from anvilmq_dashboard.presentation import health
from anvilmq_dashboard.web import filters
from anvilmq_dashboard.web.context import Context
from anvilmq_proto.v1 import queue_service_pb2 as queue_api
from anvilmq_proto.v1 import types_pb2 as types


async def index(context: Context) -> Response:
    queues = [queue for queue in (await lookups.list_queues(context)).queues if queue.group_count]
    default = max(queues, key=lambda queue: queue.halted_group_count, default=queue_api.Queue())
    request = filters.groups(context, default.queue)
    page = (
        await context.admin.list_groups(request)
        if request.queue
        else queue_api.ListGroupsResponse()
    )
    if queue := next((queue for queue in queues if queue.queue == request.queue), None):
        for group in page.groups:
            group.head_wait.reason = health.group_wait_reason(group, queue)
    blockers = await asyncio.gather(
        *(lookups.find_job(context, _blocker_id(group)) for group in page.groups)
    )
    return context.render(
        "groups.html",
        page=page,
        rows=sorted(
            zip(page.groups, blockers, strict=True), key=lambda row: not row[0].halted_by_job_id
        ),
        queues=queues,
        queue=request.queue,
        selected=filters.selected(context, "group") | {"queue": request.queue},
    )


def _blocker_id(group: queue_api.Group) -> str:
    """Return the ID of the failed or delayed job that blocks a group, or an empty string."""
    return group.halted_by_job_id or (
        group.head_job_id if group.head_wait.reason == types.WAIT_REASON_DELAY else ""
    )
