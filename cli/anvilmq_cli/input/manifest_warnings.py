"""Collects the warnings that `lint` gives for a manifest or a bare spec."""

from collections.abc import Mapping
from typing import Any

from anvilmq_manifests import admission, pitfalls, pod_checks, validation
from anvilmq_manifests.specs import ManifestError
from anvilmq_manifests.workspaces import Outline


def collect(
    kind: str, document: Any, spec_type: type[Any], templates: Mapping[str, Outline]
) -> list[str]:
    """List the likely mistakes in a valid document, and why Kubernetes would reject it.

    `templates` has the FlowTemplates of the same input, by name.
    """
    # A manifest has its fields under `spec`, and a bare spec has them at the top level.
    spec = validation.without_empty_fields(document.get("spec", document), spec_type)
    pod_problems = dict.fromkeys(f"spec.{problem}" for problem in pod_checks.problems(kind, spec))
    warnings = [*pod_problems, *pitfalls.warnings(kind, spec, templates)]
    if validation.is_manifest(document):
        return admission.with_warnings(warnings, document)
    return [warning.removeprefix("spec.") for warning in warnings]


def check(kind: str, document: Any, spec_type: type[Any]) -> None:
    """Raise ManifestError if a reference in an otherwise valid document would stay as text."""
    spec = validation.without_empty_fields(document.get("spec", document), spec_type)
    try:
        pitfalls.check(kind, spec)
    except ManifestError as error:
        prefix = "spec." if validation.is_manifest(document) else ""
        raise ManifestError(f"{prefix}{error}") from None
