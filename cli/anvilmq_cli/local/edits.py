"""Compares the manifests with those that a saved run started from."""

import hashlib
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final

from anvilmq_cli import exits
from anvilmq_cli.input import values
from anvilmq_cli.local.plan import Plan
from anvilmq_cli.local.saved_runs import Outline
from anvilmq_local.bundle import Bundle, Resource
from anvilmq_local.steps import LocalStep, Target
from anvilmq_local.stubs import Stub
from anvilmq_manifests import definitions, inline, pod_references, resources, specs, strings
from anvilmq_manifests.resources import CONFIG_MAP, FLOW_TEMPLATE, QUEUE, WORKER_POOL

_EDITABLE_IN_SPEC: Final = ("podDefaults", "allowedNames")
_EDITABLE_IN_JOB: Final = ("pod", "http", "workspace", *inline.POD_OPTIONS)
"""The fields that the runner reads for each attempt. The broker has stored all the others."""
REMEDY: Final = "undo that edit, or remove --resume to start a new run"


def outline(bundle: Bundle, entry: Resource, steps: Sequence[LocalStep]) -> Outline:
    """Return the parts of the manifests that a run of `entry` cannot change once it has started."""
    queue_names = {step.target[0] for step in steps if step.target}
    queues = [
        queue
        for queue in bundle.of(QUEUE)
        if queue.spec.get("queueName", queue.name) in queue_names
    ]
    used = {
        f"{resource.kind} {resource.name}": resource
        for resource in (entry, *(step.resource for step in steps), *queues)
        if resource.kind != WORKER_POOL
    }
    fields = {}
    references = {}
    for title, resource in used.items():
        fields[title] = {path: _digest(value) for path, value in _fixed_fields(resource.spec)}
        if resource.kind != FLOW_TEMPLATE:
            continue
        plan = pod_references.plan(resources.parse(resource.spec, specs.TemplateSpec))
        for name, reserved in plan.reserved.items():
            # A reference that stays as text maps to its escaped form.
            resolved = [text for text, value in reserved.items() if text == value]
            references[f"{resource.name}/{name}"] = resolved
    return Outline(fields, references)


def check(saved: Outline, current: Outline) -> None:
    """Raise UsageError for the first edit of a field that the broker has stored."""
    for title in {**saved.fields, **current.fields}:
        before = saved.fields.get(title)
        after = current.fields.get(title)
        if before is None or after is None:
            change = "added" if before is None else "removed"
            raise exits.UsageError("--resume", f"{title} was {change}; {REMEDY}")
        for path in {**before, **after}:
            if before.get(path) != after.get(path):
                problem = f"{title}: {path} was edited, but only pods and requests can change"
                raise exits.UsageError("--resume", f"{problem}; {REMEDY}")


def job_digest(plan: Plan, target: Target, stub: Stub | None) -> str:
    """Return a digest of what runs a job: its stub, or else its handler, images and ConfigMaps."""
    if stub is not None:
        fails = stub.pattern in (plan.flags["fail"] or ())
        results = values.pairs("--stub", plan.flags["stub"])
        return _digest({"result": results.get(stub.pattern), "fails": fails})
    defined = plan.handlers.get(target)
    if defined is None:
        return ""  # The code of a Python handler is not compared.
    texts = {text for _, text in strings.with_fields(defined.handler.pod or {})}
    config_maps = {
        config_map.name: config_map.spec
        for config_map in plan.bundle.of(CONFIG_MAP)
        if config_map.name in texts
    }
    images = {
        old: new
        for old, new in plan.images.items()
        if any(text == old or text.startswith((f"{old}:", f"{old}@")) for text in texts)
    }
    return _digest([defined.handler, config_maps, images])


def _fixed_fields(spec: Mapping[str, Any]) -> Iterator[tuple[str, Any]]:
    """Yield the path and the value of each field that is not part of a pod or a request."""
    for name, value in spec.items():
        if name in ("steps", "finally"):
            yield f"spec.{name}", sorted(step["name"] for step in value)
            for step in value:
                yield from _step_fields(f"spec.{name}[{step['name']}]", step)
        elif name == "jobTemplate":
            yield from _job_fields("spec.jobTemplate", value)
        elif name not in _EDITABLE_IN_SPEC:
            yield f"spec.{name}", value


def _step_fields(path: str, step: Mapping[str, Any]) -> Iterator[tuple[str, Any]]:
    for name, value in step.items():
        if name == "job":
            yield from _job_fields(f"{path}.job", value)
        else:
            yield f"{path}.{name}", value


def _job_fields(path: str, job: Mapping[str, Any]) -> Iterator[tuple[str, Any]]:
    for name, value in job.items():
        if name not in _EDITABLE_IN_JOB:
            yield f"{path}.{name}", value


def _digest(value: object) -> str:
    return hashlib.sha256(definitions.compact_json(value)).hexdigest()[:32]
