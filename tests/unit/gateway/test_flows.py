"""FlowService requests, responses and error paths."""

from typing import Any

import pytest

from anvilmq_broker.domain import ids
from anvilmq_broker.domain.messages.flows import AddFlows, GetFlow, ListFlows, RetryFlow
from anvilmq_broker.domain.messages.jobs import DeleteJob, ListJobs, RetryJob
from anvilmq_broker.domain.state import ChildFailure, FinishReason, State
from anvilmq_broker.gateway.convert.digests import request_digest
from anvilmq_broker.gateway.limits import Limits
from anvilmq_proto.v1 import flow_service_pb2 as pb
from anvilmq_proto.v1 import job_service_pb2, types_pb2
from tests.support.clock import START_MS
from tests.support.rules import rule
from tests.unit.gateway.samples import JOB_ID, JOB_REF, TOKEN, node, spec

LEASE = types_pb2.Lease(job_id=JOB_ID, lease_token=TOKEN)


def job_id(number: int) -> str:
    return ids.encode(START_MS, number)


@rule("5.1")
async def test_tree_is_flattened_in_preorder_and_response_mirrors_it(harness) -> None:
    tree = node(
        node(node(), key="left", on_failure="CHILD_FAILURE_POLICY_FAIL_PARENT"),
        node(job=spec(queue="r")),
    )
    response = await harness.call("FlowService/AddFlow", pb.AddFlowRequest(root=tree))
    (nodes,) = harness.link.one(AddFlows).flows
    assert [(item.parent, item.key, item.on_failure, item.job.queue) for item in nodes] == [
        (-1, "", ChildFailure.IGNORE, "q"),
        (0, "left", ChildFailure.FAIL_PARENT, "q"),
        (1, "0", ChildFailure.IGNORE, "q"),
        (0, "1", ChildFailure.IGNORE, "r"),
    ]
    assert response.flow_id == response.root.job_id == job_id(1)
    assert [(item.key, item.job_id) for item in response.root.children] == [
        ("left", job_id(2)),
        ("1", job_id(4)),
    ]
    assert [(item.key, item.job_id) for item in response.root.children[0].children] == [
        ("0", job_id(3))
    ]


@rule("2.1")
async def test_keyed_nodes_get_digest_of_whole_request(start) -> None:
    digests = []
    for other in ("a", "b"):
        harness = await start()
        keyed = spec(idempotency_key="k", idempotency_mode="IDEMPOTENCY_MODE_RELEASE_ON_FINISH")
        tree = node(node(job=keyed), node(job=spec(name=other)))
        await harness.call("FlowService/AddFlow", pb.AddFlowRequest(root=tree))
        digests.append([item.job.digest for item in harness.link.one(AddFlows).flows[0]])
    assert [[bool(digest) for digest in tree] for tree in digests] == [[False, True, False]] * 2
    assert digests[0] != digests[1]


@rule("2.1")
async def test_flow_digest_equals_digest_of_its_message(harness) -> None:
    # FlowParser hashes a node field by field. Set every field, so that the test fails if the parser
    # omits one.
    plain = node(job=spec(data=b"", labels={"b": "2", "a": "1"}, priority=3))
    full = node(plain, node(), key="full", on_failure="CHILD_FAILURE_POLICY_FAIL_PARENT")
    assert {field.name for field, _ in full.ListFields()} == set(
        types_pb2.FlowNode.DESCRIPTOR.fields_by_name
    ) - {
        "call_digest",
        "graph",
        "template",
    }
    first, second, third = (
        node(
            full,
            node(key="other", on_failure=99),
            key="top",
            job=spec(data=b"x", idempotency_key=key, headers={"a": "b"}),
        )
        for key in "abc"
    )
    merge = pb.AddFlowMergeRequest(
        key={"queue": "q", "name": "n", "idempotency_key": "a"},
        children=[third, node(full, key="new")],
    )

    await harness.call("AddFlow", root=first)
    await harness.call("AddFlow", root=second)
    await harness.call("AddFlowMerge", merge)

    receipts = (await harness.call("ListReceipts", queue="q")).receipts
    assert [stored.digest for stored in receipts] == [
        request_digest(sent).hex() for sent in (first, second, merge)
    ]


@rule("5.1")
@pytest.mark.parametrize(
    ("tree", "field"),
    [
        (
            node(node(), node(node(job=spec(priority=-1)))),
            "root.children[1].children[0].job.priority",
        ),
        (node(node(job=None)), "root.children[0].job"),
        (node(on_failure="CHILD_FAILURE_POLICY_IGNORE"), "root.on_failure"),
        (node(node(key="a"), node(key="a")), "root.children[1].key"),
        (node(node(key="1"), node()), "root.children[1].key"),
        (node(node(key="a\n")), "root.children[0].key"),
    ],
)
async def test_invalid_node_error_has_full_path(
    harness, tree: types_pb2.FlowNode, field: str
) -> None:
    error = await harness.rejection("FlowService/AddFlow", pb.AddFlowRequest(root=tree))
    assert (error.reason, error.field) == ("INVALID_FIELD", field)
    error = await harness.rejection(
        "FlowService/AddFlowBulk", pb.AddFlowBulkRequest(roots=[node(), tree])
    )
    assert (error.metadata["index"], error.field) == ("1", field.replace("root", "roots[1]"))
    assert harness.link.sent == []


