"""The list of connected workers."""

import asyncio

from starlette.responses import Response

from anvilmq_dashboard.pages import lookups
from anvilmq_dashboard.web import filters
from anvilmq_dashboard.web.context import Context
from anvilmq_proto.v1 import worker_service_pb2 as worker_api


async def index(context: Context) -> Response:
    request = worker_api.ListWorkersRequest(queue=context.param("queue"), **filters.paging(context))
    page, queues = await asyncio.gather(
        context.admin.list_workers(request), lookups.list_queue_names(context)
    )
    return context.render("workers.html", page=page, queues=queues.queues)
