"""Knows our field for a field of a CronJob, Argo Workflows, Tekton or GitHub Actions."""

from collections.abc import Collection
from typing import Final

_SPELLINGS: Final = {
    "concurrency": ("synchronization",),
    "dependsOn": ("dependencies", "depends", "runAfter", "needs"),
    "finally": ("onExit",),
    "forEach": ("withItems", "withParam", "matrix", "strategy"),
    "maxAttempts": ("backoffLimit", "retries", "retryStrategy"),
    "optional": ("continueOn", "onError", "continue-on-error"),
    "params": ("arguments", "inputs", "parameters"),
    "schedule": ("cron",),
    "steps": ("tasks", "templates", "jobs"),
    "template": ("templateRef", "taskRef", "uses"),
    "when": ("if",),
    "workspace": ("workspaces", "volumeClaimTemplates"),
}


def equivalent(name: object, known: Collection[str]) -> str | None:
    """Return the field among `known` that does the job of the unknown field `name`, if any."""
    return next((field for field in known if name in _SPELLINGS.get(field, ())), None)


def describe_choices(known: Collection[str], likely: str | None) -> str:
    """List the valid fields, after the likely one if there is one. That one can be wrong."""
    choices = f"valid fields are {', '.join(known)}"
    if likely is None:
        return choices
    return f"did you mean {likely}? The {choices}"
