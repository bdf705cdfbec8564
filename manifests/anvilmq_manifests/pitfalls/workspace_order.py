"""Warns of steps that share a workspace, although neither waits for the other.

Using a result orders two steps, but using a file does not.
"""

from collections.abc import Iterator, Mapping
from typing import Any

from anvilmq_manifests import pod_references, specs
from anvilmq_manifests.workspaces import Outline


def warnings(
    spec: Mapping[str, Any],
    parsed: specs.TemplateSpec,
    dependencies: Mapping[str, set[str]],
    templates: Mapping[str, Outline],
) -> Iterator[str]:
    """Warn of each step that may start before the files of the steps above it exist.

    Steps belong together if one waits for the other, or if both belong with a third. So two
    downloads that one step merges get no warning. An empty `dependsOn` shows that the author has
    considered the order.

    Args:
        spec: The spec as it was written. Only that tells an empty `dependsOn` from a missing one.
        dependencies: The steps that each one waits for directly, by name.
        templates: The known FlowTemplates, by name.
    """
    if parsed.workspace is None:
        return
    # A nested template may use the files too, so it can connect two pods.
    users = {step.name for step in parsed.steps if step.template or _mounts_workspace(step)}
    groups = {name: {name} for name in users}
    for name in users:
        for awaited in users & pod_references.with_dependencies(name, dependencies):
            if groups[awaited] is not groups[name]:
                merged = groups[name] | groups[awaited]
                groups.update(dict.fromkeys(merged, merged))
    declared = {step["name"]: step.get("dependsOn") for step in spec["steps"]}
    earlier: list[str] = []
    for index, step in enumerate(parsed.steps):
        if not _mounts_workspace(step) and not _passes_workspace_on(step, templates):
            continue
        is_separate = groups[step.name].isdisjoint(earlier)
        if earlier and is_separate and (remedy := _remedy(step.name, earlier[-1], declared)):
            yield (
                f"steps[{index}]: step {step.name!r} shares the workspace with step {earlier[-1]!r}, "
                f"but does not wait for it; {remedy}"
            )
        earlier.append(step.name)


def _remedy(name: str, other: str, declared: Mapping[str, list[str] | None]) -> str | None:
    """Say how to order two steps, unless their `dependsOn` in `declared` is deliberate."""
    if declared[name] is None:
        return f"add dependsOn: [{other}] if it needs that step's files, or else dependsOn: []"
    if declared[name] and declared[other] is None:
        return (
            f"add {other} to its dependsOn if it needs that step's files, "
            f"or else give step {other!r} dependsOn: []"
        )
    return None


def _passes_workspace_on(step: specs.StepSpec, templates: Mapping[str, Outline]) -> bool:
    """Return whether a step runs a template that is known to mount the same volume."""
    if step.template is None or step.template.name not in templates:
        return False
    workspace = templates[step.template.name].workspace
    return workspace is not None and not workspace.get("private")


def _mounts_workspace(step: specs.StepSpec) -> bool:
    return step.job is not None and step.job.pod is not None and step.job.workspace is not False
