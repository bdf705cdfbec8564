"""Describes the time that a job's run is for, in the zone that gives the run its date."""

from contextlib import suppress

from anvilmq import errors
from anvilmq.management import run_times
from anvilmq_dashboard.web.context import Context
from anvilmq_operations.descriptions import run_parameters
from anvilmq_proto.v1.flow_service_pb2 import RunTime
from anvilmq_proto.v1.scheduler_service_pb2 import ListTicksRequest
from anvilmq_proto.v1.types_pb2 import Job


async def of_run(context: Context, job: Job) -> str:
    """Return the time of a job's flow or tick, or "" if it has none."""
    flows = await run_parameters.fetch(context.admin, [job.flow_id]) if job.flow_id else []
    return run_times.by_flow(flows).get(job.flow_id) or await of_tick(context, job)


async def of_tick(context: Context, job: Job) -> str:
    """Return the time of a scheduled job. It is in UTC if the scheduler cannot be read."""
    if not job.tick_at_ms:
        return ""
    time = RunTime(at_ms=job.tick_at_ms)
    request = ListTicksRequest(
        name=job.scheduler, from_at_ms=job.tick_at_ms, to_at_ms=job.tick_at_ms + 1
    )
    with suppress(errors.NotFound, errors.PermissionDenied, errors.InvalidArgument):
        page = await context.admin.list_ticks(request)
        earlier_zone = page.ticks[0].time_zone if page.ticks else ""
        time.time_zone = earlier_zone or page.time_zone
    return run_times.describe(time)
