"""Queries that several pages share. Each makes a bounded number of calls."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from itertools import chain
from typing import Final, NamedTuple

from anvilmq import errors
from anvilmq.tooling import error_groups
from anvilmq_dashboard.presentation import charts
from anvilmq_dashboard.web.context import Context
from anvilmq_proto.v1 import job_service_pb2 as job_api
from anvilmq_proto.v1 import queue_service_pb2 as queue_api
from anvilmq_proto.v1 import types_pb2 as types

MAX_QUEUES: Final = 1_000
_RECENT_ERROR_SCAN: Final = 200
_RECENT_MS: Final = 5 * 60_000
_MAX_CHARTED_QUEUES: Final = 20


class Activity(NamedTuple):
    """The charts of the busiest queues, and the number of active queues that they leave out."""

    window: str
    step_ms: int
    charts: list[charts.Chart]
    omitted_queues: int


class QueueReport(NamedTuple):
    """A queue and the failed jobs that explain its problems."""

    queue: queue_api.Queue
    latest_failure: types.Job | None
    halting_job: types.Job | None
    recent_errors: list[job_api.ErrorGroup]


async def list_queues(context: Context) -> queue_api.ListQueuesResponse:
    return await context.admin.list_queues(
        queue_api.ListQueuesRequest(page_size=MAX_QUEUES, count_due_as_waiting=True)
    )


async def find_job(context: Context, job_id: str) -> types.Job | None:
    """Return a job, or None if it does not exist or the user is not authorized to read it."""
    if job_id:
        with suppress(errors.NotFound, errors.PermissionDenied, errors.InvalidArgument):
            request = job_api.GetJobRequest(job_id=job_id, view=types.JOB_VIEW_BASIC)
            response = await context.admin.get_job(request)
            return response.job
    return None


async def find_by_custom_id(context: Context, job_filter: job_api.JobFilter) -> types.Job | None:
    """Return the job whose custom ID is the search text, unless several queues have one."""
    if job_filter.search:
        exact = job_api.JobFilter(queue=job_filter.queue, custom_id=job_filter.search)
        with suppress(errors.PermissionDenied, errors.InvalidArgument):
            request = job_api.ListJobsRequest(filter=exact, page_size=2)
            response = await context.admin.list_jobs(request)
            return response.jobs[0] if len(response.jobs) == 1 else None
    return None


async def report_on(context: Context, queue: queue_api.Queue) -> QueueReport:
    latest_failure = halting_job = None
    if queue.counts.failed:
        failed = job_api.JobFilter(queue=queue.queue, states=[types.JOB_STATE_FAILED])
        page = await context.admin.list_jobs(
            job_api.ListJobsRequest(
                filter=failed, page_size=1, skip_total=True, by_finish_time=True
            )
        )
        latest_failure = next(iter(page.jobs), None)
    if queue.halted_group_count:
        request = queue_api.ListGroupsRequest(queue=queue.queue, halted_only=True, page_size=1)
        if groups := (await context.admin.list_groups(request)).groups:
            halting_job = await find_job(context, groups[0].halted_by_job_id)
    filters = [job_api.JobFilter(queue=queue.queue, retrying=True)] if queue.retrying_count else []
    if queue.recent.failed_attempts and queue.counts.failed:
        filters.append(
            job_api.JobFilter(
                queue=queue.queue,
                states=[types.JOB_STATE_FAILED],
                finished_after_at_ms=context.info.now_at_ms - _RECENT_MS,
            )
        )
    parts: list[job_api.ErrorGroup] = []
    for job_filter in filters:
        listing = job_api.ListJobsRequest(
            filter=job_filter, group_errors=True, scan_limit=_RECENT_ERROR_SCAN
        )
        parts += (await context.admin.list_jobs(listing)).error_groups
    return QueueReport(queue, latest_failure, halting_job, error_groups.combine(parts))


async def load_activity(context: Context, queues: Sequence[queue_api.Queue]) -> Activity:
    now_ms = context.info.now_at_ms
    default = "15m" if now_ms - context.info.started_at_ms < 15 * 60_000 else "1h"
    times = context.choice("range", charts.WINDOWS, default).times(now_ms)
    active = sorted(filter(_traffic, queues), key=_traffic, reverse=True)
    requests = [
        queue_api.GetQueueMetricsRequest(
            queue=queue.queue, start_at_ms=times.start, step_ms=times.step
        )
        for queue in active[:_MAX_CHARTED_QUEUES]
    ]
    responses = await asyncio.gather(*map(context.admin.get_queue_metrics, requests))
    points = chain.from_iterable(response.points for response in responses)
    return Activity(
        context.param("range") or default,
        times.step,
        charts.build(points, times),
        len(active) - len(requests),
    )


def _traffic(queue: queue_api.Queue) -> int:
    return queue.totals.added + queue.totals.completed + queue.totals.failed + queue.recent.backlog
