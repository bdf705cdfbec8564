"""FlowService at the border: trees read and answered in their own shape, paths of what is wrong in them."""

from typing import Any

import pytest

from anvilmq_broker.domain import commands, ids
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.state import ChildFailure, FinishReason, State
from anvilmq_broker.gateway.convert.digests import request_digest
from anvilmq_broker.gateway.limits import Limits
from anvilmq_proto.v1 import flow_service_pb2 as pb
from anvilmq_proto.v1 import job_service_pb2, types_pb2, worker_service_pb2
from tests.support.clock import START_MS
from tests.support.rules import rule
from tests.unit.gateway.bundle import FLOW, JOB_ID, TOKEN, Bundle, delivery, record, spec

LEASE = types_pb2.Lease(job_id=JOB_ID, lease_token=TOKEN)


def node(*children: types_pb2.FlowNode, **fields: Any) -> types_pb2.FlowNode:
    """A node of the wire. fields: of the node, or `job`."""
    return types_pb2.FlowNode(**{"job": spec(), "children": list(children), **fields})


def job_id(number: int) -> str:
    return ids.encode(START_MS, number)


@rule("5.1")
async def test_a_tree_is_read_root_first_and_answered_in_its_shape() -> None:
    bundle = Bundle()
    tree = node(node(node(), key="left", on_failure="CHILD_FAILURE_POLICY_FAIL_PARENT"), node(job=spec(queue="r")))
    answer = await bundle.call("FlowService/AddFlow", pb.AddFlowRequest(root=tree))
    (nodes,) = bundle.broker.one(commands.AddFlows).flows
    assert [(it.parent, it.key, it.on_failure, it.job.queue) for it in nodes] == [
        (-1, "", ChildFailure.IGNORE, "q"),
        (0, "left", ChildFailure.FAIL_PARENT, "q"),
        (1, "0", ChildFailure.IGNORE, "q"),
        (0, "1", ChildFailure.IGNORE, "r"),
    ]
    assert answer.flow_id == answer.root.job_id == job_id(1)
    assert [(it.key, it.job_id) for it in answer.root.children] == [("left", job_id(2)), ("1", job_id(4))]
    assert [(it.key, it.job_id) for it in answer.root.children[0].children] == [("0", job_id(3))]


@rule("2.1")
async def test_keys_carry_the_digest_of_the_whole_request() -> None:
    digests = []
    for other in ("a", "b"):
        bundle = Bundle()
        keyed = spec(idempotency_key="k", idempotency_mode="IDEMPOTENCY_MODE_RELEASE_ON_FINISH")
        tree = node(node(job=keyed), node(job=spec(name=other)))
        await bundle.call("FlowService/AddFlow", pb.AddFlowRequest(root=tree))
        digests.append([it.job.digest for it in bundle.broker.one(commands.AddFlows).flows[0]])
    assert [[bool(digest) for digest in tree] for tree in digests] == [[False, True, False]] * 2
    assert digests[0] != digests[1]


@rule("2.1")
async def test_the_digest_of_a_tree_is_that_of_its_message() -> None:
    # Readers put its content together by themselves: no field of a node may be left out.
    plain = node(job=spec(data=b"", labels={"b": "2", "a": "1"}, priority=3))
    full = node(plain, node(), key="full", on_failure="CHILD_FAILURE_POLICY_FAIL_PARENT")
    assert len(full.ListFields()) == len(types_pb2.FlowNode.DESCRIPTOR.fields)
    keyed = spec(data=b"x", idempotency_key="k", headers={"a": "b"})
    root = node(full, node(key="other", on_failure=99), key="top", job=keyed)
    key = pb.AddFlowMergeRequest.KeyTarget(queue="q", name="n", idempotency_key="k")
    merge = pb.AddFlowMergeRequest(key=key, children=[root, full])
    wanted = [request_digest(it) for it in (root, root, merge)]
    bundle = Bundle()
    for _ in range(2):
        await bundle.call("FlowService/AddFlow", pb.AddFlowRequest(root=root))
    await bundle.call("FlowService/AddFlowMerge", merge)
    trees = [*(it.flows[0] for it in bundle.broker.of(commands.AddFlows)), bundle.broker.one(commands.MergeFlow).nodes]
    assert [[it.job.digest for it in tree if it.job.key] for tree in trees] == [[digest] for digest in wanted]


