"""Builds and sends flow requests. The coroutines run on the I/O loop."""

import functools
import logging
import secrets
from collections.abc import Iterable, Mapping, Sequence
from datetime import date
from typing import Any, Final, NamedTuple, Protocol, cast, runtime_checkable

import msgspec
from google.protobuf.internal.containers import RepeatedCompositeFieldContainer

from anvilmq import errors
from anvilmq._codec import checked
from anvilmq._jobs.specs import JobRef, Spec
from anvilmq._producer.client import Client
from anvilmq._transport import restarts
from anvilmq.admin import Admin
from anvilmq.handles import get_job
from anvilmq.management import retry_plans, run_times
from anvilmq.options import check_run_key
from anvilmq.rpc import proto_values
from anvilmq.rpc.paging import all_pages
from anvilmq_proto.v1 import flow_service_pb2 as pb
from anvilmq_proto.v1 import flow_template_service_pb2 as templates
from anvilmq_proto.v1 import receipt_service_pb2, types_pb2

FLOW_TIMEOUT_S: Final = 30.0
_GENERATED_KEY_PREFIX: Final = "anvilmq:"
"""Prefix of the idempotency keys that the SDK generates so that it can retry a request safely."""
_MAX_RESTART_GRACE_MS: Final = 3_600_000
_GENERATED_KEY_TTL_MS: Final = 600_000
_log: Final = logging.getLogger("anvilmq.flows")


@runtime_checkable
class CalledFlow(Protocol):
    """A `Graph` or a `Template`."""

    _specs: dict[str, Spec[Any]]

    def _put(self, node: types_pb2.FlowNode, specs: Sequence[Spec[Any]]) -> None: ...


class AddedFlow(NamedTuple):
    flow_id: str
    existing: bool


async def add(client: Client, request: pb.AddFlowRequest, timeout_s: float) -> AddedFlow:
    """Add a flow, retrying on connection errors."""
    key_generated = _ensure_key(request.root)
    try:
        response = await client.send(pb.AddFlowResponse, request, timeout_s)
    except errors.IdempotencyKeyReused as error:
        if error.metadata.get("same_request") != "true":
            raise
        # A generated key can only match this call's own earlier request, whose response was lost.
        # The flow's ID is that of its root, which the receipt has even if the flow has been
        # removed.
        return AddedFlow(error.metadata["flow_id"] or error.metadata["job_id"], not key_generated)
    return AddedFlow(response.flow_id, False)


async def add_bulk(
    client: Client, request: pb.AddFlowBulkRequest, timeout_s: float
) -> list[AddedFlow]:
    """Add several flows atomically, retrying on connection errors."""
    keys_generated = [_ensure_key(root) for root in request.roots]
    try:
        response = await client.send(pb.AddFlowBulkResponse, request, timeout_s)
    except errors.IdempotencyKeyReused as error:
        if error.metadata.get("same_request") != "true":
            raise
        results = [await _find_flow_id(client, root) for root in request.roots]
        if "" in results:
            # Only some of the flows exist, so another call added them and this one added nothing.
            raise
        return [
            AddedFlow(flow_id, not key_generated)
            for flow_id, key_generated in zip(results, keys_generated, strict=True)
        ]
    return [AddedFlow(flow.flow_id, False) for flow in response.flows]


async def merge(
    client: Client, request: pb.AddFlowMergeRequest, timeout_s: float = FLOW_TIMEOUT_S
) -> pb.AddFlowMergeResponse:
    """Add children to a job. The child keys make the request idempotent."""
    return await client.send(pb.AddFlowMergeResponse, request, timeout_s)


async def run_template(
    client: Client,
    name: str,
    params: Mapping[str, Any] | None,
    run_key: str | None,
    headers: Mapping[str, str] | None,
    at: date | None = None,
    time_zone: str = "",
) -> tuple[types_pb2.Job, bool]:
    """Run a template. Return the root job and whether the flow already existed.

    `run_key` is an idempotency key. If it is None, a random one is sent, so that a resend cannot
    start a second flow. `at` is the date or time that the run is for, and defaults to now.
    """
    check_run_key(run_key)
    request = templates.RunFlowTemplateRequest(
        template=name,
        parameters_json=msgspec.json.encode(dict(params or {})).decode(),
        run_key=run_key or f"{_GENERATED_KEY_PREFIX}{secrets.token_hex(16)}",
        headers=headers or {},
        run_time_ms=run_times.to_request_ms(at, time_zone),
        time_zone=time_zone,
    )
    response = await client.call(
        templates.RunFlowTemplateResponse, request, timeout_s=FLOW_TIMEOUT_S
    )
    # A generated key can match only a resent copy of this request, so the flow is still new to the
    # caller.
    already_existed = response.existing and run_key is not None
    return await get_job(client, response.flow_id), already_existed


