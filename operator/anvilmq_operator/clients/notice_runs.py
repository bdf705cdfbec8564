"""Asks a broker about the runs that a notice names, and finds the runs that cannot progress."""

from collections.abc import Iterable, Mapping
from functools import partial
from typing import Final, NamedTuple

from anvilmq import errors
from anvilmq.admin import Admin
from anvilmq.rpc.paging import all_pages
from anvilmq_monitoring import health
from anvilmq_operations.descriptions import flow_steps, workspace_expiry
from anvilmq_operator import model
from anvilmq_operator.clients import runs
from anvilmq_operator.clients.rpc import Brokers
from anvilmq_operator.errors import KubeError
from anvilmq_operator.plan.diagnoses import Diagnosis
from anvilmq_operator.plan.notices import notice_bodies
from anvilmq_operator.reasons import Reason
from anvilmq_proto.v1 import flow_service_pb2, job_service_pb2, queue_service_pb2, types_pb2

_MAX_QUEUES: Final = 20
_JOBS_PER_QUEUE: Final = 100
_MAX_STUCK: Final = 50
"""These limit the cost of one search. It takes the oldest jobs, so that each search finds the same
ones.
"""


class StuckRun(NamedTuple):
    """A run with a job that has no worker, or that its worker reports as blocked."""

    flow_id: str
    cause: Diagnosis
    job: types_pb2.Job


async def describe(
    brokers: Brokers, namespace: str, run_ids: Iterable[str]
) -> dict[str, notice_bodies.RunDetails]:
    """Fetch the details of runs for a notice, by ID. Runs that no longer exist are left out.

    A notice must not wait for a broker, so any other error ends the loop with the runs that were
    fetched so far.
    """
    described = {}
    for run_id in run_ids:
        try:
            described[run_id] = await _describe(brokers, namespace, run_id)
        except errors.NotFound:
            continue
        except errors.AnvilError, KubeError:
            break
    return described


async def _describe(brokers: Brokers, namespace: str, run_id: str) -> notice_bodies.RunDetails:
    """Describe a run, which is either a single job or a flow. A flow has the ID of its root job."""
    job = await _get_job(brokers, namespace, run_id)
    if not job.flow_id:
        return notice_bodies.describe_job(job)
    request = flow_steps.whole_flow(run_id)
    request.include_source = True  # Also return the run's template and parameters.
    flow = await brokers.call(namespace, Admin.get_flow, request)
    files_expire_ms = await brokers.run(
        namespace, "GetJob", lambda admin: workspace_expiry.fetch_ms(admin, flow.root)
    )
    return notice_bodies.describe_flow(flow, files_expire_ms)


async def find_stuck(
    brokers: Brokers, namespace: str, flow_runs: Mapping[str, model.Key]
) -> dict[model.Key, StuckRun]:
    """Return a stuck run for each FlowRun or template that has one. Raises AnvilError or KubeError.

    A run is stuck if one of its jobs has no worker, or is blocked. A worker reports an active job
    as blocked when it makes no progress, as when its pod cannot start. Only queues with such jobs
    are searched, so a healthy namespace costs one call.

    Args:
        flow_runs: The key of each FlowRun, by its flow ID. A flow without a FlowRun is reported
            under the key of its template. Runs that a scheduler started are ignored.
    """
    candidates = await _find_candidate_jobs(brokers, namespace, flow_runs)
    stuck = {}
    for key, job in candidates.items():
        # `inspect_job` does not report a missing worker for the queues in `pooled`, because a
        # WorkerPool should start one. Leave it empty, to detect a WorkerPool that fails to do so.
        inspection = await runs.inspect_job(brokers, namespace, job.job_id, pooled=())
        cause = inspection.blocker
        if cause is None:
            continue
        # `_find_candidate_jobs` returns an active job only if its worker reports it as blocked.
        is_blocked = job.state == types_pb2.JOB_STATE_ACTIVE
        if cause.reason == Reason.NO_WORKER or is_blocked:
            stuck[key] = StuckRun(job.flow_id, cause, job)
    return stuck


