"""Names a nested step or item as `flow retry --done` and `flow logs` do."""

from anvilmq import errors
from anvilmq_dashboard.web.context import Context
from anvilmq_proto.v1 import job_service_pb2 as job_api
from anvilmq_proto.v1 import types_pb2 as types


async def step_path(context: Context, job: types.Job, loaded: dict[str, types.Job]) -> str:
    """Return a job's path in its flow, such as "regions.2.load". Add its ancestors to `loaded`."""
    if not job.parent_ids:
        return ""
    if (parent_id := job.parent_ids[0]) == job.flow_id:
        return job.node_key
    if parent_id not in loaded:
        try:
            response = await context.admin.get_job(job_api.GetJobRequest(job_id=parent_id))
            loaded[parent_id] = response.job
        except errors.JobNotFound, errors.PermissionDenied:
            return job.node_key
    return ".".join(
        filter(None, (await step_path(context, loaded[parent_id], loaded), job.node_key))
    )