@rule("5.1")
@pytest.mark.parametrize(
    ("tree", "field"),
    [
        (node(node(), node(node(job=spec(priority=-1)))), "root.children[1].children[0].job.priority"),
        (node(node(job=None)), "root.children[0].job"),
        (node(on_failure="CHILD_FAILURE_POLICY_IGNORE"), "root.on_failure"),
        (node(node(key="a"), node(key="a")), "root.children[1].key"),
        (node(node(key="1"), node()), "root.children[1].key"),
        (node(node(key="a\n")), "root.children[0].key"),
    ],
)
async def test_what_is_wrong_in_a_tree_is_told_by_its_path(tree: types_pb2.FlowNode, field: str) -> None:
    bundle = Bundle()
    refused = await bundle.refusal("FlowService/AddFlow", pb.AddFlowRequest(root=tree))
    assert (refused.reason, refused.field) == ("INVALID_FIELD", field)
    refused = await bundle.refusal("FlowService/AddFlowBulk", pb.AddFlowBulkRequest(roots=[node(), tree]))
    assert (refused.metadata["index"], refused.field) == ("1", field.replace("root", "roots[1]"))
    assert bundle.broker.asked == []


async def test_a_request_without_a_tree_or_with_too_many_is_refused() -> None:
    bundle = Bundle(limits=Limits(max_flow_bulk=2))
    assert (await bundle.refusal("FlowService/AddFlow", pb.AddFlowRequest())).field == "root"
    refused = await bundle.refusal("FlowService/AddFlowBulk", pb.AddFlowBulkRequest(roots=[node()] * 3))
    assert (refused.reason, refused.metadata["limit"]) == ("BATCH_TOO_LARGE", "2")
    assert (await bundle.refusal("FlowService/AddFlowBulk", pb.AddFlowBulkRequest())).field == "roots"


@rule("5.5")
async def test_a_refused_bulk_names_its_tree() -> None:
    bundle = Bundle()
    bundle.broker.answers[commands.AddFlows] = Rejection(
        "IDEMPOTENCY_KEY_REUSED", "used", "root.children[0].job.idempotency_key", {"job_id": "j"}, index=1
    )
    refused = await bundle.refusal("FlowService/AddFlowBulk", pb.AddFlowBulkRequest(roots=[node(), node(node())]))
    assert (refused.reason, refused.metadata["index"]) == ("IDEMPOTENCY_KEY_REUSED", "1")
    answer = await Bundle().call("FlowService/AddFlowBulk", pb.AddFlowBulkRequest(roots=[node(node()), node()]))
    assert [it.flow_id for it in answer.flows] == [job_id(1), job_id(3)]


@rule("5.5")
async def test_a_merge_names_its_target_by_key_or_lease() -> None:
    bundle = Bundle()
    key = pb.AddFlowMergeRequest.KeyTarget(queue="q", name="n", idempotency_key="k")
    children = [node(node(), key="a"), node(key="b")]
    answer = await bundle.call("FlowService/AddFlowMerge", pb.AddFlowMergeRequest(key=key, children=children))
    await bundle.call("FlowService/AddFlowMerge", pb.AddFlowMergeRequest(lease=LEASE, children=children))
    first, second = bundle.broker.of(commands.MergeFlow)
    assert (first.key, first.lease) == (commands.FlowKey("q", "n", "k"), None)
    assert (second.key, second.lease) == (None, commands.LeaseRef(7, START_MS, TOKEN))
    assert [(it.parent, it.key) for it in first.nodes] == [(-1, "a"), (0, "0"), (-1, "b")]
    assert (answer.flow_id, answer.target_job_id, answer.target_state) == (JOB_ID, JOB_ID, 4)
    assert [(it.key, it.job_id) for it in answer.children] == [("a", job_id(20)), ("b", job_id(22))]
    assert answer.children[0].children[0].job_id == job_id(21)


@rule("5.5")
@pytest.mark.parametrize(
    ("fields", "field"),
    [
        ({"children": [node(key="a")]}, "key"),
        ({"lease": LEASE}, "children"),
        ({"lease": LEASE, "children": [node(key="a"), node()]}, "children[1].key"),
        ({"lease": LEASE, "children": [node(node(job=spec(name="")), key="a")]}, "children[0].children[0].job.name"),
    ],
)
async def test_a_merge_that_says_too_little_is_refused(fields: dict[str, Any], field: str) -> None:
    bundle = Bundle()
    refused = await bundle.refusal("FlowService/AddFlowMerge", pb.AddFlowMergeRequest(**fields))
    assert (refused.reason, refused.field) == ("INVALID_FIELD", field)
    assert bundle.broker.asked == []


