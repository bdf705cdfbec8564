"""Loads the times, result and logs that a flow's page shows beside its steps."""

import asyncio
from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple

from anvilmq import errors
from anvilmq.management import run_times
from anvilmq.rpc import proto_values
from anvilmq_dashboard.pages import flow_templates, lookups
from anvilmq_dashboard.web.context import Context
from anvilmq_dashboard.web.step_paths import step_path
from anvilmq_operations.descriptions import (
    failed_steps,
    flow_steps,
    run_parameters,
    workspace_expiry,
)
from anvilmq_proto.v1 import job_service_pb2 as job_api
from anvilmq_proto.v1 import types_pb2 as types
from anvilmq_proto.v1.flow_service_pb2 import GetFlowResponse

_MAX_FAILED_LOGS: Final = 3
_MAX_WAITING_QUEUES: Final = 5


class Log(NamedTuple):
    job: types.Job
    path: str
    lines: Sequence[types.JobLogLine]


class RunDetails(NamedTuple):
    """The details that a flow's page shows beside its steps.

    Attributes:
        root: The job at the top of the page, with its result.
        time: The time that the run is for, as text.
        logs: The logs of the first failed jobs.
        files_expire_ms: When the workspace of an unsuccessful run expires, or 0.
        waiting: One waiting job from each of the run's first queues, with its reason.
        interrupted: The steps and items that were cancelled after they had started.
    """

    root: types.Job
    template: str
    can_run_again: bool
    time: str
    parameters: dict[str, str]
    started_at_ms: int
    version: str
    lacks_defaults: bool
    logs: list[Log]
    files_expire_ms: int
    waiting: list[types.Job]
    has_active_job: bool
    interrupted: list[flow_steps.FlowStep]


async def load(context: Context, flow: GetFlowResponse) -> RunDetails:
    """Collect a run's result, times and parameters, and the logs of its first failed jobs."""
    root = flow.root.job
    jobs = [node.job for node in proto_values.walk(flow.root)]
    if root.state == types.JOB_STATE_COMPLETED:
        # The flow's tree does not include the result.
        root = (await context.admin.get_job(job_api.GetJobRequest(job_id=root.job_id))).job
    failed = _failed_jobs_by_relevance(flow, cause_id=root.caused_by_job_id)
    started_at_ms = min((job.started_at_ms for job in jobs if job.started_at_ms), default=0)
    # Before release 0.6, a run did not record the default values of its template's parameters.
    lacks_defaults = bool(flow.template and not flow.defaults_json)
    failed_logs = await logs(context, failed[:_MAX_FAILED_LOGS], known=jobs)
    is_whole_run = not root.parent_ids  # The page can also show one part of a larger flow.
    is_finished_run = bool(root.finished_at_ms) and is_whole_run
    defaults = {
        f"{name} (default)": value
        for name, value in run_parameters.split(flow.defaults_json).items()
    }
    return RunDetails(
        root=root,
        template=flow.template,
        can_run_again=is_finished_run and await flow_templates.can_run(context, flow.template),
        time=run_times.describe(flow.run_time),
        parameters=run_parameters.split(flow.parameters_json) | defaults,
        started_at_ms=started_at_ms,
        version=flow.template_version,
        lacks_defaults=lacks_defaults,
        logs=failed_logs,
        files_expire_ms=await workspace_expiry.fetch_ms(context.admin, flow.root),
        waiting=await _load_waiting(context, jobs),
        has_active_job=flow.counts.active > 0,
        interrupted=[
            step
            for step in flow_steps.outline(flow.root, fold=False)
            if step.phase == "cancelled" and step.job.starts and not step.job.jobless
        ],
    )


async def _load_waiting(context: Context, jobs: Sequence[types.Job]) -> list[types.Job]:
    """Read some waiting jobs again, because the jobs of a tree do not say why they wait."""
    by_queue: dict[str, str] = {}
    for job in jobs:
        if job.state == types.JOB_STATE_WAITING and not job.jobless:
            by_queue.setdefault(job.queue, job.job_id)
    job_ids = list(by_queue.values())[:_MAX_WAITING_QUEUES]
    loaded = await asyncio.gather(*(lookups.find_job(context, job_id) for job_id in job_ids))
    return [job for job in loaded if job is not None and job.wait.reason]


def _failed_jobs_by_relevance(flow: GetFlowResponse, *, cause_id: str) -> list[types.Job]:
    """Return the flow's jobs that started and then failed, or that a time limit interrupted.

    The job `cause_id`, which made the run fail, comes first. Optional and clean-up steps come last.
    """
    nodes = list(proto_values.walk(flow.root))
    jobs = [node.job for node in nodes]
    unsuccessful = failed_steps.interrupted(jobs)
    unsuccessful += [job for job in jobs if job.state == types.JOB_STATE_FAILED]
    failed = [job for job in unsuccessful if job.starts > 0]
    secondary_ids = {node.job.job_id for node in nodes if node.step.optional or node.step.cleanup}
    # False sorts before True.
    return sorted(failed, key=lambda job: (job.job_id != cause_id, job.job_id in secondary_ids))


async def logs(
    context: Context, jobs: Sequence[types.Job], known: Iterable[types.Job] = ()
) -> list[Log]:
    """Return the logs of the jobs that still exist. `known` has other jobs of the flow that are
    already loaded.
    """
    loaded = {job.job_id: job for job in (*known, *jobs)}
    paths = [await step_path(context, job, loaded) for job in jobs]

    async def read(job: types.Job, path: str) -> Log | None:
        request = job_api.ListJobLogsRequest(job_id=job.job_id, page_size=1_000)
        try:
            lines = (await context.admin.list_job_logs(request)).lines
            if context.request.app.state.log_url:
                # The link to the viewer needs the job's attempts and its pod.
                job = (await context.admin.get_job(job_api.GetJobRequest(job_id=job.job_id))).job
        except errors.JobNotFound:
            return None
        return Log(job, path, lines)

    return [
        log for log in await asyncio.gather(*map(read, jobs, paths, strict=True)) if log is not None
    ]
