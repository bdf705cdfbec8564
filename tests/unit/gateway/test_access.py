"""Authorization of RPCs, batch items and listings."""

import asyncio
import hashlib
from contextlib import asynccontextmanager
from typing import Any

import pytest
from google.protobuf.message import Message

from anvilmq_broker.domain.messages.flows import ListFlows
from anvilmq_broker.domain.messages.jobs import CancelJob, ListJobs
from anvilmq_broker.domain.messages.schedulers import ListSchedulers
from anvilmq_broker.domain.messages.workers import ListWorkers
from anvilmq_broker.gateway.auth import access
from anvilmq_broker.gateway.auth.access import RULES, QueueCheck, Rule
from anvilmq_broker.gateway.auth.tokens import Caller, Tokens
from anvilmq_broker.gateway.methods import METHODS
from anvilmq_broker.gateway.rpc import HANDLERS
from anvilmq_broker.gateway.status import Failure
from anvilmq_common.tokens_file import SCOPES
from anvilmq_proto.v1 import (
    event_service_pb2,
    flow_service_pb2,
    flow_template_service_pb2,
    job_service_pb2,
    queue_service_pb2,
    receipt_service_pb2,
    scheduler_service_pb2,
    system_service_pb2,
    types_pb2,
    worker_service_pb2,
)
from tests.support.rules import rule
from tests.unit.gateway.harness import Streaming, run_loop
from tests.unit.gateway.samples import JOB_ID, OWNER_MESSAGE, TOKEN, node, spec, upsert

LEASE = types_pb2.Lease(job_id=JOB_ID, lease_token=TOKEN)
RECEIPT = {"queue": "q", "name": "n", "idempotency_key": "k"}
WORKER = worker_service_pb2.WorkerIdentity(worker_id="w")

CHILD = types_pb2.FlowNode(job=spec(), key="c")
TREE = types_pb2.FlowNode(job=spec(), children=[CHILD])
TWO_QUEUES = node(node(job=spec(queue="r")))

