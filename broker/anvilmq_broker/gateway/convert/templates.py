"""Conversion of flow templates and their parameters."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from anvilmq_broker.domain import commands
from anvilmq_broker.domain.flows import parameters
from anvilmq_broker.gateway import limits, validate
from anvilmq_broker.gateway.context import Call, Context
from anvilmq_broker.gateway.convert.common import proto_enum
from anvilmq_broker.gateway.convert.flows import FlowParser
from anvilmq_broker.gateway.convert.job_specs import job_spec_message
from anvilmq_broker.gateway.convert.owners import owner_message
from anvilmq_broker.gateway.errors import (
    Rejected,
    invalid,
    parameter_invalid,
    required,
    too_many_entries,
)
from anvilmq_proto.v1 import flow_template_service_pb2 as pb
from anvilmq_proto.v1 import types_pb2

MAX_PARAMETERS: Final = 64
MAX_VALUES: Final = 64
_ABSOLUTE: Final = {
    "run_at_ms": "is not allowed in a template, because it is an absolute time; use delay_ms",
    "expires_at_ms": "is not allowed in a template, because it is an absolute time; use expires_after_ms",
}


def parse_template(context: Context, call: Call, template: pb.FlowTemplate) -> commands.TemplateSpec:
    """What a template says, checked alone; every node's queue is one that the caller reaches."""
    if not template.HasField("root"):
        raise required("template.root")
    if len(template.parameters) > MAX_PARAMETERS:
        raise too_many_entries("template.parameters", len(template.parameters), MAX_PARAMETERS)
    description = validate.text(template.description, "template.description", limits.MAX_DESCRIPTION_BYTES)
    declared = [_parse_parameter(it, f"template.parameters[{place}]") for place, it in enumerate(template.parameters)]
    if (refused := parameters.check(declared, "template.parameters")) is not None:
        raise Rejected(refused)
    try:
        _reject_absolute_times(template.root, "template.root")
        nodes = FlowParser(context, call).read_template(template.root, "template.root")
    except Rejected as error:
        if error.refused.reason != "INVALID_FIELD":
            raise
        raise Rejected(replace(error.refused, reason="TEMPLATE_INVALID")) from None
    return commands.TemplateSpec(nodes, declared, description)


def _parse_parameter(it: pb.FlowParameter, field: str) -> parameters.Parameter:
    if len(it.enum_json) > MAX_VALUES:
        raise too_many_entries(f"{field}.enum_json", len(it.enum_json), MAX_VALUES)
    return parameters.Parameter(
        it.name,
        int(it.type),
        it.default_json if it.HasField("default_json") else None,
        validate.text(it.description, f"{field}.description", limits.MAX_DESCRIPTION_BYTES),
        tuple(it.enum_json),
    )


def _reject_absolute_times(node: types_pb2.FlowNode, path: str) -> None:
    for field, why in _ABSOLUTE.items():
        if getattr(node.job, field):
            raise invalid(f"{path}.job.{field}", why)
    for place, child in enumerate(node.children):
        _reject_absolute_times(child, f"{path}.children[{place}]")


def parse_parameters(text: str, field: str) -> str:
    """Parameters of a run: one JSON object, or nothing."""
    if not text:
        return ""
    try:
        validate.json_text(text, field, limits.MAX_PARAMETERS_BYTES)
        msgspec.json.decode(text, type=dict[str, Any])
    except (Rejected, msgspec.DecodeError, RecursionError) as error:
        if isinstance(error, Rejected) and error.refused.reason != "INVALID_FIELD":
            raise
        raise parameter_invalid(field, "must be a JSON object, such as {}") from None
    return text


def template_message(record: commands.TemplateRecord) -> pb.FlowTemplate:
    """A template as readers see it; without its tree when the record has none."""
    told = pb.FlowTemplate(
        name=record.name,
        description=record.spec.description,
        parameters=[_parameter_message(it) for it in record.spec.parameters],
        content_hash=record.content_hash,
        node_count=record.node_count,
        created_at_ms=record.created_at_ms,
        updated_at_ms=record.updated_at_ms,
    )
    if record.spec.nodes:
        told.root.CopyFrom(template_tree_message(record.spec.nodes))
    if record.owner is not None:
        told.owner.CopyFrom(owner_message(record.owner))
    return told


def template_tree_message(nodes: Sequence[commands.NewNode]) -> types_pb2.FlowNode:
    """The nodes as a tree."""
    made: list[types_pb2.FlowNode] = []
    root = types_pb2.FlowNode()
    for node in nodes:
        place = root if node.parent < 0 else made[node.parent].children.add()
        place.job.CopyFrom(job_spec_message(node.job))
        if node.parent >= 0:
            place.key, place.on_failure = node.key, proto_enum(node.on_failure)
        made.append(place)
    return root


def _parameter_message(it: parameters.Parameter) -> pb.FlowParameter:
    return pb.FlowParameter(
        name=it.name,
        type=proto_enum(it.type),
        default_json=it.default_json,
        description=it.description,
        enum_json=it.enum_json,
    )
