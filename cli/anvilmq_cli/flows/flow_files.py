"""Validates flow and flow template documents and converts them to protobuf messages."""

from collections.abc import Mapping
from typing import Any

import msgspec

from anvilmq_cli.input import manifest_warnings
from anvilmq_manifests import (
    convert,
    foreign_references,
    inline,
    validation,
    workspaces,
)
from anvilmq_manifests.pitfalls import unused_parameters
from anvilmq_manifests.specs import ManifestError, TemplateSpec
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
    # A flow that is added directly has no template to pin, so the default does not apply to it.
    is_policy_set = "root" in document or "updatePolicy" in document.get("spec", document)
    if is_policy_set and template.update_policy == UPDATE_POLICY_NEW_RUNS and uses_templates:
        raise ManifestError(
            "updatePolicy: not supported by `flow add`; use `flow template apply` and then `flow run`"
        )
    return template.root


def warnings(document: Any, templates: Mapping[str, workspaces.Outline] | None = None) -> list[str]:
    """List the likely mistakes in a valid document. `templates` has those that it may nest."""
    is_protobuf_json = "root" in document
    if not is_protobuf_json:
        return manifest_warnings.collect("FlowTemplate", document, _BareSpec, templates or {})
    template = _parse(document)
    # JSON has the payloads in base64, but the binary form has their text.
    text = template.SerializeToString().decode(errors="replace")
    names = [parameter.name for parameter in template.parameters]
    return [
        *unused_parameters.missing_from([text], names, "parameters"),
        *foreign_references.warnings(document),
    ]


def outline(document: Any) -> workspaces.Outline:
    """Summarize the workspace and the nested templates of a valid document."""
    return workspaces.outline({} if "root" in document else document.get("spec", document))


def _parse(document: Any) -> FlowTemplate:
    if validation.is_manifest(document):
        template = validation.from_manifest(document, "FlowTemplate", TemplateSpec, _build)
        manifest_warnings.check("FlowTemplate", document, _BareSpec)
        return template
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
    manifest_warnings.check("FlowTemplate", document, _BareSpec)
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