IN_QUEUE_Q: dict[str, Message] = {
    "JobService/AddJob": job_service_pb2.AddJobRequest(job=spec()),
    "JobService/AddJobBulk": job_service_pb2.AddJobBulkRequest(jobs=[spec()]),
    "JobService/GetJob": job_service_pb2.GetJobRequest(job_id=JOB_ID),
    "JobService/WaitJob": job_service_pb2.WaitJobRequest(job_id=JOB_ID),
    "JobService/ListJobs": job_service_pb2.ListJobsRequest(
        filter=job_service_pb2.JobFilter(queue="q")
    ),
    "JobService/ListJobLogs": job_service_pb2.ListJobLogsRequest(job_id=JOB_ID),
    "JobService/CancelJob": job_service_pb2.CancelJobRequest(job_id=JOB_ID, cascade=True),
    "JobService/RetryJob": job_service_pb2.RetryJobRequest(job_id=JOB_ID),
    "JobService/DeleteJob": job_service_pb2.DeleteJobRequest(job_id=JOB_ID),
    "JobService/UpdateJob": job_service_pb2.UpdateJobRequest(job_id=JOB_ID, priority=1),
    "JobService/SignalJob": job_service_pb2.SignalJobRequest(job_id=JOB_ID, name="go"),
    "JobService/RedriveJob": job_service_pb2.RedriveJobRequest(job_id=JOB_ID[:-1] + "2"),
    "JobService/PromoteJob": job_service_pb2.PromoteJobRequest(job_id=JOB_ID),
    "JobService/RetryJobs": job_service_pb2.RetryJobsRequest(filter={"queue": "q"}),
    "JobService/PromoteJobs": job_service_pb2.PromoteJobsRequest(filter={"queue": "q"}),
    "JobService/RedriveJobs": job_service_pb2.RedriveJobsRequest(filter={"queue": "q"}),
    "JobService/CancelJobs": job_service_pb2.CancelJobsRequest(filter={"queue": "q"}),
    "JobService/DeleteJobs": job_service_pb2.DeleteJobsRequest(
        filter={"queue": "q", "states": ["JOB_STATE_FAILED"]}
    ),
    "QueueService/DrainQueue": queue_service_pb2.DrainQueueRequest(queue="q"),
    "QueueService/CleanQueue": queue_service_pb2.CleanQueueRequest(
        queue="q", states=["JOB_STATE_FAILED"]
    ),
    "QueueService/ObliterateQueue": queue_service_pb2.ObliterateQueueRequest(
        queue="q", confirm="q"
    ),
    "FlowService/AddFlow": flow_service_pb2.AddFlowRequest(root=TREE),
    "FlowService/AddFlowBulk": flow_service_pb2.AddFlowBulkRequest(roots=[TREE]),
    "FlowService/AddFlowMerge": flow_service_pb2.AddFlowMergeRequest(
        key=flow_service_pb2.AddFlowMergeRequest.KeyTarget(
            queue="q", name="n", idempotency_key="k"
        ),
        children=[CHILD],
    ),
    "FlowService/GetFlow": flow_service_pb2.GetFlowRequest(job_id=JOB_ID),
    "FlowService/BatchGetFlows": flow_service_pb2.BatchGetFlowsRequest(flow_ids=[JOB_ID]),
    "FlowService/GetChildrenValues": flow_service_pb2.GetChildrenValuesRequest(job_id=JOB_ID),
    "FlowService/ListFlows": flow_service_pb2.ListFlowsRequest(queue="q"),
    "FlowService/ListApprovals": flow_service_pb2.ListApprovalsRequest(queue="q"),
    "FlowService/DecideApproval": flow_service_pb2.DecideApprovalRequest(
        job_id=JOB_ID, step="go", approve_json=""
    ),
    "FlowService/RetryFlow": flow_service_pb2.RetryFlowRequest(flow_id=JOB_ID),
    "FlowService/PlanRetry": flow_service_pb2.PlanRetryRequest(flow={"flow_id": JOB_ID}),
    "FlowService/CancelFlow": flow_service_pb2.CancelFlowRequest(flow_id=JOB_ID),
    "FlowTemplateService/UpsertFlowTemplate": flow_template_service_pb2.UpsertFlowTemplateRequest(
        template=flow_template_service_pb2.FlowTemplate(name="report", root=TREE)
    ),
    "FlowTemplateService/GetFlowTemplate": flow_template_service_pb2.GetFlowTemplateRequest(
        name="report"
    ),
    "FlowTemplateService/DeleteFlowTemplate": flow_template_service_pb2.DeleteFlowTemplateRequest(
        name="report"
    ),
    "FlowTemplateService/RunFlowTemplate": flow_template_service_pb2.RunFlowTemplateRequest(
        template="report"
    ),
    "QueueService/ListGroups": queue_service_pb2.ListGroupsRequest(queue="q"),
    "QueueService/GetGroup": queue_service_pb2.GetGroupRequest(queue="q", group_id="g"),
    "QueueService/UpdateGroup": queue_service_pb2.UpdateGroupRequest(queue="q", group_id="g"),
    "QueueService/PauseGroup": queue_service_pb2.PauseGroupRequest(queue="q", group_id="g"),
    "QueueService/ResumeGroup": queue_service_pb2.ResumeGroupRequest(queue="q", group_id="g"),
    "QueueService/GetDeduplication": queue_service_pb2.GetDeduplicationRequest(
        queue="q", deduplication_id="d"
    ),
    "QueueService/ReleaseDeduplication": queue_service_pb2.ReleaseDeduplicationRequest(
        queue="q", deduplication_id="d"
    ),
    "QueueService/GetQueue": queue_service_pb2.GetQueueRequest(queue="q"),
    "QueueService/UpdateQueue": queue_service_pb2.UpdateQueueRequest(queue="q"),
    "QueueService/ApplyQueue": queue_service_pb2.ApplyQueueRequest(queue="q"),
    "QueueService/ResetQueue": queue_service_pb2.ResetQueueRequest(queue="q"),
    "QueueService/PauseQueue": queue_service_pb2.PauseQueueRequest(queue="q"),
    "QueueService/ResumeQueue": queue_service_pb2.ResumeQueueRequest(queue="q"),
    "QueueService/RateLimitFor": queue_service_pb2.RateLimitForRequest(queue="q"),
    "QueueService/GetQueueMetrics": queue_service_pb2.GetQueueMetricsRequest(queue="q"),
    "QueueService/GetQueueDetails": queue_service_pb2.GetQueueDetailsRequest(queues=["q"]),
    "QueueService/GetQueueDemand": queue_service_pb2.GetQueueDemandRequest(queue="q"),
    "WorkerService/ClaimJobs": worker_service_pb2.ClaimJobsRequest(
        worker=WORKER, queues=["q"], max_jobs=1
    ),
    "WorkerService/ListWorkers": worker_service_pb2.ListWorkersRequest(queue="q"),
    "WorkerService/DrainWorker": worker_service_pb2.DrainWorkerRequest(worker_id="w"),
    "ReceiptService/GetReceipt": receipt_service_pb2.GetReceiptRequest(**RECEIPT),
    "ReceiptService/ListReceipts": receipt_service_pb2.ListReceiptsRequest(queue="q"),
    "ReceiptService/ReleaseReceipt": receipt_service_pb2.ReleaseReceiptRequest(
        **RECEIPT, expected_job_id=JOB_ID
    ),
    "ReceiptService/DeleteReceipt": receipt_service_pb2.DeleteReceiptRequest(**RECEIPT),
    "SchedulerService/UpsertScheduler": upsert({"cron": "@daily"}),
    "SchedulerService/GetScheduler": scheduler_service_pb2.GetSchedulerRequest(name="nightly"),
    "SchedulerService/ListSchedulers": scheduler_service_pb2.ListSchedulersRequest(queue="q"),
    "SchedulerService/DeleteScheduler": scheduler_service_pb2.DeleteSchedulerRequest(
        name="nightly"
    ),
    "SchedulerService/SetSchedulerSuspended": scheduler_service_pb2.SetSchedulerSuspendedRequest(
        name="nightly"
    ),
    "SchedulerService/ListTicks": scheduler_service_pb2.ListTicksRequest(name="nightly"),
    "SchedulerService/MarkTicksDone": scheduler_service_pb2.MarkTicksDoneRequest(
        name="nightly", to_at_ms=1
    ),
    "SchedulerService/CancelRepair": scheduler_service_pb2.CancelRepairRequest(name="nightly"),
    "SchedulerService/RepairScheduler": scheduler_service_pb2.RepairSchedulerRequest(
        name="nightly"
    ),
    "SchedulerService/TriggerScheduler": scheduler_service_pb2.TriggerSchedulerRequest(
        name="nightly"
    ),
}
"""A request on queue q for each implemented RPC that involves a queue."""