@rule("5.8")
async def test_every_refused_add_of_flows_is_counted_by_its_reason() -> None:
    bundle = Bundle()
    await bundle.refusal("FlowService/AddFlow", pb.AddFlowRequest())
    bundle.broker.answers[commands.AddFlows] = Rejection("FLOW_TOO_DEEP", "deep")
    await bundle.refusal("FlowService/AddFlow", pb.AddFlowRequest(root=node()))
    await bundle.refusal("FlowService/AddFlowBulk", pb.AddFlowBulkRequest(roots=[node()]))
    await bundle.refusal("FlowService/AddFlowMerge", pb.AddFlowMergeRequest())
    await bundle.refusal("FlowService/GetFlow", pb.GetFlowRequest())
    (family,) = (it for it in bundle.telemetry.snapshot() if it.name == "anvilmq_flows_rejected_total")
    assert {sample.labels[0]: sample.value for sample in family.samples} == {"invalid_field": 2, "flow_too_deep": 2}


@rule("5.4")
async def test_a_childs_value_or_error_is_told() -> None:
    bundle = Bundle()
    child = commands.JobRef(8, START_MS)
    bundle.broker.answers[commands.GetChildren] = commands.ChildPage(
        [
            commands.Child("a", child, "q", "n", State.COMPLETED, b"1"),
            commands.Child("b", child, "q", "n", State.FAILED, b"", "", 2, "", commands.ErrorInfo("E", "m")),
            commands.Child("c", child, "q", "n", State.CANCELLED, b"", "", FinishReason.EXPIRED, "late"),
            commands.Child("d", child, "q", "n", State.ACTIVE),
        ],
        next=8,
    )
    answer = await bundle.call("FlowService/GetChildrenValues", pb.GetChildrenValuesRequest(job_id=JOB_ID))
    a, b, c, d = answer.children
    assert (a.value, a.value_content_type, a.HasField("error")) == (b"1", "application/json", False)
    assert (b.finish_reason, b.error.type, b.error.message) == (2, "E", "m")
    assert (c.finish_reason, c.error.message) == (FinishReason.EXPIRED, "late")
    assert (d.state, d.value_content_type, d.HasField("error")) == (State.ACTIVE, "", False)
    request = pb.GetChildrenValuesRequest(job_id=JOB_ID, page_token=answer.next_page_token)
    await bundle.call("FlowService/GetChildrenValues", request)
    assert [it.after for it in bundle.broker.of(commands.GetChildren)] == [0, 8]


@rule("5.1")
async def test_a_flow_is_shown_as_it_is() -> None:
    bundle = Bundle()
    place = commands.Node(FLOW, "a", [FLOW], ChildFailure.BLOCK_PARENT, 3, 1)
    below = commands.FlowTree(record(number=8, node=place, pending_children=2), truncated=True)
    bundle.broker.answers[commands.GetFlow] = commands.FlowFound(
        commands.FlowTree(record(node=commands.Node(FLOW)), [below]), {4: 2, 5: 1}
    )
    answer = await bundle.call("FlowService/GetFlow", pb.GetFlowRequest(job_id=JOB_ID, from_root=True))
    assert bundle.broker.one(commands.GetFlow) == commands.GetFlow(FLOW, True, 10, 100)
    child = answer.root.children[0]
    assert child.truncated
    assert (child.job.flow_id, child.job.node_key, list(child.job.parent_ids)) == (JOB_ID, "a", [JOB_ID])
    assert (child.job.child_count, child.job.pending_children, child.job.on_failure) == (3, 2, 4)
    assert answer.counts == types_pb2.JobCounts(waiting_children=2, completed=1)


