"""Queries that several pages share. Each makes a bounded number of calls."""

from collections.abc import Sequence
from contextlib import suppress
from typing import Final, NamedTuple

from anvilmq import errors
from anvilmq.management import error_groups
from anvilmq_dashboard.presentation import charts
from anvilmq_dashboard.web.context import Context
from anvilmq_proto.v1 import job_service_pb2 as job_api
from anvilmq_proto.v1 import queue_service_pb2 as queue_api
from anvilmq_proto.v1 import types_pb2 as types

MAX_QUEUES: Final = 1_000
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


class Details(NamedTuple):
    """The details of some queues."""

    reports: list[QueueReport]
    activity: Activity
    worker_count: str


async def list_queue_names(context: Context) -> queue_api.ListQueuesResponse:
    return await context.admin.list_queues(
        queue_api.ListQueuesRequest(page_size=MAX_QUEUES, names_only=True)
    )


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


async def find_by_custom_id(context: Context, job_filter: job_api.JobFilter) -> list[types.Job]:
    """Return the jobs whose custom ID is the search text, which a scan may take long to reach."""
    if job_filter.search:
        exact = job_api.JobFilter(queue=job_filter.queue, custom_id=job_filter.search)
        with suppress(errors.PermissionDenied, errors.InvalidArgument):
            request = job_api.ListJobsRequest(filter=exact, page_size=10)
            return list((await context.admin.list_jobs(request)).jobs)
    return []


async def load_details(
    context: Context, reported: Sequence[queue_api.Queue], charted: Sequence[queue_api.Queue]
) -> Details:
    """Load the failures of the `reported` queues, and the charts of the busiest `charted` ones."""
    now_ms = context.info.now_at_ms
    default = "15m" if now_ms - context.info.started_at_ms < 15 * 60_000 else "1h"
    times = context.choice("range", charts.WINDOWS, default).times(now_ms)
    active = sorted(filter(_traffic, charted), key=_traffic, reverse=True)
    request = queue_api.GetQueueDetailsRequest(queues=[queue.queue for queue in reported])
    for queue in active[:_MAX_CHARTED_QUEUES]:
        request.metrics.add(queue=queue.queue, start_at_ms=times.start, step_ms=times.step)
    response = await context.admin.get_queue_details(request)
    activity = Activity(
        context.param("range") or default,
        times.step,
        charts.build(response.points, times),
        len(active) - len(request.metrics),
    )
    reports = [_report(queue, response.failures[queue.queue]) for queue in reported]
    more = "+" if response.workers.next_page_token else ""
    return Details(reports, activity, f"{response.workers.count:,}{more}")


def _report(queue: queue_api.Queue, failures: queue_api.QueueFailures) -> QueueReport:
    return QueueReport(
        queue,
        failures.latest_failure if failures.HasField("latest_failure") else None,
        failures.halting_job if failures.HasField("halting_job") else None,
        error_groups.combine(failures.recent_errors),
    )


def _traffic(queue: queue_api.Queue) -> int:
    return queue.totals.added + queue.totals.completed + queue.totals.failed + queue.recent.backlog