ALSO_NEEDED = {"SchedulerService/RepairScheduler": ("produce",)}
"""The scopes that a call needs in addition to one of those in its rule."""

BY_LEASE: dict[str, Message] = {
    "WorkerService/SettleJobs": worker_service_pb2.SettleJobsRequest(
        settlements=[
            worker_service_pb2.Settlement(
                job_id=JOB_ID, lease_token=TOKEN, outcome="SETTLE_OUTCOME_COMPLETE"
            )
        ]
    ),
    "WorkerService/RenewLeases": worker_service_pb2.RenewLeasesRequest(leases=[LEASE]),
    "WorkerService/ReportProgress": worker_service_pb2.ReportProgressRequest(
        job_id=JOB_ID, lease_token=TOKEN, progress_json="1"
    ),
    "WorkerService/SaveSteps": worker_service_pb2.SaveStepsRequest(
        steps=[worker_service_pb2.StepResult(job_id=JOB_ID, lease_token=TOKEN, name="a")]
    ),
    "WorkerService/AppendJobLogs": worker_service_pb2.AppendJobLogsRequest(
        job_id=JOB_ID, lease_token=TOKEN, lines=[types_pb2.JobLogLine(line="x")]
    ),
}
"""Requests that are authorized by a lease token."""

ANYWHERE: dict[str, Message] = {
    "SchedulerService/PreviewSchedule": scheduler_service_pb2.PreviewScheduleRequest(
        schedule=scheduler_service_pb2.Schedule(cron="@daily")
    ),
    "FlowTemplateService/ListFlowTemplates": flow_template_service_pb2.ListFlowTemplatesRequest(),
    "EventService/Broadcast": event_service_pb2.BroadcastRequest(
        topic="t", messages=[b""], scopes=SCOPES
    ),
    "EventService/ReadBroadcasts": event_service_pb2.ReadBroadcastsRequest(topic="t"),
    "QueueService/ListQueues": queue_service_pb2.ListQueuesRequest(),
    "SystemService/ListDefinitions": system_service_pb2.ListDefinitionsRequest(),
    "SystemService/ReleaseDefinition": system_service_pb2.ReleaseDefinitionRequest(
        type=system_service_pb2.DEFINITION_TYPE_SCHEDULER, name="nightly", owner=OWNER_MESSAGE
    ),
}
"""Requests that do not involve a queue."""

WHOLE_BROKER = [
    f"SystemService/{name}"
    for name in (
        "GetStorageInfo",
        "CreateBackup",
        "CompactStorage",
        "SetMaintenance",
        "ResumeBroker",
        "ListBackups",
        "VerifyBackup",
        "ListRunRecords",
        "UpdateRunRecords",
        "ClaimDatabase",
    )
]


@pytest.fixture
def with_scopes(start):
    """Return a function that starts a gateway whose only token, `x`, has the given scopes."""
    digest = hashlib.sha256(b"x").digest()
    return lambda **grants: start(authenticator=Tokens({digest: Caller("shop", digest, grants)}))


