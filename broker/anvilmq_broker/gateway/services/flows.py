"""FlowService handlers.

The caller must be authorized for the job that a request names. Reads omit nodes in unauthorized
queues, and a write that would affect such a node is rejected. The results of a job's children are
its input, so they are readable in any queue.
"""

import asyncio
from functools import partial
from typing import Any, Final

from msgspec.structs import replace

from anvilmq_broker.domain import ids
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.messages.common import JobRef
from anvilmq_broker.domain.messages.flows import (
    AddedFlows,
    AddFlows,
    CancelFlow,
    CancelledFlow,
    Child,
    ChildPage,
    FlowFound,
    FlowKey,
    FlowsFound,
    FlowSummary,
    GetChildren,
    GetFlow,
    GetFlows,
    ListFlows,
    MergedFlow,
    MergeFlow,
    NewNode,
)
from anvilmq_broker.domain.messages.jobs import JobPage
from anvilmq_broker.domain.state import State
from anvilmq_broker.gateway import limits, status, validate
from anvilmq_broker.gateway.context import Call, Context
from anvilmq_broker.gateway.convert.common import format_job_id, proto_enum, result_type
from anvilmq_broker.gateway.convert.flows import (
    FlowParser,
    added_nodes,
    counts_message,
    flow_tree_message,
)
from anvilmq_broker.gateway.convert.jobs import child_error_message, job_message
from anvilmq_broker.gateway.convert.run_times import run_time_message
from anvilmq_broker.gateway.convert.settlements import parse_lease
from anvilmq_broker.gateway.errors import Rejected, batch_too_large, invalid, required
from anvilmq_broker.gateway.services import jobs
from anvilmq_proto.v1 import flow_service_pb2 as pb
from anvilmq_proto.v1 import types_pb2

MAX_BATCH_GET_FLOWS: Final = 500
MAX_DEPTH: Final = 100
DEFAULT_DEPTH: Final = 10
DEFAULT_CHILDREN: Final = 100
MAX_CHILDREN: Final = 1_000
_SOURCES_PER_QUERY: Final = 10
"""Each flow's parameters can be as large as a payload."""
_FLOWS_PER_QUERY: Final = 50
"""A summary reads every node of its flow, so a long list of flows is split into several queries."""
_YIELD_NODES: Final = 200
"""A bulk add lets other calls run after it converts a flow with this many nodes."""


def parser_for(context: Context, call: Call) -> FlowParser:
    """Return a parser for one flow, which authorizes each queue for the caller."""
    return FlowParser(context.limits, context.shapes, partial(call.caller.require, call.scopes))


async def add_flow(context: Context, call: Call, request: pb.AddFlowRequest) -> pb.AddFlowResponse:
    """Add one flow."""
    if not request.HasField("root"):
        raise required("root")
    nodes = parser_for(context, call).read_root(request.root, "root")
    result = await context.submit(AddFlows([nodes], call.allowed), AddedFlows, call.source)
    return pb.AddFlowResponse(**_added(request.root, nodes, result.roots[0]))


async def add_flow_bulk(
    context: Context, call: Call, request: pb.AddFlowBulkRequest
) -> pb.AddFlowBulkResponse:
    """Add several flows atomically."""
    too_many_flows = partial(
        batch_too_large, remedy="send several smaller batches, or raise ANVILMQ_MAX_FLOW_BULK"
    )
    validate.batch(len(request.roots), "roots", context.limits.max_flow_bulk, too_many_flows)
    if (size := request.ByteSize()) > limits.MAX_BULK_BYTES:
        raise batch_too_large("roots", size, limits.MAX_BULK_BYTES, "bytes")
    flows: list[list[NewNode]] = []
    for index, root in enumerate(request.roots):
        try:
            flows.append(parser_for(context, call).read_root(root, f"roots[{index}]"))
        except Rejected as error:
            raise status.failure(error.rejection, index=index) from None
        await _yield_after(flows[-1])
    try:
        result = await context.submit(AddFlows(flows, call.allowed), AddedFlows, call.source)
    except Rejected as error:
        raise _bulk_error(error.rejection) from None
    response = pb.AddFlowBulkResponse()
    for root, nodes, first in zip(request.roots, flows, result.roots, strict=True):
        response.flows.add(**_added(root, nodes, first))
        await _yield_after(nodes)
    return response


async def _yield_after(nodes: list[NewNode]) -> None:
    if len(nodes) >= _YIELD_NODES:
        # Other RPCs need many event loop iterations to finish, and sleep(0) would give them only
        # one.
        await asyncio.sleep(0.001)


