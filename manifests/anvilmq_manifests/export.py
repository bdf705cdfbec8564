"""Converts a stored template back to the manifest that a user would write."""

from collections.abc import Mapping
from typing import Any, Final

import msgspec
from google.protobuf.message import Message

from anvilmq_manifests import specs
from anvilmq_proto.v1 import flow_template_service_pb2, types_pb2

_RENAMED: Final = {
    "kind": "type",
    "parameters": "params",
    "finallySteps": "finally",
    "jitter": "jitterPercent",
}
_SPECS: Final[dict[type, type[msgspec.Struct]]] = {
    types_pb2.JobSpec: specs.JobTemplate,
    types_pb2.Graph: specs.TemplateSpec,
}


def template(message: flow_template_service_pb2.FlowTemplate) -> tuple[dict[str, Any], list[str]]:
    """Return a template's spec, and the names of the options that it sets although a manifest has
    no field for them.
    """
    omitted: set[str] = set()
    spec: dict[str, Any] = {"params": [_fields(item, omitted) for item in message.parameters]}
    if message.update_policy == flow_template_service_pb2.UPDATE_POLICY_NEW_RUNS:
        spec["version"] = message.version
    else:
        spec["updatePolicy"] = "AllRuns"
    if message.HasField("concurrency"):
        spec["concurrency"] = _fields(message.concurrency, omitted)
    if message.root.HasField("graph"):
        spec |= _fields(message.root.graph, omitted)
        if message.root.graph.name == message.name:
            omitted.discard("name")
    else:
        nodes: dict[str, dict[str, Any]] = {}
        _add_nodes(message.root, {}, nodes, omitted)
        spec["nodes"] = list(nodes.values())
    return {name: value for name, value in spec.items() if value or name == "result"}, sorted(
        omitted
    )


def _add_nodes(
    node: types_pb2.FlowNode, link: dict[str, str], nodes: dict[str, Any], omitted: set[str]
) -> None:
    # A key is unique only among its siblings, whereas a manifest's names are unique in the flow.
    name = node.key or node.job.name
    name = f"{name}-{len(nodes)}" if name in nodes else name
    policy = _fields(types_pb2.FlowNode(on_failure=node.on_failure), omitted)
    nodes[name] = {"name": name, **link, **policy, "job": _fields(node.job, omitted)}
    for child in node.children:
        _add_nodes(child, {"parent": name}, nodes, omitted)


def _fields(message: Message, omitted: set[str]) -> dict[str, Any]:
    fields: dict[str, Any] = {}
    for field, value in message.ListFields():
        name = field.json_name.removesuffix("Json")
        if name == "policy":
            fields |= _fields(value, omitted)
        elif name.endswith("Ms"):
            fields[f"{name.removesuffix('Ms')}Seconds"] = (
                value / 1_000 if value % 1_000 else value // 1_000
            )
        else:
            fields[_RENAMED.get(name, name)] = _value(field, value, omitted)
    if fields.get("contentType") == "application/json":
        del fields["contentType"]
    if fields.get("retainCompletedSeconds", -1) == fields.get("retainFailedSeconds", 0) >= 0:
        fields["ttlSecondsAfterFinished"] = fields.pop("retainCompletedSeconds")
        del fields["retainFailedSeconds"]
    if spec := _SPECS.get(type(message)):
        unknown = fields.keys() - spec.__struct_encode_fields__ | (
            {"data"} if "contentType" in fields else set()
        )
        omitted |= unknown
        return {name: value for name, value in fields.items() if name not in unknown}
    return fields


def _value(field: Any, value: Any, omitted: set[str]) -> Any:
    if isinstance(value, Message):
        return _fields(value, omitted)
    if isinstance(value, Mapping):
        return dict(sorted(value.items()))
    if not isinstance(value, str | bytes | int | float):
        return [_value(field, item, omitted) for item in value]
    if field.enum_type is not None:
        prefix = field.enum_type.values[0].name.removesuffix("UNSPECIFIED")
        return (
            field.enum_type.values_by_number[value]
            .name.removeprefix(prefix)
            .title()
            .replace("_", "")
        )
    if isinstance(value, bytes) or (isinstance(value, str) and field.name.endswith("_json")):
        try:
            return msgspec.json.decode(value)
        except msgspec.DecodeError, ValueError, RecursionError:
            omitted.add(field.json_name)
            return None
    return round(float(value) * 100) if field.name == "jitter" else value
