"""Finds the problems of a workspace that only show when several FlowTemplates are compared."""

import copy
import re
from collections.abc import Iterator, Mapping
from typing import Any, Final, NamedTuple

from anvilmq_manifests import pod_defaults, strings

_USUAL_PATH: Final = re.compile(r"(?<![\w./-])/workspace(?![\w.-])")


class Outline(NamedTuple):
    """The parts of a FlowTemplate that decide which volumes and concurrency slots its runs have.

    Attributes:
        workspace: The field as it was written.
        nested: The name of the template that each template step runs, and whether the step is a
            loop.
        calls: The name of the template that each template step runs, and the parameters that it
            passes.
        slot_name: The value of `concurrency.name`, if it is set.
        slot_key: The value of `concurrency.key`, if it is set.
        groups: The path and the value of each `groupId` of a step's own pod or request, unless the
            value differs in every run.
        unmounted: The steps whose pods name `/workspace`, and mount nothing there themselves.
    """

    workspace: Mapping[str, Any] | None
    nested: tuple[tuple[str, bool], ...]
    calls: tuple[tuple[str, Mapping[str, Any]], ...] = ()
    slot_name: str = ""
    slot_key: str = ""
    groups: tuple[tuple[str, str], ...] = ()
    unmounted: tuple[str, ...] = ()


def outline(spec: Mapping[str, Any]) -> Outline:
    """Extract the workspace, the nested templates and the concurrency settings from a valid
    FlowTemplate spec.
    """
    steps = [*(spec.get("steps") or ()), *(spec.get("finally") or ())]
    template_steps = [step for step in steps if step.get("template")]
    concurrency = spec.get("concurrency") or {}
    nested = []
    calls = []
    for step in template_steps:
        name = step["template"]["name"]
        is_loop = "forEach" in step
        nested.append((name, is_loop))
        calls.append((name, step["template"].get("params") or {}))
    return Outline(
        workspace=copy.copy(spec.get("workspace")),  # `try` edits the original.
        nested=tuple(nested),
        calls=tuple(calls),
        slot_name=concurrency.get("name") or "",
        slot_key=concurrency.get("key") or "",
        groups=tuple(_groups(spec)),
        unmounted=tuple(step["name"] for step in steps if _expects_workspace(step, spec)),
    )


def _expects_workspace(step: Mapping[str, Any], spec: Mapping[str, Any]) -> bool:
    job = step.get("job") or {}
    if job.get("pod") is None or job.get("workspace") is False:
        return False
    pod = pod_defaults.merge(job["pod"], spec.get("podDefaults"))
    fields = [field for field, text in strings.with_fields(pod) if _USUAL_PATH.search(text)]
    return bool(fields) and not any(field.endswith("mountPath") for field in fields)


def _groups(spec: Mapping[str, Any]) -> Iterator[tuple[str, str]]:
    for field in ("steps", "finally"):
        for index, step in enumerate(spec.get(field) or ()):
            job = step.get("job") or {}
            group_id = job.get("groupId")
            if group_id and not job.get("queue") and "$(run.id)" not in group_id:
                yield f"{field}[{index}].job.groupId", group_id


def sharing_warnings(outer: Outline, templates: Mapping[str, Outline]) -> list[str]:
    """Warn if nested runs that each ask for a volume would get the same one, without the outer
    template saying so.
    """
    if outer.workspace is not None:
        return []
    # Only a template without a workspace passes the question on to the templates inside it.
    askers, runs, pending = set[str](), dict[str, int](), [*outer.nested]
    while pending:
        name, is_repeated = pending.pop()
        if name not in templates or runs.get(name, 0) > 1:
            continue
        runs[name] = runs.get(name, 0) + 1 + is_repeated
        if templates[name].workspace is None:
            pending += (
                (inner, is_loop or runs[name] > 1) for inner, is_loop in templates[name].nested
            )
        elif any(_sized(name, templates, set(), shared_only=True)):
            askers.add(name)
    if sum(runs[name] for name in askers) < 2:
        return []
    names = " and ".join(sorted(askers))
    return [f"workspace: {describe_sharing(names)}"]


def describe_sharing(templates: str) -> str:
    """Describe the danger of a volume that several nested runs share, and both remedies."""
    return (
        f"several runs of {templates} share one volume, so they can overwrite each other's files; set workspace.private "
        "in the nested template to give each run its own, or add a workspace to the outer template to share one"
    )


def replacement_warnings(name: str, templates: Mapping[str, Outline]) -> list[str]:
    """Warn a scheduler that replaces the runs of a template, if each of them leaves a volume for
    the default time.
    """
    keepers = [
        one
        for one, workspace in _sized(name, templates, set())
        if "keepFailedSeconds" not in workspace
    ]
    return [
        "concurrencyPolicy: each run that is replaced keeps its workspace for a day; set "
        f"workspace.keepFailedSeconds in FlowTemplate {one}"
        for one in keepers
    ]


def _sized(
    name: str,
    templates: Mapping[str, Outline],
    seen: set[str],
    *,
    shared_only: bool = False,
    is_sized: bool = False,
) -> Iterator[tuple[str, Mapping[str, Any]]]:
    """Yield the templates at or below this one whose workspace configures a claim."""
    if name in seen or name not in templates:
        return
    seen.add(name)
    workspace = templates[name].workspace or {}
    if shared_only and workspace.get("private"):
        return
    if workspace.get("size") and (workspace.get("private") or not is_sized):
        yield name, workspace
    for inner, _ in templates[name].nested:
        yield from _sized(
            inner,
            templates,
            seen,
            shared_only=shared_only,
            is_sized=is_sized or "size" in workspace,
        )
