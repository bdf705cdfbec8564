"""Warns of valid manifests that probably do not do what their author expects.

`lint` and the operator share these warnings.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import msgspec

from anvilmq.manifests import foreign_references, pod_references, specs
from anvilmq.manifests.pitfalls import image_versions, literals, skips


def of_template(spec: Mapping[str, Any]) -> list[str]:
    """Return the warnings for a valid FlowTemplate's spec. Each starts with a field's path."""
    parsed = msgspec.convert(spec, specs.TemplateSpec)
    # The plan lists the references that are replaced in each step's pod, and warns of the others.
    reference_plan = pod_references.plan(parsed)
    pod_references_by_step = reference_plan.reserved
    warnings = [
        *skips.warnings(parsed, pod_references_by_step),
        *image_versions.warnings(parsed),
        *foreign_references.warnings(spec),
        *literals.warnings(parsed),
        *reference_plan.warnings,
    ]
    return list(dict.fromkeys(warnings))


def of_scheduler(spec: Mapping[str, Any]) -> list[str]:
    """Return the warnings for the spec of a valid JobScheduler."""
    job = msgspec.convert(spec.get("jobTemplate") or {}, specs.JobTemplate)
    warnings = [*foreign_references.warnings(spec), *pod_references.scheduler_warnings(job)]
    return list(dict.fromkeys(warnings))