def _added(root: types_pb2.FlowNode, nodes: list[NewNode], first: JobRef) -> dict[str, Any]:
    """Return the response fields for a flow whose nodes are numbered consecutively from `first`."""
    job_ids = ids.encode_run(first.created_ms, first.number, len(nodes))
    (top,) = added_nodes(nodes, job_ids)
    return {"flow_id": job_ids[0], "root": top | {"key": root.key}}


def _bulk_error(rejection: Rejection) -> Exception:
    """Attribute an engine rejection to the flow that caused it, unless it applies to the whole
    request.
    """
    if rejection.reason in jobs.BATCH_LEVEL_REASONS:
        return Rejected(rejection)
    field = (
        rejection.field.replace("root", f"roots[{rejection.index}]", 1) if rejection.field else ""
    )
    return status.failure(replace(rejection, field=field), index=rejection.index)


async def add_flow_merge(
    context: Context, call: Call, request: pb.AddFlowMergeRequest
) -> pb.AddFlowMergeResponse:
    """Attach subtrees to an existing job."""
    key = lease = job = None
    match request.WhichOneof("target"):
        case "key":
            key = FlowKey(
                validate.queue(request.key.queue, "key.queue"),
                validate.name(request.key.name, "key.name"),
                validate.key(request.key.idempotency_key, "key.idempotency_key"),
            )
            call.caller.require(call.scopes, key.queue)
        case "lease":
            lease = parse_lease(request.lease)
        case "job_id":
            job = await jobs.find_ref(context, call, request.job_id)
        case _:
            raise invalid(
                "key",
                "is required unless lease or job_id is set; one of them must identify the parent job",
            )
    if request.children:
        validate.batch(len(request.children), "children", context.limits.max_flow_nodes)
    if request.call:
        _check_call(request)
    nodes = parser_for(context, call).read_merge(request)
    merge = MergeFlow(
        nodes, key, lease, call.allowed, request.call, job, request.cancel_with_caller
    )
    result = await context.submit(merge, MergedFlow, call.source)
    return pb.AddFlowMergeResponse(
        flow_id=format_job_id(result.flow),
        target_job_id=format_job_id(result.target),
        target_state=proto_enum(result.target_state),
        existing=result.existing,
        children=added_nodes(nodes, [format_job_id(ref) for ref in result.nodes]),
    )


def _check_call(request: pb.AddFlowMergeRequest) -> None:
    if not request.HasField("lease"):
        raise invalid("call", "requires a lease, because only a running job can call another")
    for index, child in enumerate(request.children):
        if child.on_failure:
            raise invalid(
                f"children[{index}].on_failure",
                "does not apply to a call; handle the error in the caller",
            )


async def get_flow(context: Context, call: Call, request: pb.GetFlowRequest) -> pb.GetFlowResponse:
    """Return a node and the descendants that the caller is authorized to read."""
    depth = validate.number(request.depth, "depth", 0, MAX_DEPTH) or DEFAULT_DEPTH
    children = (
        validate.number(request.max_children, "max_children", 0, MAX_CHILDREN) or DEFAULT_CHILDREN
    )
    ref = await jobs.find_ref(context, call, request.job_id)
    query = GetFlow(
        ref,
        request.from_root,
        depth,
        children,
        call.allowed,
        request.include_source,
        request.node_only,
        request.subtree_only,
    )
    result = await context.query(query, FlowFound)
    call.caller.require(call.scopes, result.root.job.queue)
    return pb.GetFlowResponse(
        root=flow_tree_message(result.root, context.clock.wall_ms()),
        counts=counts_message(result.counts),
        template=result.template,
        parameters_json=result.parameters_json,
        defaults_json=result.defaults_json,
        template_version=result.template_version,
        run_time=run_time_message(result.run_time_ms, result.time_zone),
    )


async def batch_get_flows(
    context: Context, call: Call, request: pb.BatchGetFlowsRequest
) -> pb.BatchGetFlowsResponse:
    """Return the state and node counts of several flows. Unknown IDs are omitted."""
    validate.batch(len(request.flow_ids), "flow_ids", MAX_BATCH_GET_FLOWS)
    decoded_ids = [
        decoded for flow_id in request.flow_ids if (decoded := ids.decode(flow_id)) is not None
    ]
    refs = [JobRef(number, created_ms) for created_ms, number in decoded_ids]
    summaries: list[FlowSummary] = []
    size = _SOURCES_PER_QUERY if request.include_source else _FLOWS_PER_QUERY
    for start in range(0, len(refs), size):
        query = GetFlows(refs[start : start + size], request.include_source, call.allowed)
        summaries += (await context.query(query, FlowsFound)).flows
    for summary in summaries:
        call.caller.require(call.scopes, summary.root.queue)
    now_ms = context.clock.wall_ms()
    return pb.BatchGetFlowsResponse(
        flows=[_summary_message(summary, now_ms) for summary in summaries]
    )