@asynccontextmanager
async def populated(harness, method):
    """Create the flow, receipt, template, scheduler and worker that IN_QUEUE_Q's requests name."""
    if "Redrive" in method:
        await harness.admin.call("UpdateQueue", queue="q", config={"dead_letter_job": "report"})
        await harness.settle(*await harness.start_jobs(), "FAIL", non_retryable=True)
    if "Approval" in method:
        steps = [{"name": "go", "signal": {}}, {"name": "run", "job": spec()}]
        await harness.admin.call("AddFlow", root={"graph": {"steps": steps}})
    await harness.admin.call("AddFlow", root=node(node(), job=spec(idempotency_key="k")))
    for name in ("FlowTemplateService/UpsertFlowTemplate", "SchedulerService/UpsertScheduler"):
        await harness.admin.call(name, IN_QUEUE_Q[name])
    if "Promote" in method:
        await harness.admin.call("DrainQueue", queue="q")
        await harness.admin.call("UpdateJob", job_id=JOB_ID, delay_ms=1_000)
    if "Group" in method:
        await harness.add(group_id="g")
    if "Deduplication" in method:
        await harness.add(deduplication={"id": "d"})
    if "Retry" in method:
        await harness.admin.call("CancelFlow", flow_id=JOB_ID)
    async with Streaming(harness.admin, "WorkerService/Work") as stream:
        stream.wire.send(
            worker_service_pb2.WorkRequest(
                open={"worker": WORKER, "pools": [{"id": 1, "queues": ["q"]}]}
            )
        )
        await stream.wire.receive()
        yield


BEARER = {"authorization": "Bearer x"}


def rule_of(method: str) -> Rule:
    return RULES[f"/anvilmq.v1.{method}"]


@pytest.mark.parametrize("name", WHOLE_BROKER)
async def test_storage_calls_need_a_scope_for_all_queues(with_scopes, name):
    harness = await with_scopes(admin=["q*"], read=["q*"], produce=["*"], operate=["*"])
    error = await harness.rejection(name, METHODS[f"/anvilmq.v1.{name}"].request(), metadata=BEARER)
    assert error.reason == "SCOPE_MISSING"
    assert harness.link.sent == []


def test_rules_match_the_rpcs_exactly() -> None:
    assert set(RULES) == set(METHODS)


def test_every_implemented_rpc_has_a_sample_request() -> None:
    assert {
        f"/anvilmq.v1.{name}" for name in (*IN_QUEUE_Q, *BY_LEASE, *ANYWHERE, *WHOLE_BROKER)
    } == set(HANDLERS) - {"/anvilmq.v1.SystemService/GetServerInfo"}


@pytest.mark.parametrize(
    ("name", "request_"),
    [
        item
        for item in (IN_QUEUE_Q | BY_LEASE | ANYWHERE).items()
        if item[0] != "SchedulerService/PreviewSchedule"
    ],
)
async def test_calls_are_retryable_before_engine_connects(
    start, name: str, request_: Message
) -> None:
    harness = await start(connected=False)
    error = await harness.rejection(name, request_)
    assert (error.code, error.reason, error.retry_ms > 0) == (14, "NOT_READY", True)


@pytest.mark.parametrize("path", METHODS)
def test_rules_refer_to_existing_scopes_and_fields(path: str) -> None:
    rule = RULES[path]
    assert set(rule.scopes) <= set(SCOPES)
    assert rule.scopes or rule.queue_check is QueueCheck.TOKEN
    request = METHODS[path].request()
    if rule.queue_check in (QueueCheck.QUEUE, QueueCheck.LIST) and rule.field:
        assert access._value(request, rule.field) in ("", [])
    if rule.override is not None:
        assert access.scopes_of(rule, request) == rule.scopes


@pytest.mark.parametrize(
    ("path", "fields"),
    [
        ("JobService/UpdateJob", {"lease_token": "t"}),
        ("SchedulerService/UpsertScheduler", {"scheduler": {"owner": {"kind": "k"}}}),
        ("SchedulerService/DeleteScheduler", {"owner": {}}),
        ("FlowTemplateService/UpsertFlowTemplate", {"template": {"owner": {}}}),
        ("FlowService/AddFlowMerge", {"lease": {}}),
    ],
)
def test_owner_or_lease_overrides_required_scopes(path: str, fields: dict[str, Any]) -> None:
    rule = rule_of(path)
    request = METHODS[f"/anvilmq.v1.{path}"].request(**fields)
    assert rule.override is not None
    assert access.scopes_of(rule, request) == rule.override[1] != rule.scopes


@rule("7")
@pytest.mark.parametrize("path", METHODS)
async def test_every_rpc_requires_a_valid_token(with_scopes, path: str) -> None:
    harness = await with_scopes(**{scope: ["*"] for scope in SCOPES})
    name = path.removeprefix("/anvilmq.v1.")
    for metadata, reason in (
        ({}, "TOKEN_MISSING"),
        ({"authorization": "Bearer y"}, "TOKEN_INVALID"),
    ):
        if METHODS[path].streams:
            async with Streaming(harness, name, metadata) as stream:
                assert (await stream.rejection()).reason == reason
        else:
            assert (
                await harness.rejection(name, METHODS[path].request(), metadata=metadata)
            ).reason == reason
    assert harness.link.sent == []