async def test_flows_are_asked_for_by_id_and_ids_that_are_none_left_out() -> None:
    bundle = Bundle()
    bundle.broker.answers[commands.GetFlows] = commands.FlowsFound(
        [commands.FlowSummary(record(state=6, finish_reason=7, finish_message="child"), 5, {6: 1})]
    )
    answer = await bundle.call("FlowService/BatchGetFlows", pb.BatchGetFlowsRequest(flow_ids=[JOB_ID, "no id"]))
    assert bundle.broker.one(commands.GetFlows).flows == [FLOW]
    (found,) = answer.flows
    assert (found.flow_id, found.state, found.finish_reason, found.started_at_ms) == (JOB_ID, 6, 7, 5)
    request = pb.ListFlowsRequest(
        queue="q", template="t", root_states=["JOB_STATE_COMPLETED", "JOB_STATE_FAILED"], page_size=3
    )
    await bundle.call("FlowService/ListFlows", request)
    assert bundle.broker.one(commands.ListFlows) == commands.ListFlows("q", "t", [5, 6], 3)


async def test_a_flow_is_retried_or_cancelled_by_its_id() -> None:
    bundle = Bundle()
    retried = await bundle.call("FlowService/RetryFlow", pb.RetryFlowRequest(flow_id=JOB_ID, reset_attempts=True))
    cancelled = await bundle.call("FlowService/CancelFlow", pb.CancelFlowRequest(flow_id=JOB_ID, reason="why"))
    assert bundle.broker.one(commands.RetryFlow) == commands.RetryFlow(FLOW, True)
    assert bundle.broker.one(commands.CancelFlow) == commands.CancelFlow(FLOW, "why")
    assert (retried.retried_count, cancelled.cancelled_count, cancelled.signalled_count) == (1, 1, 1)
    for request in ("no id", ids.encode(1, 1)):
        bundle.broker.answers[commands.CancelFlow] = Rejection("FLOW_NOT_FOUND", "none", "flow_id", {"flow_id": "x"})
        refused = await bundle.refusal("FlowService/CancelFlow", pb.CancelFlowRequest(flow_id=request))
        assert refused.reason == "FLOW_NOT_FOUND"


@rule("1.5")
@rule("5.7")
async def test_a_job_is_retried_or_removed() -> None:
    bundle = Bundle()
    request = job_service_pb2.RetryJobRequest(job_id=JOB_ID, reset_attempts=True)
    assert (await bundle.call("JobService/RetryJob", request)).state == State.WAITING
    assert bundle.broker.one(commands.RetryJob) == commands.RetryJob(FLOW, True)
    gone = job_service_pb2.DeleteJobRequest(job_id=JOB_ID, force=True, allow_missing=True)
    assert (await bundle.call("JobService/DeleteJob", gone)).deleted_count == 1
    assert bundle.broker.one(commands.DeleteJob) == commands.DeleteJob(FLOW, True, True)
    gone.job_id = "no id"
    assert (await bundle.call("JobService/DeleteJob", gone)).deleted_count == 0


@rule("5.5")
async def test_an_attempt_may_wait_for_its_children() -> None:
    bundle = Bundle()
    item = worker_service_pb2.Settlement(job_id=JOB_ID, lease_token=TOKEN, outcome="SETTLE_OUTCOME_AWAIT_CHILDREN")
    await bundle.call("WorkerService/SettleJobs", worker_service_pb2.SettleJobsRequest(settlements=[item]))
    assert bundle.broker.one(commands.Settle).items == [commands.Settlement(7, START_MS, TOKEN, 4)]


@rule("5.4")
async def test_a_delivery_tells_its_place_in_a_flow() -> None:
    bundle = Bundle()
    place = commands.Node(FLOW, "a", [FLOW], 1, 3, 2)
    bundle.broker.answers[commands.Claim] = commands.Claimed([delivery(node=place), delivery(8)])
    worker = worker_service_pb2.WorkerIdentity(worker_id="w")
    request = worker_service_pb2.ClaimJobsRequest(worker=worker, queues=["q"], max_jobs=2)
    first, second = (await bundle.call("WorkerService/ClaimJobs", request)).deliveries
    assert (first.flow_id, first.node_key, first.child_count, first.failed_children) == (JOB_ID, "a", 3, 2)
    assert second.flow_id == ""


async def test_jobs_are_listed_by_flow() -> None:
    bundle = Bundle()
    request = job_service_pb2.ListJobsRequest(filter=job_service_pb2.JobFilter(flow_id=JOB_ID))
    await bundle.call("JobService/ListJobs", request)
    assert bundle.broker.one(commands.ListJobs).filter.flow == FLOW
    request.filter.flow_id = "no id"
    assert (await bundle.refusal("JobService/ListJobs", request)).field == "filter.flow_id"