def _summary_message(summary: FlowSummary, now_ms: int) -> pb.FlowSummary:
    root = job_message(summary.root, now_ms, full=False)
    return pb.FlowSummary(
        flow_id=root.job_id,
        state=root.state,
        finish_reason=root.finish_reason,
        finish_message=root.finish_message,
        created_at_ms=root.created_at_ms,
        started_at_ms=summary.started_at_ms,
        finished_at_ms=root.finished_at_ms,
        counts=counts_message(summary.counts),
        is_graph=summary.root.is_control_node,
        waiting_approvals=root.waiting_approvals,
        template=summary.template,
        parameters=summary.parameters,
        defaults=summary.defaults,
        template_version=summary.template_version,
        run_time=run_time_message(summary.run_time_ms, summary.time_zone),
    )


async def get_children_values(
    context: Context, call: Call, request: pb.GetChildrenValuesRequest
) -> pb.GetChildrenValuesResponse:
    """Return a page of a job's direct children, with their states and results."""
    skip = validate.number(request.skip, "skip", 0, limits.MAX_INTEGER)
    limit = validate.number(request.limit, "limit", 0, limits.MAX_INTEGER) or limits.MAX_PAGE_SIZE
    states: set[int] = set(request.states)
    size = validate.page_size(request.page_size)
    after = context.pages.position(request, int) or 0
    ref = await jobs.find_ref(context, call, request.job_id)
    page = await context.query(GetChildren(ref, size, after), ChildPage)
    children = [child for child in page.children if not states or child.state in states]
    return pb.GetChildrenValuesResponse(
        children=[
            _child(child, with_value=not request.omit_values)
            for child in children[skip : skip + limit]
        ],
        skipped=min(skip, len(children)),
        next_page_token=context.pages.token(request, page.next),
    )


def _child(child: Child, *, with_value: bool) -> pb.ChildValue:
    message = pb.ChildValue(
        key=child.key,
        job_id=format_job_id(child.ref),
        queue=child.queue,
        name=child.name,
        state=proto_enum(child.state),
        custom_id=child.custom_id,
    )
    if child.state == State.COMPLETED:
        message.value = child.value if with_value else b""
        message.value_content_type = result_type(child.value_content_type)
    elif child.finish_reason:
        message.finish_reason = proto_enum(child.finish_reason)
        message.error.CopyFrom(child_error_message(child))
    return message


async def list_flows(
    context: Context, call: Call, request: pb.ListFlowsRequest
) -> pb.ListFlowsResponse:
    """Return a page of root jobs, newest first."""
    for index, state in enumerate(request.root_states):
        if int(state) not in set(State):
            raise invalid(f"root_states[{index}]", "must be a valid job state")
    query = ListFlows(
        validate.queue(request.queue) if request.queue else "",
        validate.queue(request.template, "template") if request.template else "",
        [State(state) for state in request.root_states],
        validate.page_size(request.page_size),
        context.pages.position(request, int),
        None if request.queue else call.allowed,
        request.awaiting_approval,
        validate.instant(request.created_after_at_ms, "created_after_at_ms"),
        validate.instant(request.created_before_at_ms, "created_before_at_ms"),
    )
    page = await context.query(query, JobPage)
    now_ms = context.clock.wall_ms()
    return pb.ListFlowsResponse(
        roots=[job_message(record, now_ms, full=False) for record in page.jobs],
        next_page_token=context.pages.token(request, page.next),
    )


async def cancel_flow(
    context: Context, call: Call, request: pb.CancelFlowRequest
) -> pb.CancelFlowResponse:
    """Cancel the unfinished nodes of a flow.

    Clean-up steps and compensation still run, unless `force` is set. `signalled_count` counts the
    nodes that are still stopping or waiting for clean-up.
    """
    reason = validate.text(request.reason, "reason", limits.MAX_REASON_BYTES)
    flow = await find_flow(context, call, request.flow_id)
    command = CancelFlow(flow, reason, call.allowed, request.force)
    result = await context.submit(command, CancelledFlow, call.source)
    return pb.CancelFlowResponse(cancelled_count=result.cancelled, signalled_count=result.signalled)


async def find_flow(context: Context, call: Call, flow_id: str) -> JobRef:
    """Resolve a flow ID, which is the job ID of the flow's root, and check that the caller may
    access that queue.
    """
    if not flow_id:
        raise required("flow_id")
    try:
        return await jobs.find_ref(context, call, flow_id)
    except Rejected as error:
        if error.rejection.reason != "JOB_NOT_FOUND":
            raise
        rejection = Rejection(
            "FLOW_NOT_FOUND",
            f"flow {flow_id[:64]!r} not found",
            "flow_id",
            {"flow_id": flow_id[:64]},
        )
        raise Rejected(rejection) from None
