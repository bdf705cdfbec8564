"""Proposes to cancel a flow, or to stop a job or a flow without its clean-up."""

from collections.abc import Sequence
from functools import partial

from anvilmq.management.action_pages import ActionResult
from anvilmq_dashboard.actions import jobs, retries
from anvilmq_dashboard.actions.questions import Proposal
from anvilmq_dashboard.presentation import formats, outcomes
from anvilmq_dashboard.web.context import Context
from anvilmq_proto.v1 import flow_service_pb2 as flow_api
from anvilmq_proto.v1 import job_service_pb2 as job_api
from anvilmq_proto.v1 import types_pb2 as types


async def stop_job(context: Context, job: types.Job) -> Proposal[str]:
    async def apply() -> str:
        request = job_api.CancelJobRequest(
            job_id=job.job_id, reason=context.reason("Cancelled"), force=True
        )
        response = await context.admin.cancel_job(request)
        if response.ended_before:
            return "The job had already finished."
        if response.warnings:
            return f"Cancelled the job.{retries.warnings((), response.warnings)}"
        if response.signalled:
            return "Asked the job to stop without its compensation or clean-up."
        return "Cancelled the job without waiting for its compensation or clean-up."

    effect = (
        f"Job {jobs.name_of(job)} will be cancelled now. "
        "The rest of its compensation or clean-up will not run."
    )
    return Proposal(apply, effect, facts=_facts_of_stop(job) | {jobs.latest_retry(job)})


async def cancel_flow(context: Context) -> Proposal[str]:
    nodes = await jobs.load_nodes(context, context.param("id"))
    apply = partial(_cancel, context, nodes[0].job, force=False)
    return Proposal(apply, _describe_cancellation(nodes), facts=_retries_in(nodes))


async def stop_flow(context: Context) -> Proposal[str]:
    nodes = await jobs.load_nodes(context, context.param("id"))
    root = nodes[0].job
    effect = (
        "The flow will be cancelled now. The rest of its clean-up will not run, "
        "so resources may be left behind."
    )
    facts = _retries_in(nodes) | _facts_of_stop(root)
    return Proposal(partial(_cancel, context, root, force=True), effect, facts=facts)


def _facts_of_stop(job: types.Job) -> frozenset[str]:
    is_running = not (job.cancel_requested or job.finished_at_ms)
    return frozenset({f"{job.job_id} has not been cancelled"} if is_running else ())


def _retries_in(nodes: Sequence[flow_api.FlowTree]) -> frozenset[str]:
    """Return a flow's retries. Its own progress, such as new items, needs no new question."""
    return frozenset(jobs.latest_retry(node.job) for node in nodes if node.job.starts_before_retry)


async def _cancel(context: Context, root: types.Job, *, force: bool) -> str:
    request = flow_api.CancelFlowRequest(
        flow_id=root.job_id, reason=context.reason("Cancelled"), force=force
    )
    response = await context.admin.cancel_flow(request)
    result = ActionResult(changed=response.cancelled_count, signalled=response.signalled_count)
    if not result.processed:
        return "The flow had already finished."
    if not root.jobless:
        return outcomes.describe("cancel", result)
    # The counts of a graph include its root and its loops, which users do not see as jobs.
    if result.signalled:
        return "Asked the flow to stop. Its running steps continue until their handlers have ended."
    return "Cancelled the flow."


def _describe_cancellation(nodes: Sequence[flow_api.FlowTree]) -> str:
    flow = jobs.name_of(nodes[0].job)
    if any(node.step.cleanup for node in nodes):
        return (
            f"The unfinished steps of {flow} will be cancelled, "
            "and then the clean-up steps will run."
        )
    # A graph or a loop is not a job of its own, unless it is waiting to start its steps.
    unfinished = [
        node
        for node in nodes
        if not node.job.finished_at_ms and not (node.job.jobless and node.children)
    ]
    noun = "unfinished step" if nodes[0].job.jobless else "unfinished job"
    bound = "At least " if any(node.truncated for node in nodes) else ""
    return (
        f"{bound}{formats.plural(len(unfinished), noun)} of {flow} will be cancelled. "
        "So will any that the flow adds meanwhile."
    )
