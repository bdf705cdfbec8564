"""The list of queues, and the page for one queue."""

from __future__ import annotations

from starlette.responses import Response

from anvilmq.tooling import health
from anvilmq_dashboard.pages import lookups
from anvilmq_dashboard.web import filters
from anvilmq_dashboard.web.context import Context
from anvilmq_proto.v1 import queue_service_pb2 as queue_api


async def index(context: Context) -> Response:
    return context.render(
        "queues.html", page=await context.admin.list_queues(filters.queues(context))
    )


async def show(context: Context) -> Response:
    request = queue_api.GetQueueRequest(queue=context.param("name"), count_due_as_waiting=True)
    queue = (await context.admin.get_queue(request)).queue
    [report], activity, _ = await lookups.load_details(context, [queue], [queue])
    dead_letter_queues: set[str] = set()
    if "no_worker" in health.queue_conditions(queue):
        dead_letter_queues = health.dead_letter_targets((await lookups.list_queues(context)).queues)
    return context.render(
        "queue.html",
        queue=queue,
        report=report,
        activity=activity,
        dead_letter_queues=dead_letter_queues,
    )