@rule("7")
@pytest.mark.parametrize(
    "path", [path for path, rule in RULES.items() if rule.queue_check is not QueueCheck.TOKEN]
)
async def test_token_without_required_scope_is_rejected(with_scopes, path: str) -> None:
    rule = RULES[path]
    harness = await with_scopes(**{scope: ["*"] for scope in SCOPES if scope not in rule.scopes})
    name = path.removeprefix("/anvilmq.v1.")
    request = {**IN_QUEUE_Q, **BY_LEASE, **ANYWHERE}.get(name, METHODS[path].request())
    if METHODS[path].streams:
        async with Streaming(harness, name, BEARER) as stream:
            stream.wire.send(request)
            error = await stream.rejection()
    else:
        error = await harness.rejection(name, request, metadata=BEARER)
    assert (error.code, error.reason) == (7, "SCOPE_MISSING")
    assert error.metadata["scope"] == " or ".join(rule.scopes)
    assert harness.link.sent == []


@pytest.mark.parametrize("name", IN_QUEUE_Q)
async def test_scope_for_another_queue_is_rejected_without_writing(with_scopes, name: str) -> None:
    harness = await with_scopes(
        **{scope: ["other", "qq*"] for scope in (*rule_of(name).scopes, *ALSO_NEEDED.get(name, ()))}
    )
    async with populated(harness, name):
        before = harness.store.export()
        error = await harness.rejection(name, IN_QUEUE_Q[name], metadata=BEARER)
        after = harness.store.export()
    assert (error.reason, error.metadata["queue"]) == ("SCOPE_MISSING", "q")
    assert after == before


@pytest.mark.parametrize("name", IN_QUEUE_Q)
async def test_any_accepted_scope_authorizes_the_call(with_scopes, name: str) -> None:
    for scope in rule_of(name).scopes:
        harness = await with_scopes(
            **{granted: ["q*"] for granted in (scope, *ALSO_NEEDED.get(name, ()))}
        )
        async with populated(harness, name):
            await harness.call(name, IN_QUEUE_Q[name], metadata=BEARER)
        assert harness.link.sent


@rule("6.17")
@pytest.mark.parametrize("grants", [{}, {"produce": ["other"]}])
async def test_repair_also_needs_to_add_jobs_to_the_queue(with_scopes, grants) -> None:
    name = "SchedulerService/RepairScheduler"
    harness = await with_scopes(admin=["*"], **grants)
    async with populated(harness, name):
        error = await harness.rejection(name, IN_QUEUE_Q[name], metadata=BEARER)
    assert error.reason == "SCOPE_MISSING"


@pytest.mark.parametrize("name", BY_LEASE)
async def test_lease_token_authorizes_its_job_in_any_queue(with_scopes, name: str) -> None:
    harness = await with_scopes(work=["other"])
    await harness.start_jobs()
    response = await harness.call(name, BY_LEASE[name], metadata=BEARER)
    assert not {field.name for field, _ in response.ListFields()} & {"errors", "interrupts"}


# The response to a broadcast depends on its token. test_broadcasts.py covers it.
@pytest.mark.parametrize("name", [name for name in ANYWHERE if name != "EventService/Broadcast"])
async def test_call_without_a_queue_accepts_scope_for_any_queue(with_scopes, name: str) -> None:
    for scope in rule_of(name).scopes:
        harness = await with_scopes(**{scope: ["other"]})
        assert await harness.call(
            name, ANYWHERE[name], metadata=BEARER
        ) == await harness.admin.call(name, ANYWHERE[name])


@rule("6.7")
@pytest.mark.parametrize(
    ("name", "request_"),
    [
        ("SchedulerService/UpsertScheduler", upsert({"cron": "@daily"})),
        (
            "SchedulerService/DeleteScheduler",
            scheduler_service_pb2.DeleteSchedulerRequest(name="nightly"),
        ),
    ],
)
async def test_request_with_owner_requires_only_operate_scope(
    with_scopes, name: str, request_: Any
) -> None:
    request = type(request_)()
    request.CopyFrom(request_)
    (request.scheduler if "Upsert" in name else request).owner.CopyFrom(OWNER_MESSAGE)
    other_scopes = await with_scopes(**{scope: ["*"] for scope in SCOPES if scope != "operate"})
    other_queue, authorized = await with_scopes(operate=["other"]), await with_scopes(operate=["q"])
    for gateway in (other_queue, authorized):
        await gateway.admin.call("UpsertScheduler", upsert({"cron": "@daily"}, owner=OWNER_MESSAGE))

    error = await other_scopes.rejection(name, request, metadata=BEARER)
    assert (error.reason, error.metadata["scope"]) == ("SCOPE_MISSING", "operate")
    error = await other_queue.rejection(name, request, metadata=BEARER)
    assert error.metadata == {"scope": "operate", "queue": "q"}
    await authorized.call(name, request, metadata=BEARER)


