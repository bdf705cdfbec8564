"""Says why a job or a run has not finished, using only calls that the produce scope allows."""

from typing import Final

from anvilmq import errors
from anvilmq.admin import Admin
from anvilmq.management import job_reasons
from anvilmq.rpc import proto_values
from anvilmq.rpc.connection import SystemClock
from anvilmq_proto.v1 import job_service_pb2, types_pb2

_MAX_DEPTH: Final = 10
_WAITS_FOR_OTHERS: Final = (types_pb2.WAIT_REASON_STEPS, types_pb2.WAIT_REASON_CHILDREN)


async def explain(admin: Admin, job_id: str) -> dict[str, str] | None:
    """Return the reason why a job has not finished, for the response's `waiting` field.

    If the job waits for steps or children, follow the chain of the jobs that it waits for, and
    describe and identify the last one. Return None if the job that was asked about is itself
    running, has finished or cannot be read.
    """
    job = await _find(admin, job_id)
    if job is None:
        return None
    for _ in range(_MAX_DEPTH):
        if job.wait.reason not in _WAITS_FOR_OTHERS or not job.wait.holder_job_id:
            break
        inner = await _find(admin, job.wait.holder_job_id)
        if inner is None:
            break
        job = inner

    if job.blocked.reason:
        reason = "blocked"
        message = job_reasons.describe_blocked(job.blocked)
    elif job.wait.reason:
        reason = proto_values.enum_name(types_pb2.WaitReason, job.wait.reason)
        message = job_reasons.explain_wait(job, SystemClock().now_ms())
    elif job.job_id != job_id:  # The job that was asked about waits for this running one.
        reason = "running"
        message = "it is running"
    else:
        return None
    if job.job_id == job_id:
        return {"reason": reason, "message": message}
    return {"reason": reason, "message": message, "jobId": job.job_id, "step": job.node_key}


async def _find(admin: Admin, job_id: str) -> types_pb2.Job | None:
    """Return a job, unless it has finished or the caller cannot see it."""
    request = job_service_pb2.GetJobRequest(job_id=job_id, view=types_pb2.JOB_VIEW_BASIC)
    try:
        job = (await admin.get_job(request)).job
    except errors.NotFound, errors.PermissionDenied:
        return None
    return None if job.finished_at_ms else job
