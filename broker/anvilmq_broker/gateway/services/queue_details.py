"""The QueueService handler that combines the reads which a monitoring page needs."""

import asyncio
from contextlib import suppress
from typing import Final

from anvilmq_broker.gateway.context import Call, Context
from anvilmq_broker.gateway.errors import Rejected, invalid
from anvilmq_broker.gateway.services import groups, jobs, queues, workers
from anvilmq_proto.v1 import job_service_pb2 as job_pb
from anvilmq_proto.v1 import queue_service_pb2 as pb
from anvilmq_proto.v1 import types_pb2 as types
from anvilmq_proto.v1.worker_service_pb2 import ListWorkersRequest

_MAX_QUEUES: Final = 20
_MAX_WORKERS: Final = 1_000
_MAX_ERROR_LENGTH: Final = 300
_RECENT_ERROR_SCAN: Final = 200
_RECENT_MS: Final = 5 * 60_000


async def get_queue_details(
    context: Context, call: Call, request: pb.GetQueueDetailsRequest
) -> pb.GetQueueDetailsResponse:
    """Return the failures and the metrics of several queues, and the number of workers."""
    for field in ("queues", "metrics"):
        if (count := len(getattr(request, field))) > _MAX_QUEUES:
            raise invalid(field, f"must have at most {_MAX_QUEUES} items, got {count}")
    for name in (*request.queues, *(metrics.queue for metrics in request.metrics)):
        call.caller.require(call.scopes, name)
    counting = ListWorkersRequest(page_size=_MAX_WORKERS, count_only=True)
    # Concurrent queries share their round trips to the engine.
    counted, failures, charts = await asyncio.gather(
        workers.list_workers(context, call, counting),
        asyncio.gather(*(_failures(context, call, name) for name in request.queues)),
        asyncio.gather(*(queues.get_queue_metrics(context, call, one) for one in request.metrics)),
    )
    return pb.GetQueueDetailsResponse(
        failures=dict(zip(request.queues, failures, strict=True)),
        points=[point for chart in charts for point in chart.points],
        workers=counted,
    )


async def _failures(context: Context, call: Call, name: str) -> pb.QueueFailures:
    queue = (await queues.get_queue(context, call, pb.GetQueueRequest(queue=name))).queue
    failures = pb.QueueFailures()
    filters = [job_pb.JobFilter(queue=name, retrying=True)]
    if queue.counts.failed:
        failed = job_pb.JobFilter(queue=name, states=[types.JOB_STATE_FAILED])
        latest = job_pb.ListJobsRequest(
            filter=failed, page_size=1, skip_total=True, by_finish_time=True
        )
        for job in (await jobs.list_jobs(context, call, latest)).jobs:
            failures.latest_failure.CopyFrom(job)
        if queue.recent.failed_attempts:
            failed.finished_after_at_ms = context.clock.wall_ms() - _RECENT_MS
            filters.append(failed)
    if queue.halted_group_count:
        halted = pb.ListGroupsRequest(queue=name, halted_only=True, page_size=1)
        for group in (await groups.list_groups(context, call, halted)).groups:
            halting = job_pb.GetJobRequest(job_id=group.halted_by_job_id, view=types.JOB_VIEW_BASIC)
            with suppress(Rejected):  # A group stays halted after its job is removed.
                failures.halting_job.CopyFrom((await jobs.get_job(context, call, halting)).job)
    for job_filter in filters:
        listing = job_pb.ListJobsRequest(
            filter=job_filter, group_errors=True, scan_limit=_RECENT_ERROR_SCAN
        )
        for errors in (await jobs.list_jobs(context, call, listing)).error_groups:
            del errors.queues[:], errors.names[:], errors.messages[:]
            errors.last_error = errors.last_error[:_MAX_ERROR_LENGTH]
            failures.recent_errors.append(errors)
    return failures