@rule("6.7")
async def test_scheduler_of_unauthorized_queue_cannot_be_overwritten(with_scopes) -> None:
    harness = await with_scopes(produce=["q"])
    await harness.admin.call("UpsertScheduler", upsert({"cron": "@daily"}, job=spec(queue="r")))
    error = await harness.rejection("UpsertScheduler", upsert({"cron": "@daily"}), metadata=BEARER)
    assert error.metadata == {"scope": "produce", "queue": "r"}
    assert (
        await harness.admin.call("GetScheduler", name="nightly")
    ).scheduler.spec.job.queue == "r"


@rule("5.9")
async def test_flow_scheduler_requires_scope_for_every_template_queue(with_scopes) -> None:
    harness = await with_scopes(produce=["q"])
    await harness.admin.call("UpsertFlowTemplate", template={"name": "report", "root": TWO_QUEUES})
    request = upsert({"cron": "@daily"}, flow={"template": "report"})
    error = await harness.rejection("UpsertScheduler", request, metadata=BEARER)
    assert error.metadata == {"scope": "produce", "queue": "r"}

    await harness.admin.call("UpsertScheduler", request)
    error = await harness.rejection("TriggerScheduler", name="nightly", metadata=BEARER)
    assert error.metadata["queue"] == "r"
    assert not (await harness.admin.call("ListJobs")).jobs


@rule("6.7")
async def test_missing_scheduler_does_not_fail_authorization(with_scopes) -> None:
    harness = await with_scopes(produce=["q"], admin=["q"])
    assert not (
        await harness.call("DeleteScheduler", name="nightly", allow_missing=True, metadata=BEARER)
    ).deleted
    response = await harness.call("UpsertScheduler", upsert({"cron": "@daily"}), metadata=BEARER)
    assert response.outcome == types_pb2.UPSERT_OUTCOME_CREATED


@pytest.mark.parametrize("scope", SCOPES)
async def test_any_token_can_get_server_info(with_scopes, scope: str) -> None:
    harness = await with_scopes(**{scope: ["q"]})
    info = await harness.call(
        "SystemService/GetServerInfo", system_service_pb2.GetServerInfoRequest(), metadata=BEARER
    )
    assert (info.version, info.namespace, info.instance_id) == (
        "1.2.3",
        "shop",
        harness.link.hello.instance_id,
    )


async def test_unauthorized_batch_item_is_reported_by_index(with_scopes) -> None:
    harness = await with_scopes(produce=["q"])
    request = job_service_pb2.AddJobBulkRequest(
        jobs=[spec(), spec(queue="r")], atomic="ATOMICITY_PER_ITEM"
    )
    response = await harness.call("JobService/AddJobBulk", request, metadata=BEARER)
    assert [bool(job_id) for job_id in response.job_ids] == [True, False]
    assert [(error.index, error.reason, error.code) for error in response.errors] == [
        (1, "SCOPE_MISSING", 7)
    ]
    request.atomic = job_service_pb2.ATOMICITY_ALL_OR_NOTHING
    error = await harness.rejection("JobService/AddJobBulk", request, metadata=BEARER)
    assert (error.reason, error.metadata["index"], error.metadata["queue"]) == (
        "SCOPE_MISSING",
        "1",
        "r",
    )


@rule("5.1")
@pytest.mark.parametrize(
    ("name", "request_", "field"),
    [
        (
            "AddFlow",
            {
                "root": types_pb2.FlowNode(
                    job=spec(), children=[types_pb2.FlowNode(job=spec(queue="r"))]
                )
            },
            0,
        ),
        ("AddFlowBulk", {"roots": [TREE, types_pb2.FlowNode(job=spec(queue="r"))]}, 1),
        (
            "AddFlowMerge",
            {"lease": LEASE, "children": [types_pb2.FlowNode(job=spec(queue="r"), key="c")]},
            0,
        ),
    ],
)
async def test_adding_a_flow_requires_scope_for_every_node(
    with_scopes, name: str, request_: Any, field: int
) -> None:
    harness = await with_scopes(produce=["q"], work=["q"])
    request = METHODS[f"/anvilmq.v1.FlowService/{name}"].request(**request_)
    error = await harness.rejection(f"FlowService/{name}", request, metadata=BEARER)
    assert (error.reason, error.metadata["queue"]) == ("SCOPE_MISSING", "r")
    assert harness.link.sent == []