async def test_missing_root_and_oversized_bulk_are_rejected(start) -> None:
    harness = await start(limits=Limits(max_flow_bulk=2))
    assert (await harness.rejection("FlowService/AddFlow", pb.AddFlowRequest())).field == "root"
    error = await harness.rejection(
        "FlowService/AddFlowBulk", pb.AddFlowBulkRequest(roots=[node()] * 3)
    )
    assert (error.reason, error.metadata["limit"]) == ("BATCH_TOO_LARGE", "2")
    assert (
        await harness.rejection("FlowService/AddFlowBulk", pb.AddFlowBulkRequest())
    ).field == "roots"


@rule("5.5")
async def test_bulk_error_has_index_of_rejected_flow(harness) -> None:
    keyed = node(node(job=spec(idempotency_key="k")))
    response = await harness.call("AddFlowBulk", roots=[keyed, node()])
    assert [flow.flow_id for flow in response.flows] == [job_id(1), job_id(3)]
    error = await harness.rejection("AddFlowBulk", roots=[node(), keyed])
    assert (error.reason, error.metadata["index"]) == ("IDEMPOTENCY_KEY_REUSED", "1")


@rule("5.5")
async def test_merge_finds_parent_by_key_or_lease(harness) -> None:
    await harness.call("AddFlow", root=node(job=spec(idempotency_key="k")))
    key = {"queue": "q", "name": "n", "idempotency_key": "k"}
    response = await harness.call(
        "AddFlowMerge", key=key, children=[node(node(), key="a"), node(key="b")]
    )
    assert (response.flow_id, response.target_job_id, response.target_state) == (
        JOB_ID,
        JOB_ID,
        State.WAITING_CHILDREN,
    )
    assert [(child.key, child.job_id) for child in response.children] == [
        ("a", job_id(2)),
        ("b", job_id(4)),
    ]
    assert [(child.key, child.job_id) for child in response.children[0].children] == [
        ("0", job_id(3))
    ]

    (running,) = await harness.claim()
    lease = {"job_id": running.job_id, "lease_token": running.lease_token}
    response = await harness.call("AddFlowMerge", lease=lease, children=[node(key="c")])
    assert (response.flow_id, response.target_job_id, response.target_state) == (
        JOB_ID,
        running.job_id,
        State.ACTIVE,
    )


@rule("5.5")
@pytest.mark.parametrize(
    ("fields", "field"),
    [
        ({"children": [node(key="a")]}, "key"),
        ({"lease": LEASE, "children": [node(key="a"), node()]}, "children[1].key"),
        (
            {"lease": LEASE, "children": [node(node(job=spec(name="")), key="a")]},
            "children[0].children[0].job.name",
        ),
    ],
)
async def test_merge_with_missing_fields_is_rejected(
    harness, fields: dict[str, Any], field: str
) -> None:
    error = await harness.rejection("FlowService/AddFlowMerge", pb.AddFlowMergeRequest(**fields))
    assert (error.reason, error.field) == ("INVALID_FIELD", field)
    assert harness.link.sent == []


@rule("5.8")
async def test_rejected_flows_are_counted_by_reason(harness) -> None:
    await harness.rejection("FlowService/AddFlow", pb.AddFlowRequest())
    too_deep = node()
    for _ in range(10):
        too_deep = node(too_deep)
    await harness.rejection("AddFlow", root=too_deep)
    await harness.rejection("AddFlowBulk", roots=[too_deep])
    await harness.rejection("FlowService/AddFlowMerge", pb.AddFlowMergeRequest())
    await harness.rejection("FlowService/GetFlow", pb.GetFlowRequest())
    (family,) = (
        item for item in harness.telemetry.snapshot() if item.name == "anvilmq_flows_rejected_total"
    )
    assert {sample.labels[0]: sample.value for sample in family.samples} == {
        "invalid_field": 2,
        "flow_too_deep": 2,
    }


@rule("5.4")
async def test_children_report_their_result_or_error(harness) -> None:
    await harness.call("AddFlow", root=node(node(), node(), node(), node()))
    first, second, _ = await harness.claim(3)
    await harness.settle(first, result=b"1")
    await harness.settle(second, "FAIL", non_retryable=True, error={"type": "E", "message": "m"})
    await harness.call("CancelJob", job_id=job_id(5), reason="late")

    pages = await harness.pages("GetChildrenValues", job_id=JOB_ID)

    completed, failed, active, cancelled = (child for page in pages for child in page.children)
    assert (completed.value, completed.value_content_type, completed.HasField("error")) == (
        b"1",
        "application/json",
        False,
    )
    assert (failed.finish_reason, failed.error.type, failed.error.message) == (
        FinishReason.NON_RETRYABLE,
        "E",
        "m",
    )
    assert (cancelled.finish_reason, cancelled.error.message) == (
        FinishReason.CANCEL_REQUESTED,
        "late",
    )
    assert (active.state, active.value_content_type, active.HasField("error")) == (
        State.ACTIVE,
        "",
        False,
    )


