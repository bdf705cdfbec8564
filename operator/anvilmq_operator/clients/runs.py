"""Looks up the state of a run, and whether it is blocked."""

from collections.abc import Collection
from typing import Final, NamedTuple

from anvilmq import errors
from anvilmq.admin import Admin
from anvilmq_operator.clients.rpc import Brokers
from anvilmq_operator.plan import blockers
from anvilmq_operator.plan.diagnoses import Diagnosis
from anvilmq_operator.plan.runs import steps
from anvilmq_proto.v1 import flow_service_pb2, job_service_pb2, types_pb2

MAX_SUSPECTS: Final = 10
"""Number of a flow's jobs to look up."""
MAX_WARNINGS: Final = 20
MAX_CHILDREN: Final = 1_000
"""The most children of one node that the broker returns."""


class Inspection(NamedTuple):
    """The state of a run. A run that no longer exists counts as finished.

    `queue` is the queue of the job that was inspected.
    """

    is_finished: bool
    blocker: Diagnosis | None = None
    slot_wait: str = ""
    queue: str = ""


async def summaries(
    brokers: Brokers, namespace: str, ids: list[str]
) -> dict[str, flow_service_pb2.FlowSummary]:
    """Return the summaries of those flows that exist. Raises AnvilError."""
    request = flow_service_pb2.BatchGetFlowsRequest(flow_ids=ids)
    response = await brokers.call(namespace, Admin.batch_get_flows, request)
    return {flow.flow_id: flow for flow in response.flows}


async def unfinished_flow(
    brokers: Brokers, namespace: str, flow_id: str, max_children: int = 0
) -> flow_service_pb2.FlowTree | None:
    """Return a flow's tree, or None if the flow has finished or is gone. Raises AnvilError."""
    request = flow_service_pb2.GetFlowRequest(job_id=flow_id, max_children=max_children)
    try:
        response = await brokers.call(namespace, Admin.get_flow, request)
    except errors.NotFound:
        return None
    return None if response.root.job.finished_at_ms else response.root


async def inspect_job(
    brokers: Brokers, namespace: str, job_id: str, pooled: Collection[str]
) -> Inspection:
    """Inspect a single job. Raises AnvilError."""
    request = job_service_pb2.GetJobRequest(job_id=job_id, view=types_pb2.JOB_VIEW_FULL)
    try:
        job = (await brokers.call(namespace, Admin.get_job, request)).job
    except errors.NotFound:
        return Inspection(is_finished=True)
    return Inspection(bool(job.finished_at_ms), blockers.of(job, pooled), queue=job.queue)


async def inspect_flow(
    brokers: Brokers, namespace: str, flow_id: str, pooled: Collection[str]
) -> Inspection:
    """Inspect a flow, and return its first blocker. Raises AnvilError."""
    if (root := await unfinished_flow(brokers, namespace, flow_id)) is None:
        return Inspection(is_finished=True)
    for job_id in blockers.suspects(root)[:MAX_SUSPECTS]:
        if (inspection := await inspect_job(brokers, namespace, job_id, pooled)).blocker:
            return inspection
    return Inspection(is_finished=False, slot_wait=steps.awaited_slot(root))


async def flow_warnings(
    brokers: Brokers, namespace: str, root: flow_service_pb2.FlowTree
) -> list[str]:
    """Return the first few distinct warnings in the log of a flow's root job. Raises AnvilError."""
    # Only conditional steps, nested templates and clean-up steps cause warnings.
    can_have_warnings = any(
        child.step.conditional or child.step.template or child.step.cleanup
        for child in root.children
    )
    if not can_have_warnings:
        return []
    request = job_service_pb2.ListJobLogsRequest(job_id=root.job.job_id)
    log = await brokers.call(namespace, Admin.list_job_logs, request)
    warnings = dict.fromkeys(line.line for line in log.lines if line.level == "warning")
    return list(warnings)[:MAX_WARNINGS]