@rule("5.1")
@pytest.mark.parametrize(
    "name",
    [
        "JobService/CancelJob",
        "JobService/DeleteJob",
        "FlowService/RetryFlow",
        "FlowService/CancelFlow",
    ],
)
async def test_changing_a_flow_requires_scope_for_every_node(with_scopes, name: str) -> None:
    scope, required = rule_of(name).scopes[0], " or ".join(rule_of(name).scopes)
    harness = await with_scopes(**{scope: ["q", "a*"]})
    await harness.admin.call("AddFlow", root=TWO_QUEUES)
    if name == "FlowService/RetryFlow":
        await harness.admin.call("CancelFlow", flow_id=JOB_ID)
    error = await harness.rejection(name, IN_QUEUE_Q[name], metadata=BEARER)
    assert (error.code, error.reason, error.metadata) == (
        7,
        "SCOPE_MISSING",
        {"scope": required, "queue": "r"},
    )
    assert "token 'shop'" in error.message


@rule("5.1")
async def test_get_flow_omits_unauthorized_nodes(with_scopes) -> None:
    for patterns, children in ((["a*", "q"], 0), (["*"], 1)):
        harness = await with_scopes(read=patterns)
        await harness.admin.call("AddFlow", root=TWO_QUEUES)
        assert (
            len((await harness.call("GetFlow", job_id=JOB_ID, metadata=BEARER)).root.children)
            == children
        )


async def test_unfiltered_listing_is_limited_to_authorized_queues(with_scopes) -> None:
    harness = await with_scopes(read=["a*", "b"], work=["c"])
    await harness.call("JobService/ListJobs", job_service_pb2.ListJobsRequest(), metadata=BEARER)
    assert harness.link.one(ListJobs).filter.allowed == ["a*", "b"]
    await harness.call(
        "WorkerService/ListWorkers", worker_service_pb2.ListWorkersRequest(), metadata=BEARER
    )
    assert harness.link.one(ListWorkers).allowed == ["a*", "b", "c"]
    await harness.call(
        "SchedulerService/ListSchedulers",
        scheduler_service_pb2.ListSchedulersRequest(),
        metadata=BEARER,
    )
    assert harness.link.one(ListSchedulers).allowed == ["a*", "b"]
    await harness.call(
        "FlowService/ListFlows", flow_service_pb2.ListFlowsRequest(), metadata=BEARER
    )
    assert harness.link.one(ListFlows).allowed == ["a*", "b"]


async def test_unrestricted_caller_skips_authorization_lookup(with_scopes) -> None:
    harness = await with_scopes(produce=["*"])
    await harness.add()
    await harness.call("CancelJob", job_id=JOB_ID, metadata=BEARER)
    assert [type(message) for message in harness.link.sent] == [CancelJob]


async def test_job_in_unauthorized_queue_cannot_be_read(with_scopes) -> None:
    harness = await with_scopes(read=["q"])
    await harness.add(queue="r")
    error = await harness.rejection(
        "JobService/GetJob", job_service_pb2.GetJobRequest(job_id=JOB_ID), metadata=BEARER
    )
    assert error.metadata == {"scope": "produce or read", "queue": "r"}


OPENING = worker_service_pb2.WorkRequest(
    open=worker_service_pb2.WorkRequest.Open(
        worker=WORKER, pools=[worker_service_pb2.Pool(id=1, queues=["q", "r"])]
    )
)


async def test_session_requires_scope_for_every_queue(with_scopes) -> None:
    for queues, error in ((["q"], True), (["q", "r"], False)):
        async with Streaming(
            await with_scopes(work=queues), "WorkerService/Work", BEARER
        ) as stream:
            stream.wire.send(OPENING)
            if error:
                assert (await stream.rejection()).metadata["queue"] == "r"
            else:
                assert (await stream.wire.receive()).HasField("opened")


class MutableTokens:
    """An authenticator whose caller can be replaced or revoked by a test."""

    def __init__(self, **grants: list[str]) -> None:
        self.caller: Caller | None = Caller("shop", b"", grants)

    def authenticate(self, metadata: Any) -> Caller:
        assert self.caller is not None
        return self.caller

    def current(self, caller: Caller) -> Caller | None:
        return self.caller


@pytest.mark.parametrize("path", sorted(METHODS.keys() - HANDLERS.keys()))
async def test_revoking_token_ends_its_streams(start, path: str) -> None:
    tokens = MutableTokens(work=["*"], produce=["*"], read=["*"])
    harness = await start(authenticator=tokens)
    async with Streaming(harness, path.removeprefix("/anvilmq.v1.")) as stream:
        await run_loop()
        harness.gateway.reauthorize()
        await run_loop()
        assert not stream.task.done()
        tokens.caller = None
        harness.gateway.reauthorize()
        assert (await stream.rejection()).reason == "TOKEN_INVALID"


