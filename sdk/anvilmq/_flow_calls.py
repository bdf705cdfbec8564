"""The calls about flows, on the I/O loop: built, and made again when that is safe. What is read of them: flows.py."""

from __future__ import annotations

import secrets
from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING, Any, Final, NamedTuple, cast

import msgspec

from anvilmq import _words, errors
from anvilmq._transport import method
from anvilmq.handles import get_job
from anvilmq.jobs import Spec, no_spec, require_children
from anvilmq_proto.v1 import flow_service_pb2 as pb
from anvilmq_proto.v1 import flow_template_service_pb2 as templates
from anvilmq_proto.v1 import receipt_service_pb2, types_pb2

if TYPE_CHECKING:
    from google.protobuf.internal.containers import RepeatedCompositeFieldContainer

    from anvilmq._producer.client import Client
    from anvilmq.jobs import JobRef

FLOW_S: Final = 30.0
MAX_TREES: Final = 100
_OWN_KEY: Final = "anvilmq:"
"""Begins the key of a root that was given none: with a key an add can be repeated over a break."""
_OWN_KEY_TTL_MS: Final = 600_000

_ADD: Final = method("FlowService", "AddFlow", pb.AddFlowRequest, pb.AddFlowResponse)
_ADD_BULK: Final = method("FlowService", "AddFlowBulk", pb.AddFlowBulkRequest, pb.AddFlowBulkResponse)
_MERGE: Final = method("FlowService", "AddFlowMerge", pb.AddFlowMergeRequest, pb.AddFlowMergeResponse)
_GET: Final = method("FlowService", "GetFlow", pb.GetFlowRequest, pb.GetFlowResponse)
_CHILDREN: Final = method("FlowService", "GetChildrenValues", pb.GetChildrenValuesRequest, pb.GetChildrenValuesResponse)
_RETRY: Final = method("FlowService", "RetryFlow", pb.RetryFlowRequest, pb.RetryFlowResponse)
_CANCEL: Final = method("FlowService", "CancelFlow", pb.CancelFlowRequest, pb.CancelFlowResponse)
_RUN: Final = method(
    "FlowTemplateService", "RunFlowTemplate", templates.RunFlowTemplateRequest, templates.RunFlowTemplateResponse
)
_GET_RECEIPT: Final = method(
    "ReceiptService", "GetReceipt", receipt_service_pb2.GetReceiptRequest, receipt_service_pb2.GetReceiptResponse
)


class AddedFlow(NamedTuple):
    """A flow that was added, or met."""

    flow_id: str
    existing: bool


# --------------------------------------------------------------------------------------------------------- adding


async def add(client: Client, request: pb.AddFlowRequest, timeout_s: float) -> AddedFlow:
    """Add one tree. Over breaks of the connection, for its root has a key."""
    is_own = _give_key(request.root.job)
    try:
        answer = await client.call(_ADD, request, timeout_s=timeout_s)
    except errors.IdempotencyKeyReused as error:
        if error.metadata.get("same_request") != "true":
            raise
        # With a key of our own only this call can have added it, in a try whose answer was lost.
        return AddedFlow(error.metadata["flow_id"], not is_own)
    return AddedFlow(answer.flow_id, False)


async def add_bulk(client: Client, request: pb.AddFlowBulkRequest, timeout_s: float) -> list[AddedFlow]:
    """Add many trees, all or none."""
    are_own = [_give_key(root.job) for root in request.roots]
    try:
        answer = await client.call(_ADD_BULK, request, timeout_s=timeout_s)
    except errors.IdempotencyKeyReused as error:
        if error.metadata.get("same_request") != "true":
            raise
        found = [await _find(client, root.job) for root in request.roots]
        if "" in found:
            # Another call added some of them: this one added none.
            raise
        return [AddedFlow(flow_id, not is_own) for flow_id, is_own in zip(found, are_own, strict=True)]
    return [AddedFlow(flow.flow_id, False) for flow in answer.flows]


async def merge(client: Client, request: pb.AddFlowMergeRequest, timeout_s: float = FLOW_S) -> pb.AddFlowMergeResponse:
    """Add trees under a job. The keys of the children make it safe to repeat."""
    return await client.call(_MERGE, request, timeout_s=timeout_s)


async def run_template(
    client: Client, name: str, parameters: Mapping[str, Any], run_key: str | None, headers: Mapping[str, str] | None
) -> tuple[types_pb2.Job, bool]:
    """Run a template: the root, and whether an earlier call added the flow."""
    request = templates.RunFlowTemplateRequest(
        template=name,
        parameters_json=msgspec.json.encode(dict(parameters)).decode(),
        run_key=run_key or f"{_OWN_KEY}{secrets.token_hex(16)}",
        headers=headers or {},
    )
    answer = await client.call(_RUN, request, timeout_s=FLOW_S)
    return await get_job(client, answer.flow_id), answer.existing and run_key is not None


