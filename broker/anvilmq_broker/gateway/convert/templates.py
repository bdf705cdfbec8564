"""Conversion of flow templates and their parameters."""

from collections.abc import Sequence
from typing import Final

from msgspec.structs import asdict, replace

from anvilmq_broker.domain.flows import parameters
from anvilmq_broker.domain.messages.flows import NewNode
from anvilmq_broker.domain.messages.graphs import RunLimit
from anvilmq_broker.domain.messages.templates import TemplateRecord, TemplateSpec
from anvilmq_broker.gateway import limits, validate
from anvilmq_broker.gateway.convert.common import proto_enum
from anvilmq_broker.gateway.convert.flows import FlowParser
from anvilmq_broker.gateway.convert.graphs import graph_message
from anvilmq_broker.gateway.convert.job_specs import job_spec_message
from anvilmq_broker.gateway.convert.owners import owner_message
from anvilmq_broker.gateway.errors import (
    Rejected,
    invalid,
    required,
    too_many_entries,
)
from anvilmq_proto.v1 import flow_template_service_pb2 as pb
from anvilmq_proto.v1 import types_pb2

MAX_PARAMETERS: Final = 64
MAX_VALUES: Final = 64
MAX_VERSION_BYTES: Final = 128
MAX_CONCURRENT_RUNS: Final = 1_000
MAX_KEY_BYTES: Final = 255
_PER_RUN: Final = {
    "order_key": "is not allowed in a template, because it is an absolute time; omit it",
    "run_at_ms": "is not allowed in a template, because it is an absolute time; use delay_ms",
    "expires_at_ms": "is not allowed in a template, because it is an absolute time; use expires_after_ms",
}


def parse_template(parser: FlowParser, template: pb.FlowTemplate) -> TemplateSpec:
    """Parse a template and authorize each node's queue. An invalid node is TEMPLATE_INVALID."""
    validate.queue(template.name, "template.name")
    if not template.HasField("root"):
        raise required("template.root")
    if len(template.parameters) > MAX_PARAMETERS:
        raise too_many_entries("template.parameters", len(template.parameters), MAX_PARAMETERS)
    description = validate.text(
        template.description, "template.description", limits.MAX_DESCRIPTION_BYTES
    )
    declared = [
        _parse_parameter(parameter, f"template.parameters[{index}]")
        for index, parameter in enumerate(template.parameters)
    ]
    if (rejection := parameters.check(declared, "template.parameters")) is not None:
        raise Rejected(rejection)
    try:
        _reject_per_run_fields(template.root, "template.root")
        nodes = parser.read_template(template.root, "template.root")
    except Rejected as error:
        if error.rejection.reason != "INVALID_FIELD":
            raise
        raise Rejected(replace(error.rejection, reason="TEMPLATE_INVALID")) from None
    if template.update_policy not in pb.UpdatePolicy.values():
        raise invalid(
            "template.update_policy", "must be UPDATE_POLICY_ALL_RUNS or UPDATE_POLICY_NEW_RUNS"
        )
    pins_runs = template.update_policy != pb.UPDATE_POLICY_ALL_RUNS
    version = validate.plain_text(template.version, "template.version", MAX_VERSION_BYTES)
    if version and not pins_runs:
        raise invalid(
            "template.version",
            "needs updatePolicy: NewRuns, so that an edit cannot change a run's version",
        )
    return TemplateSpec(
        nodes, declared, description, pins_runs, version, _parse_concurrency(template)
    )


def _parse_concurrency(template: pb.FlowTemplate) -> RunLimit | None:
    if not template.HasField("concurrency"):
        return None
    message, field = template.concurrency, "template.concurrency"
    if not template.root.HasField("graph"):
        raise invalid(field, "applies only to a graph; use steps instead of a tree of nodes")
    return RunLimit(
        template.name,
        validate.number(message.limit or 1, f"{field}.limit", 1, MAX_CONCURRENT_RUNS),
        validate.plain_text(message.key, f"{field}.key", MAX_KEY_BYTES),
        message.name and validate.queue(message.name, f"{field}.name"),
        validate.duration(message.timeout_ms, f"{field}.timeout_ms"),
    )


def _parse_parameter(parameter: pb.FlowParameter, field: str) -> parameters.Parameter:
    if len(parameter.enum_json) > MAX_VALUES:
        raise too_many_entries(f"{field}.enum_json", len(parameter.enum_json), MAX_VALUES)
    return parameters.Parameter(
        parameter.name,
        int(parameter.type),
        parameter.default_json if parameter.HasField("default_json") else None,
        validate.text(parameter.description, f"{field}.description", limits.MAX_DESCRIPTION_BYTES),
        tuple(parameter.enum_json),
    )


def _reject_per_run_fields(node: types_pb2.FlowNode, path: str) -> None:
    steps = (
        (step.job, f"{path}.graph.{field}[{index}]")
        for field in ("steps", "finally_steps")
        for index, step in enumerate(getattr(node.graph, field))
    )
    for job, owner in ((node.job, path), *steps):
        for field, problem in _PER_RUN.items():
            if getattr(job, field):
                raise invalid(f"{owner}.job.{field}", problem)
    for index, child in enumerate(node.children):
        _reject_per_run_fields(child, f"{path}.children[{index}]")


def template_message(record: TemplateRecord) -> pb.FlowTemplate:
    """Convert a stored template. Listed records have no nodes, so their root is left unset."""
    message = pb.FlowTemplate(
        name=record.name,
        description=record.spec.description,
        parameters=[_parameter_message(parameter) for parameter in record.spec.parameters],
        content_hash=record.content_hash,
        node_count=record.node_count,
        created_at_ms=record.created_at_ms,
        updated_at_ms=record.updated_at_ms,
        warnings=record.warnings,
        update_policy=pb.UPDATE_POLICY_NEW_RUNS
        if record.spec.pins_runs
        else pb.UPDATE_POLICY_ALL_RUNS,
        version=record.spec.version,
        last_run=asdict(record.last_run) if record.last_run else None,
        runs=pb.TemplateRuns(**asdict(record.runs)) if record.runs else None,
    )
    if record.spec.nodes:
        message.root.CopyFrom(template_tree_message(record.spec.nodes))
    if (limit := record.spec.concurrency) is not None:
        message.concurrency.CopyFrom(
            pb.TemplateConcurrency(
                limit=limit.limit, key=limit.key, name=limit.name, timeout_ms=limit.timeout_ms
            )
        )
    if record.owner is not None:
        message.owner.CopyFrom(owner_message(record.owner))
    return message


def template_tree_message(nodes: Sequence[NewNode]) -> types_pb2.FlowNode:
    """Rebuild a tree from a pre-order list of nodes."""
    if nodes[0].step is not None:
        return types_pb2.FlowNode(graph=graph_message(nodes))
    messages: list[types_pb2.FlowNode] = []
    root = types_pb2.FlowNode()
    for node in nodes:
        message = root if node.parent < 0 else messages[node.parent].children.add()
        message.job.CopyFrom(job_spec_message(node.job))
        if node.parent >= 0:
            message.key, message.on_failure = node.key, proto_enum(node.on_failure)
        messages.append(message)
    return root


def _parameter_message(parameter: parameters.Parameter) -> pb.FlowParameter:
    return pb.FlowParameter(
        name=parameter.name,
        type=proto_enum(parameter.type),
        default_json=parameter.default_json,
        description=parameter.description,
        enum_json=parameter.enum_json,
    )
