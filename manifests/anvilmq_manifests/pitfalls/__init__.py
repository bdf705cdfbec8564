"""Warns of valid manifests that probably do not do what their author expects.

`lint`, `try`, `dev`, test environments and the operator all show the result of `warnings`.
"""

from collections.abc import Iterable, Iterator, Mapping
from typing import Any

import msgspec

from anvilmq_manifests import foreign_references, pod_references, resources, specs, workspaces
from anvilmq_manifests.pitfalls import (
    conditions,
    containers,
    failure_handlers,
    image_versions,
    literals,
    missing_workspace,
    parameter_syntax,
    shared_groups,
    shared_slots,
    skips,
    unused_parameters,
    workspace_order,
)
from anvilmq_manifests.workspaces import Outline


def warnings(kind: str, spec: Mapping[str, Any], templates: Mapping[str, Outline]) -> list[str]:
    """Return all the warnings for a valid resource. Each starts with a path such as `spec.steps`.

    Args:
        templates: The FlowTemplates that the resource may run, by name, as far as they are known.
    """
    return [f"spec.{message}" for message in dict.fromkeys(_of_resource(kind, spec, templates))]


def check(kind: str, spec: Mapping[str, Any]) -> None:
    """Reject a new or changed resource in which a reference would stay as text.

    Raises:
        ManifestError: The message names the first such field, by its path within the spec.
    """
    messages: Iterable[str]
    if kind == resources.FLOW_TEMPLATE:
        parsed = msgspec.convert(spec, specs.TemplateSpec)
        messages = [*literals.warnings(parsed), *pod_references.plan(parsed).warnings]
    elif kind == resources.JOB_SCHEDULER:
        messages = pod_references.scheduler_warnings(_job_of(spec))
    else:
        messages = _of_resource(kind, spec, {})
    for message in messages:
        if isinstance(message, pod_references.Unreplaced):
            raise specs.ManifestError(f"{message}. For the text itself, write $$( instead of $(")


def _of_resource(
    kind: str, spec: Mapping[str, Any], templates: Mapping[str, Outline]
) -> Iterator[str]:
    if kind == resources.FLOW_TEMPLATE:
        yield from _of_template(spec, templates)
    elif kind == resources.JOB_SCHEDULER:
        yield from _of_scheduler(spec, templates)
    elif kind == resources.WORKER_POOL:
        yield from _of_pool(spec)


def _of_template(spec: Mapping[str, Any], templates: Mapping[str, Outline]) -> Iterator[str]:
    parsed = msgspec.convert(spec, specs.TemplateSpec)
    outline = workspaces.outline(spec)
    # The plan lists the references that are replaced in each step's pod, and warns of the others.
    reference_plan = pod_references.plan(parsed)
    yield from workspaces.sharing_warnings(outline, templates)
    yield from workspace_order.warnings(spec, parsed, reference_plan.dependencies, templates)
    yield from missing_workspace.warnings(outline, templates)
    yield from shared_slots.warnings(outline, templates)
    yield from shared_groups.warnings(outline, templates)
    yield from conditions.warnings(parsed, reference_plan.dependencies)
    yield from skips.warnings(parsed, reference_plan.reserved)
    yield from failure_handlers.warnings(parsed, skips.links_of(parsed, reference_plan.reserved))
    yield from containers.warnings(parsed)
    yield from image_versions.warnings(parsed)
    yield from foreign_references.warnings(spec)
    yield from literals.warnings(parsed)
    yield from reference_plan.warnings
    yield from parameter_syntax.warnings(parsed)
    yield from unused_parameters.warnings(spec, parsed)


def _of_scheduler(spec: Mapping[str, Any], templates: Mapping[str, Outline]) -> Iterator[str]:
    if spec.get("concurrencyPolicy") == "Replace" and "flow" in spec:
        yield from workspaces.replacement_warnings(spec["flow"]["templateRef"]["name"], templates)
    if spec.get("after") and (deadline_s := spec.get("startingDeadlineSeconds")):
        yield (
            "startingDeadlineSeconds: also limits the wait for `after`, so a tick is missed if its "
            f"inputs take more than {deadline_s} seconds; remove it unless that is intended"
        )
    yield from foreign_references.warnings(spec)
    job = _job_of(spec)
    yield from pod_references.scheduler_warnings(job)
    yield from containers.pod_warnings(job.pod, "jobTemplate.pod")


def _job_of(spec: Mapping[str, Any]) -> specs.JobTemplate:
    return msgspec.convert(spec.get("jobTemplate") or {}, specs.JobTemplate)


def _of_pool(spec: Mapping[str, Any]) -> Iterator[str]:
    for index, handler in enumerate(spec.get("handlers") or ()):
        # The template or the scheduler that owns a handler has its warnings.
        if not handler.get("owner"):
            field = f"handlers[{index}]"
            yield from foreign_references.warnings(handler, field)
            yield from pod_references.pool_warnings(handler, field)
            yield from containers.pod_warnings(handler.get("pod"), f"{field}.pod")
