"""Chooses the resource that `anvilmq try` runs."""

from typing import Final

from anvilmq_cli.exits import UsageError
from anvilmq_local import steps
from anvilmq_local.bundle import Bundle, Resource
from anvilmq_manifests.resources import FLOW_RUN, FLOW_TEMPLATE, JOB_SCHEDULER

_KINDS: Final = (FLOW_RUN, JOB_SCHEDULER, FLOW_TEMPLATE)
"""The kinds that can run, in order of preference."""


def choose(bundle: Bundle, name: str | None) -> Resource:
    """Return the resource to run. Raises UsageError if there is none, or if the choice is
    ambiguous.

    Without a name, FlowRuns are preferred to schedulers, and schedulers to templates. The preferred
    kind must have exactly one candidate. A template that is nested in another is not a candidate.
    """
    runnable = [resource for kind in _KINDS for resource in bundle.of(kind)]
    if not runnable and bundle.skipped["CronJob"]:
        raise UsageError(
            "",
            "a CronJob must first become a JobScheduler; run: "
            "anvilmq import cronjobs < FILE | anvilmq try -",
        )
    if not runnable:
        raise UsageError(
            "",
            "the input has no FlowRun, JobScheduler or FlowTemplate; add the file that defines one",
        )
    if name is not None:
        for resource in runnable:
            if name.lower() in (resource.name, _full_name(resource)):
                return resource
        raise UsageError(
            "--name", f"the input has no resource named {name!r}; use one of {_names(runnable)}"
        )
    preferred_kind = runnable[0].kind  # `_KINDS`, and so `runnable`, is in order of preference.
    candidates = bundle.of(preferred_kind)
    if preferred_kind == FLOW_TEMPLATE:
        candidates = outermost_templates(bundle)
    if len(candidates) > 1:
        raise UsageError(
            "",
            f"the input has several resources to run; choose one with --name: {_names(candidates)}",
        )
    return candidates[0]


def outermost_templates(bundle: Bundle) -> list[Resource]:
    """Return the templates that no other one nests, or all of them if a cycle leaves none."""
    templates = bundle.of(FLOW_TEMPLATE)
    nested_names = {
        inner.name for outer in templates for inner in steps.nested_templates(bundle, outer)
    }
    outermost = [template for template in templates if template.name not in nested_names]
    return outermost or templates


def _full_name(resource: Resource) -> str:
    return f"{resource.kind.lower()}/{resource.name}"


def _names(resources: list[Resource]) -> str:
    return ", ".join(map(_full_name, resources))