@rule("5.1")
async def test_get_flow_returns_tree_and_counts(harness) -> None:
    await harness.call(
        "AddFlow",
        root=node(node(node(), node(), node(), key="a", on_failure=ChildFailure.BLOCK_PARENT)),
    )
    await harness.settle(*await harness.claim())

    await harness.call("GetFlow", job_id=JOB_ID)
    assert harness.link.one(GetFlow) == GetFlow(JOB_REF, False, 10, 100)
    response = await harness.call("GetFlow", job_id=job_id(4), from_root=True, max_children=1)

    (child,) = response.root.children
    assert child.truncated
    assert (child.job.flow_id, child.job.node_key, list(child.job.parent_ids)) == (
        JOB_ID,
        "a",
        [JOB_ID],
    )
    assert (child.job.child_count, child.job.pending_children, child.job.on_failure) == (
        3,
        2,
        ChildFailure.BLOCK_PARENT,
    )
    assert response.counts == types_pb2.JobCounts(waiting=2, waiting_children=2, completed=1)


async def test_batch_get_omits_malformed_ids_and_list_forwards_filters(harness) -> None:
    await harness.call("AddFlow", root=node(node(on_failure=ChildFailure.FAIL_PARENT)))
    await harness.settle(*await harness.claim(), "FAIL", non_retryable=True)

    (flow,) = (await harness.call("BatchGetFlows", flow_ids=[JOB_ID, "no id"])).flows
    assert (flow.flow_id, flow.state, flow.started_at_ms) == (JOB_ID, State.FAILED, START_MS)
    assert flow.finish_reason == FinishReason.CHILD_FAILED

    states = [State.COMPLETED, State.FAILED]
    await harness.call("ListFlows", queue="q", template="t", root_states=states, page_size=3)
    assert harness.link.one(ListFlows) == ListFlows("q", "t", states, 3)


async def test_cancel_and_retry_flow(harness) -> None:
    await harness.call("AddFlow", root=node(node(), node()))
    await harness.claim()
    cancelled = await harness.call("CancelFlow", flow_id=JOB_ID, reason="why")
    assert (cancelled.cancelled_count, cancelled.signalled_count) == (2, 1)
    assert (await harness.job(JOB_ID)).finish_message == "why"

    assert (await harness.call("RetryFlow", flow_id=JOB_ID, reset_attempts=True)).retried_count == 2
    assert harness.link.one(RetryFlow) == RetryFlow(JOB_REF, True)
    for unknown in ("no id", job_id(99)):
        assert (await harness.rejection("CancelFlow", flow_id=unknown)).reason == "FLOW_NOT_FOUND"


@rule("1.5")
@rule("5.7")
async def test_retry_and_delete_job(harness) -> None:
    await harness.settle(*await harness.start_jobs())
    request = job_service_pb2.RetryJobRequest(job_id=JOB_ID, reset_attempts=True, force=True)
    assert (await harness.call("JobService/RetryJob", request)).state == State.WAITING
    assert harness.link.one(RetryJob) == RetryJob(JOB_REF, True, force=True)
    delete = job_service_pb2.DeleteJobRequest(job_id=JOB_ID, force=True, allow_missing=True)
    assert (await harness.call("JobService/DeleteJob", delete)).deleted_count == 1
    assert harness.link.one(DeleteJob) == DeleteJob(JOB_REF, True, True)
    delete.job_id = "no id"
    assert (await harness.call("JobService/DeleteJob", delete)).deleted_count == 0


@rule("5.5")
async def test_attempt_can_await_children(harness) -> None:
    await harness.call("AddFlow", root=node())
    (running,) = await harness.claim()
    await harness.call("AddFlowMerge", lease=LEASE, children=[node(key="a")])
    await harness.settle(running, "AWAIT_CHILDREN")
    assert (await harness.job(JOB_ID)).state == State.WAITING_CHILDREN


@rule("5.4")
async def test_delivery_includes_flow_fields(harness) -> None:
    await harness.call("AddFlow", root=node(node(node(), node(), node(), key="a")))
    for child, outcome in zip(await harness.claim(3), ("COMPLETE", "FAIL", "FAIL"), strict=True):
        await harness.settle(child, outcome, non_retryable=True)
    await harness.add()

    parent, plain = await harness.claim(2)
    assert (parent.flow_id, parent.node_key, parent.child_count, parent.failed_children) == (
        JOB_ID,
        "a",
        3,
        2,
    )
    assert plain.flow_id == ""


async def test_list_jobs_forwards_and_validates_flow_id(harness) -> None:
    request = job_service_pb2.ListJobsRequest(filter=job_service_pb2.JobFilter(flow_id=JOB_ID))
    await harness.call("JobService/ListJobs", request)
    assert harness.link.one(ListJobs).filter.flow == JOB_REF
    request.filter.flow_id = "no id"
    assert (await harness.rejection("JobService/ListJobs", request)).field == "filter.flow_id"
