"""The lists of flows and approvals, and the graph of one flow."""

import asyncio
from collections.abc import Sequence
from typing import Final

from starlette.responses import Response

from anvilmq.management import run_times
from anvilmq.rpc import proto_values
from anvilmq_dashboard.pages import lookups, run_details
from anvilmq_dashboard.presentation import flow_graph, formats, step_graph
from anvilmq_dashboard.web import filters
from anvilmq_dashboard.web.context import Context
from anvilmq_operations.descriptions import flow_steps, run_parameters
from anvilmq_proto.v1 import flow_service_pb2 as flow_api
from anvilmq_proto.v1 import job_service_pb2 as job_api
from anvilmq_proto.v1 import types_pb2 as types

_PAGE_SIZE: Final = 20
"""The page is short because the broker reads every job of a flow to count its states."""


async def index(context: Context) -> Response:
    """List the flows that match the filters in the URL."""
    is_running = context.param("state") == "running"
    is_awaiting = context.param("state") == "awaiting_approval"
    root_states: Sequence[types.JobState]
    if is_running:
        root_states = flow_steps.RUNNING_STATES
    elif is_awaiting:
        root_states = []  # This is not a job state, and has its own field in the request.
    else:
        root_states = filters.states(context)
    request = flow_api.ListFlowsRequest(
        queue=context.param("queue"),
        template=context.param("template"),
        root_states=root_states,
        created_after_at_ms=filters.instant_ms(context, "after"),
        created_before_at_ms=filters.instant_ms(context, "before"),
        awaiting_approval=is_awaiting,
        page_size=_PAGE_SIZE,
        page_token=context.param("page"),
    )
    page, queues = await asyncio.gather(
        context.admin.list_flows(request), lookups.list_queue_names(context)
    )
    flows = await run_parameters.fetch(context.admin, [root.job_id for root in page.roots])
    counts = {flow.flow_id: _counts_of_steps(flow) for flow in flows}
    labels = run_parameters.labels(flows)
    return context.render(
        "flows.html",
        page=page,
        counts=counts,
        labels=labels,
        times=run_times.by_flow(flows),
        queues=queues.queues,
    )


def _counts_of_steps(flow: flow_api.FlowSummary) -> types.JobCounts:
    """Count a flow's jobs by state, without the root of a graph, which is not a step."""
    counts = types.JobCounts()
    counts.CopyFrom(flow.counts)
    if flow.is_graph:
        state = formats.state_name(flow.state)
        setattr(counts, state, getattr(counts, state) - 1)
    return counts


async def approvals(context: Context) -> Response:
    request = flow_api.ListApprovalsRequest(
        queue=context.param("queue"), page_size=50, page_token=context.param("page")
    )
    page, queues = await asyncio.gather(
        context.admin.list_approvals(request), lookups.list_queue_names(context)
    )
    flow_ids = list({approval.flow_id for approval in page.approvals})
    flows = await run_parameters.fetch(context.admin, flow_ids)
    return context.render(
        "approvals.html",
        page=page,
        queues=queues.queues,
        labels=run_parameters.labels(flows),
        times=run_times.by_flow(flows),
    )


async def show(context: Context) -> Response:
    """Draw the part of a flow that starts at the job in the URL.

    A graph of steps or a loop has its own page. Any other flow is drawn as a tree of jobs, with the
    jobs that failed by themselves, and not because of a child, listed as the causes of a failure.
    """
    flow = await context.admin.get_flow(
        flow_api.GetFlowRequest(
            job_id=context.param("id"), depth=30, max_children=1_000, include_source=True
        )
    )
    run = await run_details.load(context, flow)
    if flow_steps.is_graph(flow.root) or flow.root.step.kind == flow_api.STEP_KIND_FOR_EACH:
        return await _show_graph(context, flow.root, run)
    nodes = list(proto_values.walk(flow.root))
    failed = (node.job for node in nodes if node.job.state == types.JOB_STATE_FAILED)
    return context.render(
        "flow.html",
        run=run,
        graph=flow_graph.lay_out(flow.root),
        counts=flow.counts,
        timeline=flow_graph.timeline(flow.root, context.info.now_at_ms),
        causes=[job for job in failed if job.finish_reason != types.FINISH_REASON_CHILD_FAILED],
        truncated=any(node.truncated for node in nodes),
    )


async def log(context: Context) -> Response:
    """Show the logs of a flow's jobs, in the order in which the jobs were added."""
    flow_id = context.param("id")
    request = job_api.ListJobsRequest(
        filter=job_api.JobFilter(flow_id=flow_id),
        oldest_first=True,
        skip_total=True,
        page_size=_PAGE_SIZE,
        page_token=context.param("page"),
    )
    page = await context.admin.list_jobs(request)
    logs = await run_details.logs(context, page.jobs)
    logs = [one for one in logs if one.job.starts or one.lines]
    return context.render("flow_log.html", flow_id=flow_id, page=page, logs=logs)


async def _show_graph(
    context: Context, root: flow_api.FlowTree, run: run_details.RunDetails
) -> Response:
    """Show a graph's steps or a loop's items on a timeline. Only a graph also gets a diagram."""
    if root.truncated:
        # The response hit its size limit, possibly because of the items of nested loops. Read only
        # the root's direct children instead, so that those items do not crowd them out.
        request = flow_api.GetFlowRequest(job_id=root.job.job_id, depth=2, max_children=1_000)
        root = (await context.admin.get_flow(request)).root
    steps = list(flow_steps.outline(root))
    # The diagram shows only the steps that are not inside a loop or a nested template.
    outermost_steps = [step for step in steps if not step.parents]
    root_step = flow_steps.FlowStep(root.job.node_key, root, after=())
    start_ms, length_ms = flow_steps.time_range(root, steps, context.info.now_at_ms)
    return context.render(
        "graph.html",
        run=run,
        root=root.job,
        steps=steps,
        top=root_step,
        flow_state=flow_steps.describe_flow(root),
        drawing=None if root_step.is_loop else step_graph.lay_out(outermost_steps),
        start_ms=start_ms,
        length_ms=length_ms,
        truncated=root.truncated,
    )