def put_failure_policies(children: Iterable[types_pb2.FlowNode]) -> None:
    """Replace the broker's default policy with the SDK's, in these nodes and their descendants.

    The broker ignores a child's failure by default. Leaving "ignore" unset therefore gives the same
    request as a program that used that default, so the two match under one idempotency key.
    """
    for node in children:
        if not node.on_failure:
            node.on_failure = types_pb2.CHILD_FAILURE_POLICY_FAIL_PARENT
        elif node.on_failure == types_pb2.CHILD_FAILURE_POLICY_IGNORE:
            node.ClearField("on_failure")
        put_failure_policies(node.children)


def warn_about_repeats(root: Spec[Any]) -> None:
    """Log a warning if one spec object appears twice in a tree, because its author may expect it to
    run once.
    """
    seen, level = set[int](), [root]
    while level := [child for spec in level for child in spec.children.values()]:
        for spec in level:
            if id(spec) in seen:
                _warn_once(spec.ref.queue, spec.ref.name)
                return
            seen.add(id(spec))


@functools.lru_cache(maxsize=1_024)
def _warn_once(queue: str, name: str) -> None:
    remedy = "To run it once before several jobs, use the steps of a Graph."
    _log.warning(
        "spec_repeated: a spec of %s/%s appears twice in a tree, so its job runs twice. %s",
        queue,
        name,
        remedy,
    )


def merge_by_key(
    under: JobRef[Any, Any], key: str, children: Mapping[str, Spec[Any]]
) -> pb.AddFlowMergeRequest:
    """Build a request that adds children to the job with the given idempotency key."""
    target = pb.AddFlowMergeRequest.KeyTarget(
        queue=under.queue, name=under.name, idempotency_key=key
    )
    return _merge(pb.AddFlowMergeRequest(key=target), children)


def merge_under(
    lease: types_pb2.Lease, children: Mapping[str, Spec[Any]]
) -> pb.AddFlowMergeRequest:
    """Build a request that adds children to a running job, which is identified by its lease."""
    return _merge(pb.AddFlowMergeRequest(lease=lease), children)


def _merge(
    request: pb.AddFlowMergeRequest, children: Mapping[str, Spec[Any]]
) -> pb.AddFlowMergeRequest:
    _put_children(request.children, children)
    put_failure_policies(request.children)
    return request


def call_under(lease: types_pb2.Lease, callees: Mapping[str, Spec[Any]]) -> pb.AddFlowMergeRequest:
    """Build a request for a durable handler's call, whose failure goes to the handler."""
    request = pb.AddFlowMergeRequest(lease=lease, call=True)
    _put_children(request.children, callees)
    for callee in request.children:
        put_failure_policies(callee.children)
    return request


# Nodes are filled in place. Building the tree bottom-up would copy each payload once per level.


def put_tree(node: types_pb2.FlowNode, spec: Spec[Any]) -> None:
    """Fill in a node of a request with a job and its descendants."""
    job = node.job
    job.MergeFromString(spec.job.spec)
    job.data = spec.job.data
    if spec.on_failure is not None:
        known = proto_values.enum_values(types_pb2.ChildFailurePolicy)
        if spec.on_failure not in known:
            raise ValueError(
                f"on_failure: must be one of {', '.join(known)}, got {spec.on_failure!r}"
            )
        node.on_failure = cast("types_pb2.ChildFailurePolicy", known[spec.on_failure])
    if spec.children:
        _put_children(node.children, spec.children)


def _put_children(
    target: RepeatedCompositeFieldContainer[types_pb2.FlowNode], children: Mapping[str, Spec[Any]]
) -> None:
    for key, spec in children.items():
        node = target.add()
        node.key = key
        put_tree(node, spec)


def _ensure_key(root: types_pb2.FlowNode) -> bool:
    job = root.graph if root.HasField("graph") else root.job
    if job.idempotency_key:
        return False
    job.idempotency_key = f"{_GENERATED_KEY_PREFIX}{secrets.token_hex(16)}"
    if not job.policy.HasField("receipt_ttl_ms"):
        job.policy.receipt_ttl_ms = _GENERATED_KEY_TTL_MS
        if restarts.CALLER.get() is not None:
            # A running job can resend the request after a whole restart grace period.
            job.policy.receipt_ttl_ms += _MAX_RESTART_GRACE_MS
    return True


