"""Resets the failed steps of a saved run, and checks the completed steps that it keeps."""

import functools
from collections.abc import Iterable, Sequence

from anvilmq import errors
from anvilmq.admin import Admin
from anvilmq.management import retry_plans
from anvilmq.rpc.paging import all_pages
from anvilmq_cli import exits
from anvilmq_cli.context import Cli
from anvilmq_cli.local import edits, wrapping
from anvilmq_cli.local.flags import LocalFlags
from anvilmq_cli.local.plan import Plan
from anvilmq_cli.local.saved_runs import Record, SavedJob
from anvilmq_cli.local.starting import Request
from anvilmq_local import patterns, stubs
from anvilmq_operations.descriptions import flow_steps
from anvilmq_proto.v1 import types_pb2
from anvilmq_proto.v1.flow_service_pb2 import RetryFlowRequest
from anvilmq_proto.v1.job_service_pb2 import (
    GetJobRequest,
    JobFilter,
    ListJobsRequest,
    RetryJobRequest,
)


def check_options(
    cli: Cli, record: Record, request: Request, at_ms: int | None, flags: LocalFlags
) -> LocalFlags:
    """Return the flags to resume a run with. Raises UsageError for an option that cannot apply."""
    if at_ms not in (None, record.at_ms):
        raise exits.UsageError("--at", "a resumed run keeps its time; remove --at or --resume")
    if record.no_retry and not flags["no_retry"]:
        wrapping.note(cli.terminal, "the run started with --no-retry, which still applies")
        return flags | {"no_retry": True}
    if flags["no_retry"] and not record.no_retry and request.app is not None:
        problem = "the run started without it, so the app's handlers would still be retried"
        raise exits.UsageError("--no-retry", f"{problem}; remove --no-retry or --resume")
    return flags


async def reset(
    cli: Cli, admin: Admin, plan: Plan, record: Record, from_steps: Sequence[str]
) -> dict[str, str]:
    """Retry a saved run, and return the IDs of the completed jobs that it keeps, by their paths.

    No worker may be running yet. Raises UsageError.
    """
    try:
        root = (await admin.get_job(GetJobRequest(job_id=record.job_id))).job
        jobs = await _list_jobs(admin, root)
        warnings = await _retry(admin, root, _select(plan, jobs, from_steps))
    except errors.NotFound:
        problem = "the run's retention period has ended"
        raise exits.UsageError("--resume", f"{problem}; remove --resume to start again") from None
    except errors.FailedPrecondition as error:
        raise exits.UsageError("--resume", error.message) from None
    jobs = await _list_jobs(admin, root)
    kept = {
        path: job.job_id for path, job in jobs.items() if job.state == types_pb2.JOB_STATE_COMPLETED
    }
    kept_ids = set(kept.values())
    completed = [saved for job_id, saved in record.jobs.items() if job_id in kept_ids]
    _check_stubs(plan, completed)
    repeated = _distinct_paths(
        saved for job_id, saved in record.jobs.items() if job_id not in kept_ids
    )
    paths = [f"part of {path}" if path in repeated else path for path in _distinct_paths(completed)]
    if paths:
        wrapping.note(cli.terminal, f"resuming after {retry_plans.list_names(paths)}")
    else:
        wrapping.note(cli.terminal, "resuming from the start")
    for warning in dict.fromkeys([*warnings, *_edit_warnings(plan, completed)]):
        wrapping.warn(cli.terminal, warning)
    return kept


async def _list_jobs(admin: Admin, root: types_pb2.Job) -> dict[str, types_pb2.Job]:
    """Return the jobs below a flow's root by their paths, parents first."""
    if not root.flow_id:
        return {}
    # GetFlow would leave out some items of a large loop.
    request = ListJobsRequest(
        filter=JobFilter(flow_id=root.flow_id), oldest_first=True, skip_total=True, page_size=1_000
    )
    prefixes = {root.job_id: ""}
    jobs = {}
    async for page in all_pages(request, lambda: admin.list_jobs(request)):
        for job in page.jobs:
            if job.parent_ids and job.parent_ids[0] in prefixes:
                path = prefixes[job.parent_ids[0]] + job.node_key
                prefixes[job.job_id] = f"{path}."
                jobs[path] = job
    return jobs


