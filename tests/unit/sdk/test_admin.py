"""RPC routing, type annotations and timeouts of the Admin client."""

import inspect
import re
from typing import Any, get_type_hints

import pytest
from google.protobuf.descriptor import ServiceDescriptor

from anvilmq import errors
from anvilmq.admin import STORAGE_S, Admin
from anvilmq_proto.v1 import (
    flow_service_pb2,
    flow_template_service_pb2,
    job_service_pb2,
    queue_service_pb2,
    receipt_service_pb2,
    scheduler_service_pb2,
    system_service_pb2,
    worker_service_pb2,
)
from tests.support.faulty_transport import FaultyTransport

IMPLEMENTED = {
    job_service_pb2: (
        "AddJob AddJobBulk GetJob ListJobs WaitJob ListJobLogs CancelJob RetryJob DeleteJob UpdateJob PromoteJob "
        "RedriveJob RedriveJobs RetryJobs PromoteJobs CancelJobs DeleteJobs SignalJob"
    ),
    worker_service_pb2: "ClaimJobs SettleJobs RenewLeases ReportProgress AppendJobLogs SaveSteps ListWorkers DrainWorker",
    queue_service_pb2: (
        "ListGroups GetGroup UpdateGroup PauseGroup ResumeGroup GetDeduplication ReleaseDeduplication "
        "ListQueues GetQueue UpdateQueue ApplyQueue ResetQueue PauseQueue ResumeQueue RateLimitFor GetQueueMetrics "
        "GetQueueDetails GetQueueDemand DrainQueue CleanQueue ObliterateQueue"
    ),
    receipt_service_pb2: "GetReceipt ListReceipts ReleaseReceipt DeleteReceipt",
    scheduler_service_pb2: (
        "UpsertScheduler GetScheduler ListSchedulers DeleteScheduler SetSchedulerSuspended TriggerScheduler PreviewSchedule"
        " ListTicks RepairScheduler CancelRepair MarkTicksDone"
    ),
    flow_template_service_pb2: (
        "UpsertFlowTemplate GetFlowTemplate ListFlowTemplates DeleteFlowTemplate RunFlowTemplate"
    ),
    flow_service_pb2: (
        "AddFlow AddFlowBulk AddFlowMerge GetFlow BatchGetFlows GetChildrenValues ListFlows RetryFlow CancelFlow "
        "ListApprovals DecideApproval PlanRetry"
    ),
    system_service_pb2: (
        "GetServerInfo ListDefinitions ReleaseDefinition GetStorageInfo CreateBackup CompactStorage SetMaintenance"
        " ResumeBroker ListBackups VerifyBackup ListRunRecords UpdateRunRecords ClaimDatabase"
    ),
}
RPCS = [(module, name) for module, names in IMPLEMENTED.items() for name in names.split()]
LONG_TIMEOUTS = dict.fromkeys(
    """AddJobBulk ListJobs SettleJobs SaveSteps UpsertFlowTemplate RunFlowTemplate AddFlow AddFlowBulk AddFlowMerge GetFlow
    ListApprovals BatchGetFlows ListFlows RetryFlow CancelFlow RedriveJobs RetryJobs PromoteJobs CancelJobs DeleteJobs DrainQueue CleanQueue
    ObliterateQueue PlanRetry DeleteJob""".split(),
    30,
) | dict.fromkeys(["CreateBackup", "CompactStorage", "ListBackups", "VerifyBackup"], STORAGE_S)


def method_of(name: str) -> Any:
    return getattr(Admin, re.sub(r"(?<!^)(?=[A-Z])", "_", name).lower())


def service_of(module: Any) -> ServiceDescriptor:
    (service,) = module.DESCRIPTOR.services_by_name.values()
    assert isinstance(service, ServiceDescriptor)
    return service


@pytest.mark.parametrize(("module", "name"), RPCS, ids=[name for _, name in RPCS])
async def test_method_calls_its_rpc_with_the_default_timeout(module: Any, name: str) -> None:
    rpc = service_of(module).methods_by_name[name]
    request = getattr(module, rpc.input_type.name)()
    response = getattr(module, rpc.output_type.name)()
    transport = FaultyTransport()
    transport.inject(name, response)
    assert await method_of(name)(Admin(transport), request) is response
    assert transport.calls == [(name, request, LONG_TIMEOUTS.get(name, 5))]


@pytest.mark.parametrize(("module", "name"), RPCS, ids=[name for _, name in RPCS])
def test_method_annotations_match_its_rpc(module: Any, name: str) -> None:
    rpc = service_of(module).methods_by_name[name]
    hints = get_type_hints(method_of(name))
    assert hints["request"].DESCRIPTOR is rpc.input_type
    assert hints["return"].DESCRIPTOR is rpc.output_type


def test_every_public_method_is_an_rpc() -> None:
    public = {
        name
        for name, _ in inspect.getmembers(Admin, inspect.isfunction)
        if not name.startswith("_")
    }
    assert public == {method_of(name).__name__ for _, name in RPCS} | {"watch_events"}


async def test_long_poll_timeout_exceeds_the_wait(transport) -> None:
    transport.inject("WaitJob", job_service_pb2.WaitJobResponse())
    transport.inject("ClaimJobs", worker_service_pb2.ClaimJobsResponse())
    admin = Admin(transport)
    await admin.wait_job(job_service_pb2.WaitJobRequest(job_id="j", wait_ms=60_000))
    await admin.claim_jobs(worker_service_pb2.ClaimJobsRequest(max_jobs=1, wait_ms=1_500))
    assert [call.timeout_s for call in transport.calls] == [65.0, 6.5]


async def test_call_timeout_overrides_client_timeout(transport) -> None:
    admin = Admin(transport, timeout_s=2.0)
    await admin.get_server_info(system_service_pb2.GetServerInfoRequest())
    await admin.get_server_info(system_service_pb2.GetServerInfoRequest(), timeout_s=0.5)
    assert [call.timeout_s for call in transport.calls] == [2.0, 0.5]


async def test_broker_errors_propagate(transport) -> None:
    with pytest.raises(errors.JobNotFound):
        await Admin(transport).get_job(
            job_service_pb2.GetJobRequest(job_id="01MCC5RM000000000000000001")
        )