async def _find_flow_id(client: Client, root: types_pb2.FlowNode) -> str:
    job = root.graph if root.HasField("graph") else root.job
    steps = (*root.graph.steps, *root.graph.finally_steps)
    if not (
        queue := next((step.job.queue for step in steps if step.HasField("job")), root.job.queue)
    ):
        return ""  # Only the broker knows the queue of a graph that consists of templates.
    request = receipt_service_pb2.GetReceiptRequest(
        queue=queue, name=job.name, idempotency_key=job.idempotency_key
    )
    try:
        return (await client.call(receipt_service_pb2.GetReceiptResponse, request)).receipt.job_id
    except errors.ReceiptNotFound:
        return ""


async def get_tree(
    client: Client, flow_id: str, depth: int | None, max_children: int | None
) -> pb.GetFlowResponse:
    request = pb.GetFlowRequest(
        job_id=flow_id, from_root=True, depth=depth or 0, max_children=max_children or 0
    )
    return await client.call(pb.GetFlowResponse, request, timeout_s=FLOW_TIMEOUT_S)


async def get_children(client: Client, job_id: str) -> list[pb.ChildValue]:
    """Return all direct children of a job in the order they were added."""
    request = pb.GetChildrenValuesRequest(job_id=job_id, page_size=1_000)
    pages = all_pages(
        request,
        lambda: client.call(pb.GetChildrenValuesResponse, request, timeout_s=FLOW_TIMEOUT_S),
    )
    return [child async for page in pages for child in page.children]


def child_error(child: pb.ChildValue) -> errors.JobEnded:
    """Return the exception for a child that failed or was cancelled."""
    reason = proto_values.enum_name(types_pb2.FinishReason, child.finish_reason)
    detail = proto_values.error_text(child.error)
    if child.state == types_pb2.JOB_STATE_CANCELLED:
        text = f"child {child.key!r} was cancelled: {detail or reason}"
        return errors.JobCancelled(text, job_id=child.job_id, finish_reason=reason, attempts=0)
    return errors.JobFailed(
        f"child {child.key!r} failed ({reason}){': ' if detail else ''}{detail}",
        job_id=child.job_id,
        finish_reason=reason,
        attempts=0,
        error_type=child.error.type,
        error_message=child.error.message,
        error_stack=child.error.stack,
    )


async def cancel(client: Client, flow_id: str, reason: str, force: bool = False) -> int:
    """Cancel a flow and return the number of affected jobs."""
    response = await client.call(
        pb.CancelFlowResponse,
        pb.CancelFlowRequest(flow_id=flow_id, reason=reason, force=force),
        timeout_s=FLOW_TIMEOUT_S,
    )
    return response.cancelled_count + response.signalled_count


async def retry(
    client: Client,
    flow_id: str,
    reset_attempts: bool,
    done: str | Sequence[str] | Mapping[str, object] = "",
    result: object = ...,
    force: bool = False,
) -> int:
    """Retry a flow's failed jobs and return their number.

    `done` names the failed steps to record as completed instead, and `result` is the result to
    record, or `...` for none. The request is sent only once, because a repeat would report a
    different count.
    """
    request = _retry_request(flow_id, done, result)
    request.reset_attempts = reset_attempts
    request.force = force
    response = await Admin(client.transport()).retry_flow(request)
    for warning in response.warnings:
        _log.warning("retry_warning: flow %s: %s", flow_id, warning)
    return response.retried_count


async def plan_retry(
    client: Client, flow_id: str, done: str | Sequence[str] | Mapping[str, object], result: object
) -> pb.PlanRetryResponse:
    """Ask the broker which jobs `retry` would reset, without changing the flow.

    `done` names the failed steps to record as completed, and `result` is the result to record, or
    `...` for none.
    """
    return await retry_plans.fetch(Admin(client.transport()), _retry_request(flow_id, done, result))


def _retry_request(
    flow_id: str, done: str | Sequence[str] | Mapping[str, object], result: object
) -> pb.RetryFlowRequest:
    """Build the request to retry a flow.

    `done` names the steps to record as completed. `result` is `...` if it was omitted, because None
    is a valid result.
    """
    request = pb.RetryFlowRequest(flow_id=flow_id)
    if isinstance(done, Mapping):
        if result is not ...:
            raise TypeError("result: cannot be combined with a mapping in done; put it there")
        results = {name: _result_json(value, f"done[{name!r}]") for name, value in done.items()}
        retry_plans.set_done(request, list(results), results)
        return request
    if done:
        retry_plans.set_done(request, [done] if isinstance(done, str) else done)
    if result is not ...:
        request.done_result_json = _result_json(result, "result")
    return request


def _result_json(value: object, argument: str) -> str:
    if isinstance(value, bytes | bytearray | memoryview):
        raise TypeError(f"{argument}: must be a JSON value, got bytes; decode them first")
    encoded, _ = checked.encode_untyped(value)
    return encoded.decode()