def flow_of(spec: Spec[Any]) -> pb.AddFlowRequest:
    """The request for a tree. TypeError for what is no spec, ValueError for a policy that is none."""
    request = pb.AddFlowRequest()
    _put_root(request.root, spec)
    return request


def flows_of(specs: Iterable[Spec[Any]]) -> pb.AddFlowBulkRequest:
    """The request for many trees. Raises as `flow_of`."""
    request = pb.AddFlowBulkRequest()
    for spec in specs:
        _put_root(request.roots.add(), spec)
    return request


def merge_by_key(under: JobRef[Any, Any], key: str, children: Mapping[str, Spec[Any]]) -> pb.AddFlowMergeRequest:
    """A merge under the job of that definition and key. TypeError for what are no specs, ValueError as `flow_of`."""
    target = pb.AddFlowMergeRequest.KeyTarget(queue=under.queue, name=under.name, idempotency_key=key)
    return _merge(pb.AddFlowMergeRequest(key=target), children)


def merge_under(lease: types_pb2.Lease, children: Mapping[str, Spec[Any]]) -> pb.AddFlowMergeRequest:
    """A merge under the job whose lease that is. Raises as `merge_by_key`."""
    return _merge(pb.AddFlowMergeRequest(lease=lease), children)


def _merge(request: pb.AddFlowMergeRequest, children: Mapping[str, Spec[Any]]) -> pb.AddFlowMergeRequest:
    require_children(children)
    _put_children(request.children, children)
    return request


# Each node is filled where it stays: one that is finished first is copied at each level above it, payload and all.


def _put_root(node: types_pb2.FlowNode, spec: Spec[Any]) -> None:
    if not isinstance(spec, Spec):
        raise no_spec(spec, "add_flow takes a spec")
    _put(node, spec)


def _put(node: types_pb2.FlowNode, spec: Spec[Any]) -> None:
    job = node.job
    job.MergeFromString(spec.job.spec)
    job.data = spec.job.data
    if spec.on_failure is not None:
        known = _words.words(types_pb2.ChildFailurePolicy)
        if spec.on_failure not in known:
            raise ValueError(f"on_failure: is one of {', '.join(known)}, not {spec.on_failure!r}")
        node.on_failure = cast("types_pb2.ChildFailurePolicy", known[spec.on_failure])
    if spec.children:
        _put_children(node.children, spec.children)


def _put_children(
    target: RepeatedCompositeFieldContainer[types_pb2.FlowNode], children: Mapping[str, Spec[Any]]
) -> None:
    for key, spec in children.items():
        node = target.add()
        node.key = key
        _put(node, spec)


def _give_key(job: types_pb2.JobSpec) -> bool:
    if job.idempotency_key:
        return False
    job.idempotency_key = f"{_OWN_KEY}{secrets.token_hex(16)}"
    if not job.policy.HasField("receipt_ttl_ms"):
        job.policy.receipt_ttl_ms = _OWN_KEY_TTL_MS
    return True


async def _find(client: Client, job: types_pb2.JobSpec) -> str:
    request = receipt_service_pb2.GetReceiptRequest(queue=job.queue, name=job.name, idempotency_key=job.idempotency_key)
    try:
        return (await client.call(_GET_RECEIPT, request)).receipt.job_id
    except errors.ReceiptNotFound:
        return ""


# -------------------------------------------------------------------------------------------------------- reading


async def get_tree(client: Client, flow_id: str, depth: int | None, max_children: int | None) -> pb.GetFlowResponse:
    """The tree of a flow as it is."""
    request = pb.GetFlowRequest(job_id=flow_id, from_root=True, depth=depth or 0, max_children=max_children or 0)
    return await client.call(_GET, request, timeout_s=FLOW_S)


async def get_children(client: Client, job_id: str) -> list[pb.ChildValue]:
    """The direct children of a job, in the order of adding."""
    request = pb.GetChildrenValuesRequest(job_id=job_id, page_size=1_000)
    found: list[pb.ChildValue] = []
    while True:
        page = await client.call(_CHILDREN, request, timeout_s=FLOW_S)
        found += page.children
        if not page.next_page_token:
            return found
        request.page_token = page.next_page_token


async def cancel(client: Client, flow_id: str, reason: str) -> int:
    """Cancel a flow; how many nodes that concerned."""
    answer = await client.call(_CANCEL, pb.CancelFlowRequest(flow_id=flow_id, reason=reason), timeout_s=FLOW_S)
    return answer.cancelled_count + answer.signalled_count


async def retry(client: Client, flow_id: str, *, reset_attempts: bool) -> int:
    """Retry what failed in a flow; how many nodes that were.

    One try: the second would find what the first one started, and answer another number.
    """
    request = pb.RetryFlowRequest(flow_id=flow_id, reset_attempts=reset_attempts)
    return (await client.transport().unary(_RETRY, request, timeout_s=FLOW_S)).retried_count
