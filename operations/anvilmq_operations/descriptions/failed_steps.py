"""Finds the steps that explain why a run failed, including those that a time limit interrupted."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from itertools import batched
from typing import TYPE_CHECKING, Final

from anvilmq import errors
from anvilmq_proto.v1 import types_pb2 as types
from anvilmq_proto.v1.job_service_pb2 import GetJobRequest, JobFilter, ListJobsRequest

if TYPE_CHECKING:
    from anvilmq.admin import Admin

_TIME_LIMIT_REASONS: Final = (
    types.FINISH_REASON_DEADLINE_EXCEEDED,
    types.FINISH_REASON_CLEANUP_FAILED,
)
"""A graph fails with the second reason if its clean-up times out, or fails after a timeout."""
_MAX_LISTED_JOBS: Final = 1_000
_CONCURRENT_RUNS: Final = 10


def paths(jobs: Sequence[types.Job]) -> dict[str, str]:
    """Return the path of each job by its ID, such as "load.3.parse". A flow's root has no path.

    `jobs` must list parents before their children.
    """
    by_id: dict[str, str] = {}
    for job in jobs:
        if job.job_id != job.flow_id:
            parent_paths = [by_id[parent] for parent in job.parent_ids if by_id.get(parent)]
            by_id[job.job_id] = ".".join([*parent_paths, job.node_key])
    return by_id


def interrupted(jobs: Sequence[types.Job]) -> list[types.Job]:
    """Return the steps that had started, and were cancelled inside a graph that timed out.

    `jobs` must list parents before their children.
    """
    timed_out_ids = set()
    steps = []
    for job in jobs:
        is_inside = any(parent in timed_out_ids for parent in job.parent_ids)
        if is_inside or job.finish_reason in _TIME_LIMIT_REASONS:
            timed_out_ids.add(job.job_id)
        # A step stays active until its worker has stopped it, and one that hangs may never stop.
        is_cancelled = job.state == types.JOB_STATE_CANCELLED or (
            job.state == types.JOB_STATE_ACTIVE and job.cancel_requested
        )
        if is_inside and is_cancelled and _has_started(job):
            steps.append(job)
    return steps


def _has_started(job: types.Job) -> bool:
    """Return whether a job has started since its last retry, or an approval has begun to wait."""
    if job.jobless:
        return bool(job.started_at_ms) and not job.child_count
    return job.starts > job.starts_before_retry


async def fetch_labels(admin: Admin, roots: Sequence[types.Job]) -> dict[str, str]:
    """Return the path of the step that failed each failed run, by flow ID.

    After a timeout, the text is like "load.3 (time limit)". It is empty if no step is the cause.
    """
    failed = [root for root in roots if root.state == types.JOB_STATE_FAILED]
    labels: dict[str, str] = {}
    for batch in batched(failed, _CONCURRENT_RUNS, strict=False):
        texts = await asyncio.gather(*(_fetch_label(admin, root) for root in batch))
        labels.update(zip([root.job_id for root in batch], texts, strict=True))
    return labels


async def _fetch_label(admin: Admin, root: types.Job) -> str:
    chain = await _fetch_causes(admin, root)
    cause = chain[-1]
    path = paths(chain).get(cause.job_id, "")
    if cause.finish_reason not in _TIME_LIMIT_REASONS:
        return path
    states = [types.JOB_STATE_FAILED, types.JOB_STATE_CANCELLED, types.JOB_STATE_ACTIVE]
    request = ListJobsRequest(
        filter=JobFilter(flow_id=root.job_id, states=states),
        oldest_first=True,
        skip_total=True,
        page_size=_MAX_LISTED_JOBS,
    )
    jobs = (await admin.list_jobs(request)).jobs
    steps = interrupted(jobs)
    if steps:
        path = paths(jobs)[steps[0].job_id]
    if len(steps) > 1:
        path += " and others"
    return f"{path} (time limit)".lstrip()


async def _fetch_causes(admin: Admin, root: types.Job) -> list[types.Job]:
    """Return a failed root, the child that failed it, and so on, as far as they can be read."""
    chain = [root]
    while chain[-1].state == types.JOB_STATE_FAILED and chain[-1].caused_by_job_id:
        request = GetJobRequest(job_id=chain[-1].caused_by_job_id, view=types.JOB_VIEW_BASIC)
        try:
            cause = (await admin.get_job(request)).job
        except errors.NotFound, errors.PermissionDenied:
            break
        if chain[-1].job_id not in cause.parent_ids:
            break
        chain.append(cause)
    return chain
