"""Failed and retrying jobs, grouped by their error."""

from __future__ import annotations

import asyncio

from starlette.responses import Response

from anvilmq_dashboard.pages import lookups
from anvilmq_dashboard.web import filters
from anvilmq_dashboard.web.context import Context


async def index(context: Context) -> Response:
    job_filter = filters.jobs(context)
    page, queues = await asyncio.gather(
        lookups.group_errors(context, job_filter), lookups.list_queues(context)
    )
    selected = filters.selected(context, "job")
    return context.render(
        "errors.html",
        page=page,
        queues=queues.queues,
        selected=selected,
        scanned=lookups.ERROR_SCAN,
    )
