"""The version check accounts for every request field that the previous release lacks."""

import importlib
import re

from google.protobuf import descriptor_pb2, descriptor_pool

from anvilmq import __version__
from anvilmq._transport import versions
from anvilmq_proto.v1.scheduler_service_pb2 import RepairSchedulerRequest
from tests.support.git_history import PREVIOUS_VERSION, ROOT

NODE_SOURCE = (ROOT / "clients/node/src/transport/versions.ts").read_text()

SAFE_TO_IGNORE = {
    # The calls of a cancelled job keep running, as they did in the previous release.
    "AddFlowMergeRequest.cancel_with_caller",
    # Without the hash, a worker only matches saved work by name, as the previous release did.
    "StepResult.arguments_hash",
    "Wait.arguments_hash",
    # The list of problems asks the previous release for the details of its queues instead.
    "ListQueuesRequest.include_failures",
    # The previous release does not check a confirmation again, and acts as it always has.
    "RetryJobRequest.confirmed",
    "RedriveJobRequest.confirmed",
    "RetryFlowRequest.confirmed",
    "TriggerSchedulerRequest.confirmed",
    "RunFlowTemplateRequest.confirmed",
    "ResumeGroupRequest.confirmed",
    "Confirmation.warnings",
    "Confirmation.later_steps",
    "Confirmation.date",
    "Confirmation.shown_at_ms",
    "ResumeGroupRequest.Blocks.paused",
    "ResumeGroupRequest.Blocks.halted_by_job_id",
    # The previous release keeps no old failures.
    "RetryJobsRequest.include_old",
    "RedriveJobsRequest.include_old",
    # The previous release always includes overtaken jobs.
    "RetryJobsRequest.include_overtaken",
    "RedriveJobsRequest.include_overtaken",
    # They are sent only inside `SchedulerSpec.after`, which is refused.
    "SchedulerDependency.scheduler",
    "SchedulerDependency.latest_only",
    # In the previous release, no scheduler has dependents.
    "GetSchedulerRequest.include_dependents",
    # A backfill's plan then counts the runs of an earlier backfill as new, as the previous release
    # did. Starting them still finds those runs.
    "ListTicksRequest.run_keys",
    # Only the broker sets them.
    "RunHealth.awaited_input",
    "RunHealth.awaited_tick",
    "TickName.scheduler",
    "TickName.at_ms",
    "TickName.local",
}
"""The new request fields that the previous broker may ignore."""


def request_fields(pool):
    """Return the name of every field and enum value that a request can contain."""
    pending = [
        method.input_type
        for file in baseline().file
        for service in pool.FindFileByName(file.name).services_by_name.values()
        for method in service.methods
    ]
    names = set()
    while pending:
        for field in pending.pop().fields:
            if field.full_name in names:
                continue
            names.add(field.full_name)
            if field.message_type:
                pending.append(field.message_type)
            if enum := field.enum_type:
                names.update(f"{enum.full_name}.{value.name}" for value in enum.values)
    return {name.removeprefix("anvilmq.v1.") for name in names}


def baseline():
    return descriptor_pb2.FileDescriptorSet.FromString((ROOT / "proto/baseline.binpb").read_bytes())


def new_request_fields():
    released = descriptor_pool.DescriptorPool()
    for file in baseline().file:
        released.Add(file)
        importlib.import_module(file.name.replace(".proto", "_pb2").replace("/", "."))
    return request_fields(descriptor_pool.Default()) - request_fields(released)


def node_fields():
    entries = re.findall(r'(?m)(?:^  |= \{ )"([\w.]+)\.(\w+)":', NODE_SOURCE)
    return [message + "." + re.sub("([A-Z])", r"_\1", name).lower() for message, name in entries]


def test_both_clients_support_this_release_and_the_previous_one():
    current, previous = (".".join(text.split(".")[:2]) for text in (__version__, PREVIOUS_VERSION))
    assert "{}.{}".format(*versions.CURRENT) == current
    assert "{}.{}".format(*versions.PREVIOUS) == previous
    assert f'const CURRENT = "{current}";\nconst PREVIOUS = "{previous}";' in NODE_SOURCE


def test_each_new_field_is_refused_or_known_to_be_safe():
    assert new_request_fields() - SAFE_TO_IGNORE == set(versions.NEW_FIELDS)
    assert set(node_fields()) <= set(versions.NEW_FIELDS)


def test_only_the_new_value_of_an_enum_is_refused(monkeypatch):
    # A value that the previous broker supports is used in place of a new one.
    value = "RepairInclusion.REPAIR_INCLUSION_OLD_QUEUE"
    monkeypatch.setitem(versions.NEW_FIELDS, value, "including old-queue in a repair")
    request = RepairSchedulerRequest(include=["REPAIR_INCLUSION_MISSED"])
    assert versions.new_fields_of(request) == set()
    request.include.append("REPAIR_INCLUSION_OLD_QUEUE")
    assert versions.new_fields_of(request) == {"including old-queue in a repair"}
