"""The list of jobs, and the page for one job."""

import asyncio
from collections.abc import Sequence
from typing import Final

from starlette.exceptions import HTTPException
from starlette.responses import RedirectResponse, Response

from anvilmq import errors
from anvilmq_dashboard.pages import lookups
from anvilmq_dashboard.presentation import formats
from anvilmq_dashboard.web import filters, run_dates
from anvilmq_dashboard.web.context import Context
from anvilmq_operations.descriptions import timeline
from anvilmq_proto.v1 import job_service_pb2 as job_api
from anvilmq_proto.v1 import types_pb2 as types
from anvilmq_proto.v1.queue_service_pb2 import Queue

# A filter without an index scans jobs. The first scan is short so that the page appears quickly.
# The browser then requests longer scans until it has a full page.
_FIRST_SCAN: Final = 1_000
_LATER_SCAN: Final = 5_000


async def index(context: Context) -> Response:
    """List the jobs that match the filters, or redirect to a job if the search text is its ID."""
    try:
        job_filter = filters.jobs(context)
    except HTTPException as error:
        return await _show_invalid_filter(context, error.detail)
    if job := await lookups.find_job(context, job_filter.search.upper()):
        return RedirectResponse(f"/jobs/{job.job_id}", 303)
    lists_finished_jobs = context.param("state") in ("completed", "failed", "cancelled")
    scan_limit = _LATER_SCAN if context.param("page") else _FIRST_SCAN
    request = job_api.ListJobsRequest(
        filter=job_filter,
        oldest_first=context.choice("order", {"newest": False, "oldest": True}, "newest"),
        skip_total=True,
        include_previews=True,
        by_finish_time=lists_finished_jobs and not job_filter.flow_id,
        scan_limit=scan_limit,
        **filters.paging(context),
    )
    try:
        page = await context.admin.list_jobs(request)
    except errors.InvalidArgument as error:
        if error.metadata.get("field") != "filter.search":
            raise
        problem = error.message.removeprefix("filter.search: ")
        return await _show_invalid_filter(context, f"The search text {problem}.")
    exact, queues = await asyncio.gather(
        lookups.find_by_custom_id(context, job_filter), lookups.list_queues(context)
    )
    selected = filters.selected(context, "job")
    # The number of jobs in each state comes from the queues' counters, which ignore other filters.
    has_other_filters = bool(selected.keys() - {"queue", "state"} or job_filter.search)
    has_all_queues = not queues.next_page_token
    counts = None
    if has_all_queues and not has_other_filters:
        counts = _count_by_state(queues.queues, job_filter.queue)
    dead_letter_queues = _dead_letter_queues(queues.queues)
    return context.render(
        "jobs.html",
        page=page,
        listing=request,
        exact=exact,
        queues=queues.queues,
        counts=counts,
        selected=selected,
        has_dead_letters=job_filter.queue in dead_letter_queues,
    )


async def _show_invalid_filter(context: Context, problem: str) -> Response:
    """Show the filters without a list, so that the user can correct them."""
    return context.render(
        "jobs.html",
        status=400,
        page=job_api.ListJobsResponse(),
        listing=job_api.ListJobsRequest(),
        queues=(await lookups.list_queue_names(context)).queues,
        counts=None,
        selected=filters.selected(context, "job"),
        problem=problem,
    )


def _count_by_state(queues: Sequence[Queue], queue_name: str) -> dict[str, int]:
    """Return the number of jobs in each state in one queue, or in all if `queue_name` is empty."""
    if queue_name:
        queues = [queue for queue in queues if queue.queue == queue_name]
    return formats.sum_counts(queue.counts for queue in queues)


def _dead_letter_queues(queues: Sequence[Queue]) -> set[str]:
    """Return the names of the queues that receive dead letters."""
    names = set()
    for queue in queues:
        if queue.config.dead_letter_queue:
            names.add(queue.config.dead_letter_queue)
        elif queue.config.dead_letter_job:
            # With only a job name configured, the queue receives its own dead letters.
            names.add(queue.queue)
    return names


async def show(context: Context) -> Response:
    job, lines = await asyncio.gather(_load_job(context), _load_log(context))
    blocker = await lookups.find_job(context, job.wait.holder_job_id or job.caused_by_job_id)
    return context.render(
        "job.html",
        job=job,
        lines=lines,
        blocker=blocker,
        timeline=timeline,
        scheduled_for=await run_dates.of_tick(context, job),
    )


async def download(context: Context) -> Response:
    """Send a whole payload, result or log. The job's content type is ignored, so a browser never
    renders the data.
    """
    field = context.choice("part", {"payload": "data", "result": "result", "log": ""})
    job = await _load_job(context)
    content = getattr(job, field) if field else "".join(map(_format_line, await _load_log(context)))
    disposition = f'attachment; filename="{job.job_id}-{context.param("part")}"'
    return Response(
        content, media_type="application/octet-stream", headers={"content-disposition": disposition}
    )


def _format_line(line: types.JobLogLine) -> str:
    return f"{formats.timestamp(line.at_ms)} {line.level} {line.line}\n"


async def _load_job(context: Context) -> types.Job:
    return (await context.admin.get_job(job_api.GetJobRequest(job_id=context.param("id")))).job


async def _load_log(context: Context) -> Sequence[types.JobLogLine]:
    # The broker keeps 1,000 lines per job.
    request = job_api.ListJobLogsRequest(job_id=context.param("id"), page_size=1_000)
    return (await context.admin.list_job_logs(request)).lines
