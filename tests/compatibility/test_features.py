"""The SDK knows which feature each request field needs, unless an older broker can safely ignore
the field.
"""

import pytest
from google.protobuf.descriptor_pb2 import FileDescriptorSet

from anvilmq._transport.features import FEATURE_OF_FIELD, of_message
from anvilmq_broker.gateway import features
from anvilmq_broker.gateway.methods import METHODS
from anvilmq_proto.v1.scheduler_service_pb2 import RepairSchedulerRequest
from tests.compatibility.interfaces import ROOT

SAFE_TO_IGNORE = {
    "CancelFlowRequest.force": "an older broker always cancels at once",
    "CancelJobRequest.force": "an older broker always cancels at once",
    "CancelJobsRequest.force": "an older broker always cancels at once",
    "PromoteJobsRequest.include_sleeping": "an older broker always includes them",
    "BatchGetFlowsRequest.include_source": "the source is optional",
    "FlowNode.call_digest": "an older broker compares only the requests",
    "JobSpec.call_digest": "an older broker compares only the requests",
    "FlowTemplate.runs": "only the broker sets it",
    "FlowTemplate.warnings": "only the broker sets it",
    "FlowTemplate.last_run": "only the broker sets it",
    "GetFlowRequest.include_source": "the source is optional",
    "GetFlowRequest.node_only": "an older broker returns more",
    "GetFlowRequest.subtree_only": "an older broker returns more",
    "GetJobRequest.queue": "it accompanies custom_id",
    "ListJobsRequest.include_previews": "previews are optional",
    "ListTicksRequest.include_moves": "an older broker records no edits",
    **{
        f"LastRun.failed_{name}": "only the broker sets it"
        for name in ("count", "flow_id", "reason", "at_ms")
    },
    "ListRunRecordsRequest.exclude_kept": "an older broker keeps no records",
    "UpdateRunRecordsRequest.replace_kept": "an older broker keeps no records",
    "RunRecord.failure_reason": "only a kept record needs it",
    "RunRecord.taken_over_at_ms": "only the broker sets it",
    "Owner.restored": "only the broker sets it",
    "Owner.waiting": "only the broker sets it",
    "RunHealth.backfill_failures": "only the broker sets it",
    "RunHealth.blocked": "only the broker sets it",
    "RunHealth.repair": "only the broker sets it",
    "RunHealth.undone": "only the broker sets it",
    "UndoneTicks.needs_attention": "only the broker sets it",
    "Repair.skipped_count": "only the broker sets it",
    "RunHealth.failures": "only the broker sets it",
    **{
        f"TemplateRuns.{name}": "only the broker sets it"
        for name in ("uncounted", "waiting", "oldest_waiting_job_id")
    },
    "RunHealth.overdue": "only the broker sets it",
    "RunHealth.overdue_at_ms": "only the broker sets it",
    "RunFlowTemplateRequest.reported_by_caller": "an older broker counts no failures",
    "UpsertSchedulerRequest.run_key": "the call to TriggerScheduler that follows starts the run",
    "Settlement.no_handler": "the reason says the same",
    "Settlement.discards_path": "an older broker stores no required checkpoints",
    "Settlement.hold": "the job is still released with a delay",
    "WorkerIdentity.supports_patches": "an older broker stores no patches",
    "Settlement.discarded_failures": "a worker sends it only if its session has the feature",
    "Settlement.tries_exhausted": "a worker sends it only if its session has the feature",
}


def released_names(release):
    def names(prefix, messages):
        for message in messages:
            yield from (f"{prefix}.{message.name}.{field.name}" for field in message.field)
            yield from names(f"{prefix}.{message.name}", message.nested_type)

    for file in FileDescriptorSet.FromString(
        (ROOT / f"proto/baseline-{release}.binpb").read_bytes()
    ).file:
        yield from names(file.package, file.message_type)
        yield from (
            f"/{file.package}.{service.name}/{rpc.name}"
            for service in file.service
            for rpc in service.method
        )


def newer_fields(descriptor, released, visited):
    for field in descriptor.fields:
        if field.full_name not in released:
            yield field.full_name
        elif (
            field.message_type
            and field.full_name not in visited
            and field.full_name not in FEATURE_OF_FIELD
        ):
            visited.add(field.full_name)
            yield from newer_fields(field.message_type, released, visited)


@pytest.mark.parametrize(
    "release",
    [
        "88a466e",
        "b93a2b5",
        "a7a97acc",
        "0bd1a236",
        "63bc88ad",
        "69ed2db9",
        "3b696691",
        "1c729800",
        "a6e2566c",
    ],
)
def test_every_newer_field_of_a_request_is_checked(release):
    released = set(released_names(release))
    # Workers check these two against the features that the broker lists when their session opens.
    unary = [path for path in METHODS if not path.endswith(("/Work", "/SaveSteps"))]
    requests = [METHODS[path].request for path in unary if path in released]
    newer = {
        name for request in requests for name in newer_fields(request.DESCRIPTOR, released, set())
    }
    assert {
        name.removeprefix("anvilmq.v1.") for name in newer - FEATURE_OF_FIELD.keys()
    } - SAFE_TO_IGNORE.keys() == set()


def test_this_broker_has_every_feature_that_the_sdk_requires():
    assert set(FEATURE_OF_FIELD.values()) <= set(features.SUPPORTED)


def test_including_manual_ticks_needs_a_broker_that_records_manual_runs():
    missed = RepairSchedulerRequest(include=["REPAIR_INCLUSION_MISSED"])
    manual = RepairSchedulerRequest(include=["REPAIR_INCLUSION_MANUAL"])
    assert of_message(missed) == {}
    assert of_message(manual) == {"including the ticks of manual runs": "done_ticks"}
