"""Chooses the resource that `anvilmq try` runs."""

from __future__ import annotations

from typing import Final

from anvilmq.local import steps
from anvilmq.local.bundle import Bundle, Resource
from anvilmq.manifests.resources import FLOW_RUN, FLOW_TEMPLATE, JOB_SCHEDULER
from anvilmq_cli.exits import UsageError

_KINDS: Final = (FLOW_RUN, JOB_SCHEDULER, FLOW_TEMPLATE)
"""The kinds that can run, in order of preference."""


def choose(bundle: Bundle, name: str | None) -> Resource:
    """Return the named resource, or else the only candidate of the first kind that has any. Raises UsageError."""
    runnable = [resource for kind in _KINDS for resource in bundle.of(kind)]
    if not runnable:
        raise UsageError("", "the input has no FlowRun, JobScheduler or FlowTemplate; add the file that defines one")
    if name is not None:
        for resource in runnable:
            if name.lower() in (resource.name, _full_name(resource)):
                return resource
        raise UsageError("--name", f"the input has no resource named {name!r}; use one of {_names(runnable)}")
    candidates = bundle.of(runnable[0].kind)
    if runnable[0].kind == FLOW_TEMPLATE:
        nested = {inner.name for outer in candidates for inner in steps.nested_templates(bundle, outer)}
        candidates = [template for template in candidates if template.name not in nested] or candidates
    if len(candidates) > 1:
        raise UsageError("", f"the input has several resources to run; choose one with --name: {_names(candidates)}")
    return candidates[0]


def _full_name(resource: Resource) -> str:
    return f"{resource.kind.lower()}/{resource.name}"


def _names(resources: list[Resource]) -> str:
    return ", ".join(map(_full_name, resources))