async def find_unsuccessful(brokers: Brokers, namespace: str, flow_ids: set[str]) -> set[str]:
    """Return the flows that have failed or been cancelled. Raises AnvilError or KubeError."""
    if not flow_ids:
        return set()
    request = flow_service_pb2.BatchGetFlowsRequest(flow_ids=flow_ids)
    response = await brokers.call(namespace, Admin.batch_get_flows, request)
    states = (types_pb2.JOB_STATE_FAILED, types_pb2.JOB_STATE_CANCELLED)
    return {flow.flow_id for flow in response.flows if flow.state in states}


async def _find_candidate_jobs(
    brokers: Brokers, namespace: str, flow_runs: Mapping[str, model.Key]
) -> dict[model.Key, types_pb2.Job]:
    """Return one job that may be stuck for each FlowRun or template, up to _MAX_STUCK in all.

    `flow_runs` maps flow IDs to FlowRuns. A job whose flow has no FlowRun is listed under the
    flow's template. Jobs that a scheduler started, or that belong to no flow, are ignored.
    """
    candidates: dict[model.Key, types_pb2.Job] = {}
    for queue in await _troubled_queues(brokers, namespace):
        oldest_jobs = await _oldest_jobs(brokers, namespace, queue)
        jobs = [job for job in oldest_jobs if job.flow_id and not job.scheduler]
        flows_without_flow_run = {job.flow_id for job in jobs} - flow_runs.keys()
        templates = await _template_keys_by_flow(brokers, namespace, flows_without_flow_run)
        for job in jobs:
            key = flow_runs.get(job.flow_id) or templates.get(job.flow_id)
            if key is not None and len(candidates) < _MAX_STUCK:
                candidates.setdefault(key, job)
    return candidates


async def _troubled_queues(brokers: Brokers, namespace: str) -> list[queue_service_pb2.Queue]:
    """Return the first few queues that have waiting jobs and no worker, or a job that its worker
    reports as stuck.
    """
    request = queue_service_pb2.ListQueuesRequest(page_size=1_000, count_due_as_waiting=True)
    fetch = partial(brokers.call, namespace, Admin.list_queues, request)
    queues = [queue async for page in all_pages(request, fetch) for queue in page.queues]
    return [queue for queue in queues if _is_troubled(queue)][:_MAX_QUEUES]


def _is_troubled(queue: queue_service_pb2.Queue) -> bool:
    conditions = health.queue_conditions(queue)
    return "blocked" in conditions or "no_worker" in conditions


async def _oldest_jobs(
    brokers: Brokers, namespace: str, queue: queue_service_pb2.Queue
) -> list[types_pb2.Job]:
    """Return a queue's oldest blocked jobs if it has any, and otherwise its oldest waiting jobs."""
    # Blocked is not a state. A blocked job is an active job with a `blocked.reason`.
    state = types_pb2.JOB_STATE_ACTIVE if queue.blocked.job_id else types_pb2.JOB_STATE_WAITING
    request = job_service_pb2.ListJobsRequest(
        filter=job_service_pb2.JobFilter(queue=queue.queue, states=[state]),
        oldest_first=True,
        page_size=_JOBS_PER_QUEUE,
        skip_total=True,
    )
    page = await brokers.call(namespace, Admin.list_jobs, request)
    return [
        job for job in page.jobs if job.blocked.reason or job.state == types_pb2.JOB_STATE_WAITING
    ]


async def _template_keys_by_flow(
    brokers: Brokers, namespace: str, flow_ids: set[str]
) -> dict[str, model.Key]:
    """Map each flow ID to the key of its FlowTemplate. Flows without a template are left out."""
    if not flow_ids:
        return {}
    # `include_source` adds the name of each flow's template to the response.
    request = flow_service_pb2.BatchGetFlowsRequest(flow_ids=flow_ids, include_source=True)
    response = await brokers.call(namespace, Admin.batch_get_flows, request)
    flows = [flow for flow in response.flows if flow.template]
    return {
        flow.flow_id: model.Key(model.FLOW_TEMPLATE, namespace, flow.template) for flow in flows
    }


async def _get_job(brokers: Brokers, namespace: str, job_id: str) -> types_pb2.Job:
    request = job_service_pb2.GetJobRequest(job_id=job_id, view=types_pb2.JOB_VIEW_BASIC)
    return (await brokers.call(namespace, Admin.get_job, request)).job
