"""Validates flow and flow template documents and converts them to protobuf messages."""

from typing import Any

import msgspec

from anvilmq.manifests import (
    admission,
    convert,
    foreign_references,
    inline,
    pitfalls,
    pod_checks,
    validation,
    workspaces,
)
from anvilmq.manifests.specs import PARAMETER, ManifestError, TemplateSpec
from anvilmq_proto.v1.flow_template_service_pb2 import UPDATE_POLICY_NEW_RUNS, FlowTemplate
from anvilmq_proto.v1.types_pb2 import FlowNode


class _BareSpec(TemplateSpec, frozen=True, kw_only=True):
    name: str = ""
    description: str = ""


def to_template(document: Any) -> FlowTemplate:
    """Convert a manifest, a bare spec or protobuf JSON. Raises ManifestError if the document is
    invalid.
    """
    template = _parse(document)
    validation.check_name(template.name, "metadata.name" if "metadata" in document else "name")
    return template


def to_tree(document: Any) -> FlowNode:
    """Convert a document for `flow add`, which needs no name and allows no parameters."""
    template = _parse(document)
    inline.require_none(document)
    if template.parameters:
        raise ManifestError(
            "params: not supported by `flow add`; use `flow template apply` and then `flow run`"
        )
    if template.HasField("concurrency"):
        raise ManifestError(
            "concurrency: not supported by `flow add`; use `flow template apply` and then `flow run`"
        )
    graph = template.root.graph
    uses_templates = any(step.template.name for step in (*graph.steps, *graph.finally_steps))
    if template.update_policy == UPDATE_POLICY_NEW_RUNS and uses_templates:
        raise ManifestError(
            "updatePolicy: not supported by `flow add`; use `flow template apply` and then `flow run`"
        )
    return template.root


def warnings(document: Any) -> list[str]:
    """List the likely mistakes in a valid document."""
    is_protobuf_json = "root" in document
    if is_protobuf_json:
        return list(foreign_references.warnings(document))
    # A manifest has its fields under `spec`, and a bare spec has them at the top level.
    spec = validation.without_empty_fields(document.get("spec", document), _BareSpec)
    mistakes = [*pod_checks.problems("FlowTemplate", spec), *pitfalls.of_template(spec)]
    mistakes = list(dict.fromkeys(mistakes))
    if not validation.is_manifest(document):
        return mistakes
    return admission.with_warnings([f"spec.{mistake}" for mistake in mistakes], document)


def outline(document: Any) -> workspaces.Outline:
    """Summarize the workspace and the nested templates of a valid document."""
    return workspaces.outline({} if "root" in document else document.get("spec", document))


def workspace_parameters(document: Any) -> list[str]:
    """List the parameters that a valid document refers to in its workspace's size."""
    workspace = _spec(document).workspace
    return PARAMETER.findall(workspace.size) if workspace else []


def _spec(document: Any) -> TemplateSpec:
    return (
        TemplateSpec()
        if "root" in document
        else validation.decode(document.get("spec", document), _BareSpec)
    )


def _parse(document: Any) -> FlowTemplate:
    if validation.is_manifest(document):
        return validation.from_manifest(document, "FlowTemplate", TemplateSpec, _build)
    if "root" in document:
        fields = (
            "name",
            "description",
            "parameters",
            "root",
            "updatePolicy",
            "version",
            "concurrency",
        )
        return validation.from_proto_json(document, FlowTemplate(), fields)
    spec = validation.decode(document, _BareSpec)
    template = _build(spec.name, spec)
    template.description = spec.description
    return template


def _build(name: str, spec: TemplateSpec) -> FlowTemplate:
    """Validate a template's spec, and convert it to a protobuf message. Raises ManifestError."""
    validation.check_template(spec)
    template = convert.template(name, spec, msgspec.json.encode)
    if template.root.on_failure:
        raise ManifestError("nodes[0].onFailure: cannot be set on the root, which has no parent")
    # A node's key only distinguishes it from its siblings, so the root needs no key.
    template.root.key = ""
    return template
