"""Builds broker requests from custom resources. This module does no I/O."""

from collections.abc import Iterable, Mapping
from typing import Final

from anvilmq.rpc.connection import versions
from anvilmq_manifests import convert, definitions, specs
from anvilmq_manifests.definitions import compact_json, spec_hash
from anvilmq_operator import model
from anvilmq_proto.v1 import (
    flow_service_pb2,
    flow_template_service_pb2,
    queue_service_pb2,
    scheduler_service_pb2,
    system_service_pb2,
    types_pb2,
)

TYPES: Final[Mapping[str, system_service_pb2.DefinitionType]] = {
    model.JOB_SCHEDULER: system_service_pb2.DEFINITION_TYPE_SCHEDULER,
    model.FLOW_TEMPLATE: system_service_pb2.DEFINITION_TYPE_FLOW_TEMPLATE,
    model.QUEUE: system_service_pb2.DEFINITION_TYPE_QUEUE,
}
"""Maps a resource kind to its definition type in the broker."""


def owner(resource: model.Resource, manager: str) -> types_pb2.Owner:
    """Return the owner record that ties a definition to this resource and operator installation."""
    return types_pb2.Owner(
        kind=resource.key.kind,
        namespace=resource.key.namespace,
        name=resource.key.name,
        uid=resource.uid,
        generation=resource.generation,
        spec_hash=spec_hash(resource.key.name, resource.spec),
        manager=manager,
        retain=resource.retains,
    )


def scheduler_request(
    resource: model.Resource, manager: str
) -> scheduler_service_pb2.UpsertSchedulerRequest:
    """Build the upsert request for a JobScheduler. Raises model.Malformed for an invalid spec."""
    scheduler = definitions.scheduler(resource.key.name, resource.spec)
    scheduler.owner.CopyFrom(owner(resource, manager))
    return scheduler_service_pb2.UpsertSchedulerRequest(scheduler=scheduler, adopt=resource.adopts)


def template_request(
    resource: model.Resource, manager: str
) -> flow_template_service_pb2.UpsertFlowTemplateRequest:
    """Build the upsert request for a FlowTemplate. Raises model.Malformed for an invalid spec."""
    template = definitions.template(resource.key.name, resource.spec)
    template.owner.CopyFrom(owner(resource, manager))
    return flow_template_service_pb2.UpsertFlowTemplateRequest(
        template=template, adopt=resource.adopts
    )


def queue_request(resource: model.Resource, manager: str) -> queue_service_pb2.ApplyQueueRequest:
    """Build the request that applies a Queue. Raises model.Malformed if the spec is invalid."""
    request = definitions.queue(resource.key.name, resource.spec)
    request.owner.CopyFrom(owner(resource, manager))
    request.adopt = resource.adopts
    return request


def new_fields(resource: model.Resource) -> set[str]:
    """Return a definition's fields that are new in this release, or none if it is malformed."""
    builders = {model.JOB_SCHEDULER: scheduler_request, model.FLOW_TEMPLATE: template_request}
    try:
        build_request = builders.get(resource.key.kind, queue_request)
        request = build_request(resource, "")
        return versions.new_fields_of(request)
    except model.Malformed:
        return set()


def stored_name(resource: model.Resource) -> str:
    """Return the name of the resource's definition in the broker."""
    return resource.spec.get("queueName") or resource.key.name


def run_request(
    resource: model.Resource, template_hash: str
) -> flow_template_service_pb2.RunFlowTemplateRequest:
    """Build the request that starts a FlowRun. Its UID is the run key, so retrying is safe."""
    spec = model.parse(resource.spec, model.RunSpec)
    return flow_template_service_pb2.RunFlowTemplateRequest(
        template=spec.template_ref.name,
        parameters_json=compact_json(spec.params).decode(),
        run_key=resource.uid,
        expected_spec_hash=template_hash,
        version=spec.template_ref.version,
        reported_by_caller=True,
    )


def cancel_request(flow_id: str, key: model.Key) -> flow_service_pb2.CancelFlowRequest:
    """Build the request that cancels the flow of a deleted FlowRun."""
    return flow_service_pb2.CancelFlowRequest(
        flow_id=flow_id, reason=f"FlowRun {key.name} was deleted"
    )


def tree_height(nodes: list[specs.Node]) -> int:
    """Return the number of levels in a template, counting the root as 1."""
    level: dict[str, int] = {}
    for node in nodes:
        level[node.name] = level.get(node.parent, 0) + 1 if node.parent else 1
    return max(level.values(), default=0)


def node_at_fault(nodes: list[specs.Node], paths: Iterable[str]) -> str:
    """Return the name of the node that a broker error's field paths point to, or else ""."""
    path = next((path for path in paths if path.startswith("template.root")), None)
    index = convert.node_index(nodes, path) if path else None
    return "" if index is None else nodes[index].name
