"""Failed and retrying jobs, grouped by their error, or those of one group by their message."""

import asyncio
from typing import Final

from starlette.responses import Response

from anvilmq.management import error_groups
from anvilmq_dashboard.pages import lookups
from anvilmq_dashboard.web import filters
from anvilmq_dashboard.web.context import Context
from anvilmq_proto.v1.job_service_pb2 import ErrorGroup, ListJobsRequest, ListJobsResponse

_JOBS_PER_CALL: Final = 1_000
_MAX_CALLS: Final = 10


async def index(context: Context) -> Response:
    page, queues = await asyncio.gather(_group_errors(context), lookups.list_queues(context))
    return context.render(
        "errors.html",
        page=page,
        queues=queues.queues,
        delayed_queues={queue.queue for queue in queues.queues if queue.counts.delayed},
        selected=filters.selected(context, "job"),
        scanned=_JOBS_PER_CALL * _MAX_CALLS,
    )


async def _group_errors(context: Context) -> ListJobsResponse:
    """Combine several short scans, because one long scan would delay the broker's other work."""
    request = ListJobsRequest(
        filter=filters.jobs(context),
        group_errors=True,
        split_messages=bool(context.param("error")),
        scan_limit=_JOBS_PER_CALL,
        page_token=context.param("page"),
    )
    groups: list[ErrorGroup] = []
    for _ in range(_MAX_CALLS):
        response = await context.admin.list_jobs(request)
        groups += response.error_groups
        request.page_token = response.next_page_token
        if not request.page_token:
            break
    combine = error_groups.merge if request.split_messages else error_groups.combine
    return ListJobsResponse(error_groups=combine(groups), next_page_token=request.page_token)