async def test_open_streams_use_reloaded_permissions(start) -> None:
    tokens = MutableTokens(work=["*"], produce=["q"])
    harness = await start(authenticator=tokens)
    async with (
        Streaming(harness, "JobService/AddJobStream") as adds,
        Streaming(harness, "WorkerService/Work") as work,
    ):
        work.wire.send(OPENING)
        await work.wire.receive()
        adds.wire.send(job_service_pb2.AddJobStreamRequest(jobs=[spec()]))
        assert len((await adds.wire.receive()).job_ids) == 1
        tokens.caller = Caller("shop", b"", {"produce": ["r"], "work": ["q"]})
        harness.gateway.reauthorize()
        adds.wire.send(job_service_pb2.AddJobStreamRequest(jobs=[spec()]))
        assert (await adds.wire.receive()).refused.reason == "SCOPE_MISSING"
        assert (await work.rejection()).metadata == {"scope": "work", "queue": "r"}


async def test_call_cancelled_during_authorization_sends_no_command(with_scopes) -> None:
    harness = await with_scopes(produce=["q"])
    await harness.add()
    harness.link.hold()
    call = asyncio.ensure_future(
        harness.call(
            "JobService/CancelJob", job_service_pb2.CancelJobRequest(job_id=JOB_ID), metadata=BEARER
        )
    )
    await run_loop()
    call.cancel()
    with pytest.raises(asyncio.CancelledError):
        await call
    assert not harness.link.of(CancelJob)


@pytest.mark.parametrize("method", ["UpdateQueue", "ApplyQueue"])
@pytest.mark.parametrize(
    ("grants", "allowed"),
    [
        ({"produce": ["dead"], "read": ["q"]}, True),
        ({"produce": ["dead"]}, False),
        ({"read": ["*"]}, False),
    ],
)
async def test_dead_letter_queue_needs_access_to_both_queues(
    with_scopes, method, grants, allowed
) -> None:
    harness = await with_scopes(admin=["q"], **grants)
    request = getattr(queue_service_pb2, f"{method}Request")(
        queue="q", config={"dead_letter_queue": "dead"}
    )
    call = harness.call(f"QueueService/{method}", request, metadata=BEARER)
    if allowed:
        assert (await call).queue.config.dead_letter_queue == "dead"
    else:
        with pytest.raises(Failure, match="lacks the"):
            await call


CHANGES = {
    "dead_letter_queue": "other",
    "dead_letter_job": "refund",
    "dead_letter_expired": True,
    "rate_limit": {"max": 1, "window_ms": 1},
    "group_rate_limit": {"max": 1, "window_ms": 1},
    "defaults": {"max_attempts": 1},
    "paused": True,
}


@pytest.mark.parametrize("field", queue_service_pb2.QueueConfig.DESCRIPTOR.fields_by_name)
async def test_partial_update_is_authorized_by_the_settings_that_result(with_scopes, field) -> None:
    """A token for one queue can change any setting that does not affect the jobs that another queue
    receives.
    """
    harness = await with_scopes(admin=["q"], produce=["q"], read=["q"])
    await harness.admin.call(
        "UpdateQueue", queue="q", config={"dead_letter_queue": "dead", "dead_letter_job": "notify"}
    )
    request = queue_service_pb2.UpdateQueueRequest(queue="q", config={field: CHANGES.get(field, 2)})
    call = harness.call("QueueService/UpdateQueue", request, metadata=BEARER)
    if field.startswith("dead_letter"):
        with pytest.raises(Failure, match="lacks the"):
            await call
    else:
        await call
    config = (await harness.admin.call("GetQueue", queue="q")).queue.config
    assert (config.dead_letter_queue, config.dead_letter_job) == ("dead", "notify")


async def test_clearing_the_dead_letter_job_needs_access_to_the_dead_letter_queue(
    with_scopes,
) -> None:
    harness = await with_scopes(admin=["q"], produce=["q"], read=["q"])
    await harness.admin.call(
        "UpdateQueue", queue="q", config={"dead_letter_queue": "dead", "dead_letter_job": "notify"}
    )
    request = queue_service_pb2.UpdateQueueRequest(queue="q", config={"dead_letter_job": ""})
    with pytest.raises(Failure, match="lacks the produce or admin scope for queue 'dead'"):
        await harness.call("QueueService/UpdateQueue", request, metadata=BEARER)
    request.config.dead_letter_queue = ""
    assert not (
        await harness.call("QueueService/UpdateQueue", request, metadata=BEARER)
    ).queue.config.dead_letter_queue
