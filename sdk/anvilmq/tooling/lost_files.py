"""Refuses a retry that needs files from a workspace that was deleted when its run succeeded.

A broker with the "safe_retries" feature makes this check itself, and a wider one. This module
protects the users of older brokers.
"""

from __future__ import annotations

from collections import defaultdict
from typing import TYPE_CHECKING, Final

from anvilmq import errors
from anvilmq.tooling import flow_steps, paging, pod_progress, proto_values, retry_plans
from anvilmq_proto.v1 import types_pb2 as types
from anvilmq_proto.v1.flow_service_pb2 import FlowTree, RetryFlowRequest
from anvilmq_proto.v1.job_service_pb2 import JobFilter, ListJobsRequest, RetryJobRequest
from anvilmq_proto.v1.system_service_pb2 import GetServerInfoRequest

if TYPE_CHECKING:
    from anvilmq.admin import Admin

_FEATURE: Final = "safe_retries"


async def check(
    admin: Admin, request: RetryFlowRequest | RetryJobRequest, *, retry_from: str
) -> None:
    """Refuse a retry that repeats some, but not all, of the steps that used a deleted workspace.

    The repeated steps would lack the files that the other steps wrote. The broker's dry run of the
    retry says which steps are repeated. If that list is unavailable, they are guessed from the
    flow's graph.

    Args:
        retry_from: A phrase such as "use --from", which the error puts before a suggested step.

    Raises:
        FailedPrecondition: The retry is refused.
    """
    is_job_retry = isinstance(request, RetryJobRequest)
    target_id = request.job_id if isinstance(request, RetryJobRequest) else request.flow_id
    try:
        if _FEATURE in (await admin.get_server_info(GetServerInfoRequest())).features:
            return
        planned_ids = await _completed_steps_in_plan(admin, request)
        if planned_ids is None and not is_job_retry:
            return  # The broker has no list, and a guess needs one job to start from.
        if planned_ids == set():
            return  # The retry repeats no completed step.
        root = (await admin.get_flow(flow_steps.whole_flow(target_id))).root
        job_ids_by_workspace = await _deleted_workspaces(admin, root)
    except errors.CallError:
        # An old broker or a limited token may refuse these reads, which must not block the retry.
        return
    steps = list(flow_steps.descendants(root))
    target_step = next((step for step in steps if step.job.job_id == target_id), None)
    if planned_ids is not None:
        repeated_ids = planned_ids
    elif target_step:
        repeated_ids = _guess_repeated(root, [*target_step.parents, target_step.name])
    else:
        return  # The target is not one of the flow's steps, so there is nothing to guess from.
    affected_ids = _jobs_of_partly_repeated_workspaces(job_ids_by_workspace, repeated_ids)
    if affected_ids:
        suggested_step = _last_step_that_repeats(affected_ids, root, steps)
        raise _lost_files_error(target_step, suggested_step, retry_from)


def _jobs_of_partly_repeated_workspaces(
    job_ids_by_workspace: list[set[str]], repeated_ids: set[str]
) -> set[str]:
    """Return all the job IDs of each workspace for which a retry repeats some jobs, but not all."""
    affected_ids: set[str] = set()
    for job_ids in job_ids_by_workspace:
        repeats_some = not job_ids.isdisjoint(repeated_ids)
        repeats_all = job_ids.issubset(repeated_ids)
        if repeats_some and not repeats_all:
            affected_ids |= job_ids
    return affected_ids


def _lost_files_error(
    retried_step: flow_steps.FlowStep | None,
    suggested_step: flow_steps.FlowStep | None,
    retry_from: str,
) -> errors.FailedPrecondition:
    """Return the error that refuses a retry. `retry_from` is a phrase such as "use --from"."""
    subject = f"the retry of {retried_step.path!r}" if retried_step else "the retry"
    problem = f"{subject} needs files from a workspace that was deleted when its run succeeded"
    remedy = "start a new run"
    if suggested_step:
        remedy += f", or {retry_from} {suggested_step.path}"
    return errors.FailedPrecondition(f"{problem}; {remedy}")


def _last_step_that_repeats(
    job_ids: set[str], root: FlowTree, steps: list[flow_steps.FlowStep]
) -> flow_steps.FlowStep | None:
    """Return the last step whose retry would repeat all of these jobs and recreate their files."""
    for step in reversed(steps):
        if job_ids <= _guess_repeated(root, [*step.parents, step.name]):
            return step
    return None


async def _completed_steps_in_plan(
    admin: Admin, request: RetryFlowRequest | RetryJobRequest
) -> set[str] | None:
    """Return the IDs of the completed steps that a retry repeats.

    Return None if the broker cannot list them.
    """
    try:
        plan = await retry_plans.fetch(admin, request)
    except errors.Unimplemented:
        return None
    if plan.truncated:
        return None
    # Leave out the root, which has no path, and the steps that the retry marks as done instead of
    # running them.
    steps_to_run = [step for step in plan.steps if step.path and not step.done]
    return {step.job_id for step in steps_to_run if retry_plans.has_completed(step)}


async def _deleted_workspaces(admin: Admin, root: FlowTree) -> list[set[str]]:
    """Return, for each deleted workspace in a flow, the IDs of the completed jobs that used it.

    A workspace is deleted when its owner, which is the flow or a nested run, completes.
    """
    flow_id = root.job.job_id
    users: defaultdict[str, set[str]] = defaultdict(set)
    completed: set[str] = set()
    selection = JobFilter(flow_id=flow_id, states=[types.JOB_STATE_COMPLETED])
    request = ListJobsRequest(
        filter=selection, view=types.JOB_VIEW_FULL, page_size=1_000, omit_payloads=True
    )
    async for page in paging.all_pages(request, lambda: admin.list_jobs(request)):
        for job in page.jobs:
            completed.add(job.job_id)
            if job.jobless:
                continue  # A graph, a loop or an approval runs no handler, so it writes no files.
            owner_id = pod_progress.workspace_owner(job.progress_json, flow_id)
            if owner_id:  # It is empty if the job used no workspace.
                users[owner_id].add(job.job_id)
    return [jobs for owner, jobs in users.items() if owner in completed]


def _guess_repeated(graph: FlowTree, path: list[str]) -> set[str]:
    """Guess the IDs of the jobs that a retry from one step repeats, without asking the broker.

    `path` has the names that lead from `graph` down to the step, and is empty for `graph` itself.
    The result covers the step, the steps after it in each enclosing graph, and all of their
    descendants.
    """
    if not path:
        return {node.job.job_id for node in proto_values.walk(graph)}
    step = next((child for child in graph.children if child.job.node_key == path[0]), None)
    if step is None:
        return set()
    jobs = _guess_repeated(step, path[1:])
    if not flow_steps.is_graph(graph):
        return jobs  # The children of a loop or a tree do not depend on each other.
    repeated_names = {path[0]}
    for later in flow_steps.in_running_order(graph):
        # Repeating an ordinary step also repeats all of the clean-up steps.
        cleans_up_again = later.node.step.cleanup and not step.step.cleanup
        if cleans_up_again or repeated_names.intersection(later.node.step.depends_on):
            repeated_names.add(later.name)
            jobs |= _guess_repeated(later.node, path=[])
    return jobs