def _select(
    plan: Plan, jobs: dict[str, types_pb2.Job], from_steps: Sequence[str]
) -> list[types_pb2.Job]:
    """Return the jobs that --from names and those inside them. Raises UsageError."""
    selected: dict[str, types_pb2.Job] = {}
    for name in from_steps:
        paths = [path for path in jobs if name in (path, patterns.without_indexes(path))]
        # A step inside a template that has not started has no job yet, but it will run anyway.
        if not paths and all(step.path != name for step in plan.steps):
            choices = stubs.list_paths(plan.steps)
            raise exits.UsageError("--from", f"the run has no step {name!r}; {choices}")
        selected |= {jobs[path].job_id: jobs[path] for path in paths}
    for job in jobs.values():
        if job.parent_ids[0] in selected:
            selected[job.job_id] = job
    return [job for job in jobs.values() if job.job_id in selected]


async def _retry(admin: Admin, root: types_pb2.Job, selected: list[types_pb2.Job]) -> list[str]:
    """Reset the selected jobs and the failed ones, and return the broker's warnings."""
    if not root.flow_id:
        await admin.retry_job(RetryJobRequest(job_id=root.job_id, reset_attempts=True, force=True))
        return []
    flow = await admin.get_flow(flow_steps.whole_flow(root.job_id))
    clean_up_ids = {
        step.job.job_id for step in flow_steps.descendants(flow.root) if step.node.step.cleanup
    }
    for job in selected:
        if job.parent_ids[0] in clean_up_ids:
            clean_up_ids.add(job.job_id)
    # The broker refuses a retry while a clean-up is in progress. A completed ordinary step goes
    # first, because it then holds the clean-up back even if a failed step fails again at once.
    first = [
        job
        for job in selected
        if job.state == types_pb2.JOB_STATE_COMPLETED and job.job_id not in clean_up_ids
    ]
    warnings = await _retry_jobs(admin, first)
    request = RetryFlowRequest(flow_id=root.job_id, reset_attempts=True, force=True)
    warnings += (await admin.retry_flow(request)).warnings
    return warnings + await _retry_jobs(admin, selected)


async def _retry_jobs(admin: Admin, jobs: Iterable[types_pb2.Job]) -> list[str]:
    """Reset each of the jobs that an earlier retry has not reset or deleted."""
    warnings: list[str] = []
    for job in jobs:
        try:
            current = (await admin.get_job(GetJobRequest(job_id=job.job_id))).job
        except errors.NotFound:
            continue
        is_skipped = job.finish_reason in flow_steps.SKIP_REASONS
        if current.finished_at_ms == job.finished_at_ms and not is_skipped:
            request = RetryJobRequest(job_id=job.job_id, reset_attempts=True, force=True)
            warnings += (await admin.retry_job(request)).warnings
    return warnings


def _check_stubs(plan: Plan, completed: Iterable[SavedJob]) -> None:
    """Raise UsageError if a stub's result would pass for that of a real step."""
    paths = _distinct_paths(
        job for job in completed if job.is_stubbed and plan.stubs.find(job.names) is None
    )
    if paths:
        options = " ".join(f"--from {path}" for path in paths)
        raise exits.UsageError(
            "--resume",
            f"the run has a stub's result for {retry_plans.list_names(paths)}; "
            f"give the same --stub, or run the real step with {options}",
        )


def _edit_warnings(plan: Plan, completed: Iterable[SavedJob]) -> list[str]:
    """Name the completed steps whose pod, request or stub has changed since they ran."""
    warnings = []
    # All the items of a loop have the same digest, which is costly to compute.
    current_digest = functools.cache(functools.partial(edits.job_digest, plan))
    for job in completed:
        stub = plan.stubs.find(job.names)
        if current_digest((job.queue, job.names.job_name), stub) != job.digest:
            path = _step_path(job)
            change = "was edited" if stub is None else "got another stub"
            warnings.append(
                f"step {path} {change} after it completed, and keeps its result; "
                f"to run it again, add --from {path}"
            )
    return warnings


def _step_path(job: SavedJob) -> str:
    return patterns.without_indexes(job.names.path)


def _distinct_paths(jobs: Iterable[SavedJob]) -> list[str]:
    return list(dict.fromkeys(map(_step_path, jobs)))
