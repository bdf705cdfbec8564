"""Handlers for ListApprovals and DecideApproval."""

from anvilmq_broker.domain.messages.approvals import (
    DEFAULT_REJECT_REASON,
    Approval,
    ApprovalPage,
    DecideApproval,
    Decided,
    ListApprovals,
    StepData,
)
from anvilmq_broker.domain.messages.common import JobRef
from anvilmq_broker.gateway import limits, validate
from anvilmq_broker.gateway.context import Call, Context
from anvilmq_broker.gateway.convert.common import format_job_id, proto_enum, result_type
from anvilmq_broker.gateway.convert.flows import decision_message
from anvilmq_broker.gateway.errors import invalid
from anvilmq_broker.gateway.services.jobs import find_ref
from anvilmq_proto.v1 import flow_service_pb2 as pb


async def list_approvals(
    context: Context, call: Call, request: pb.ListApprovalsRequest
) -> pb.ListApprovalsResponse:
    """Return a page of the approvals that are waiting in the caller's queues."""
    query = ListApprovals(
        validate.queue(request.queue) if request.queue else "",
        await find_ref(context, call, request.job_id) if request.job_id else None,
        request.include_data,
        validate.page_size(request.page_size),
        context.pages.position(request, tuple[int, int]),
        call.allowed,
    )
    page = await context.query(query, ApprovalPage)
    return pb.ListApprovalsResponse(
        approvals=map(_approval_message, page.approvals),
        next_page_token=context.pages.token(request, page.next),
    )


async def decide_approval(
    context: Context, call: Call, request: pb.DecideApprovalRequest
) -> pb.DecideApprovalResponse:
    """Approve or reject a step."""
    if (choice := request.WhichOneof("verdict")) is None:
        raise invalid(
            "approve_json",
            "is required unless reject_reason is set; one of them must give the decision",
        )
    step = validate.text(request.step, "step", limits.MAX_REASON_BYTES)
    value = validate.json_text(
        request.approve_json or "true", "approve_json", limits.MAX_SIGNAL_BYTES
    )
    reason = (
        validate.text(request.reject_reason, "reject_reason", limits.MAX_REASON_BYTES)
        or DEFAULT_REJECT_REASON
    )
    started_at_ms = validate.instant(request.if_started_at_ms, "if_started_at_ms")
    ref = await find_ref(context, call, request.job_id)
    approved = choice == "approve_json"
    command = DecideApproval(
        ref,
        step,
        approved,
        value.encode(),
        reason,
        call.caller.token_name,
        started_at_ms,
        call.allowed,
    )
    result = await context.submit(command, Decided, call.source)
    return pb.DecideApprovalResponse(
        decision=decision_message(result.decision), existing=result.existing
    )


def _approval_message(approval: Approval) -> pb.Approval:
    step, root = approval.step, approval.root
    return pb.Approval(
        job_id=format_job_id(JobRef(step.number, step.created_ms)),
        step=approval.path,
        item_json=approval.item,
        queue=step.queue,
        flow_id=format_job_id(JobRef(root.number, root.created_ms)),
        flow_name=root.name,
        flow_labels=root.labels,
        started_at_ms=step.started_at_ms,
        expires_at_ms=step.expires_at_ms,
        inputs=map(_data_message, approval.inputs),
        next_steps=map(_data_message, approval.next_steps),
        truncated=approval.truncated,
    )


def _data_message(step: StepData) -> pb.StepData:
    return pb.StepData(
        step=step.name,
        job_id=format_job_id(step.ref),
        state=proto_enum(step.state),
        data=step.data,
        content_type=result_type(step.content_type),
        omitted=step.data is None,
    )
