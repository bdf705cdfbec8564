"""Checks a whole manifest as Kubernetes would, for `lint`, local runs and test environments.

`check_header` and `check_spec` find the mistakes that make a resource unusable, and `rejections`
finds the other reasons for which Kubernetes would refuse it. A local run refuses both. A test
environment only warns about rejections. `lint` warns about both, because a file may be used
without Kubernetes.
"""

import json
import re
from collections.abc import Iterator, Mapping
from typing import Any, Final

from anvilmq_handlers.request_parts import check_url
from anvilmq_manifests import (
    crd_rules,
    definitions,
    pod_checks,
    pod_rules,
    resources,
    schema,
    specs,
    validation,
)
from anvilmq_manifests.resources import (
    CONFIG_MAP,
    FLOW_RUN,
    FLOW_TEMPLATE,
    JOB_SCHEDULER,
    QUEUE,
    SECRET,
    WORKER_POOL,
)
from anvilmq_manifests.specs import ManifestError

OWN_KINDS: Final = (FLOW_TEMPLATE, JOB_SCHEDULER, FLOW_RUN, QUEUE, WORKER_POOL)
REJECTED: Final = "(Kubernetes would reject this)"
_NAME: Final = re.compile(r"[a-z0-9]([-a-z0-9.]*[a-z0-9])?")

Fields = Mapping[str, Any]


def with_warnings(warnings: list[str], document: Fields) -> list[str]:
    """Return the warnings of `lint`, and one more for each other reason to reject the manifest."""
    added = [problem for problem in _problems(document) if problem not in warnings]
    return [*warnings, *(f"{problem} {REJECTED}" for problem in added)]


def _problems(document: Fields) -> list[str]:
    """Return the results of all the checks for an AnvilMQ resource that has a name."""
    name = document["metadata"]["name"]
    problems = []
    try:
        check_header(document, name)
    except ManifestError as error:
        problems.append(str(error))
    try:
        spec = check_spec(document, name)
    except ManifestError as error:
        problems += [str(error), *_metadata_problems(document)]
    else:
        problems += rejections(document, name, spec)
    return problems


def rejections(document: Fields, name: str, spec: Fields) -> list[str]:
    """Return why Kubernetes would reject a resource, or its pods, although it passed the checks."""
    kind = document["kind"]
    problems = list(_metadata_problems(document))
    if kind in OWN_KINDS:
        problems += crd_rules.problems(kind, name, spec)
        problems += [f"spec.{problem}" for problem in pod_rules.problems(kind, spec)]
    return problems


def _metadata_problems(document: Fields) -> Iterator[str]:
    metadata = document["metadata"]
    if document["kind"] == SECRET:
        # An unknown field may be a misplaced secret, so no error may name it.
        known = ("name", "namespace", "labels", "annotations")
        metadata = {field: metadata.get(field) for field in known}
    try:
        metadata = schema.check(metadata, schema.METADATA, "metadata")
        pod_checks.check_labels(metadata.get("labels", {}), "metadata.labels")
    except ManifestError as error:
        yield str(error)
    else:
        yield from pod_rules.metadata_problems(metadata, "metadata")


def check_header(document: Fields, name: str) -> None:
    """Raise ManifestError for an invalid kind, apiVersion or name, or an unknown top field."""
    kind = document["kind"]
    is_core = kind in (SECRET, CONFIG_MAP)
    if not is_core and kind not in OWN_KINDS:
        # A Broker is valid too, but it is skipped before this check.
        raise ManifestError(f"kind: must be one of {', '.join(OWN_KINDS)} or {resources.BROKER}")
    version = "v1" if is_core else resources.API_VERSION
    if document.get("apiVersion") != version:
        raise ManifestError(f"apiVersion: must be {version}")
    max_length = 253 if is_core or kind == QUEUE else 63
    if not _NAME.fullmatch(name) or len(name) > max_length:
        raise ManifestError(
            f"metadata.name: must have up to {max_length} lower-case letters, digits, "
            "dashes and dots"
        )
    if kind == SECRET and not all(str(field).isalpha() for field in document):
        # Valid top-level fields have only letters. Any other may be a misplaced secret, so the
        # error must not name it.
        raise ManifestError("has an unknown field; indent its values under stringData")
    contents = {
        SECRET: ("data", "stringData", "type", "immutable"),
        CONFIG_MAP: ("data", "binaryData", "immutable"),
    }
    content_fields = contents.get(kind, ("spec", "status"))
    validation.reject_unknown(document, ("apiVersion", "kind", "metadata", *content_fields))


def check_spec(document: Fields, name: str) -> dict[str, Any]:
    """Return the spec of an AnvilMQ resource, or raise ManifestError for its first problem."""
    try:
        return _checked_spec(document, name)
    except resources.Malformed as error:
        raise ManifestError(str(error)) from None
    except RecursionError:
        raise ManifestError("spec: a value is nested too deeply; flatten it") from None


def _checked_spec(document: Fields, name: str) -> dict[str, Any]:
    kind = document["kind"]
    spec: dict[str, Any] = schema.check(_as_json(document.get("spec") or {}), kind, "spec")
    try:
        if kind == FLOW_TEMPLATE:
            validation.check_template(resources.parse(spec, specs.TemplateSpec))
        elif kind == JOB_SCHEDULER:
            validation.check_scheduler(resources.parse(spec, specs.SchedulerSpec))
        first_problem = next(pod_checks.problems(kind, spec), None)
        if first_problem is not None:
            raise ManifestError(first_problem)
        for field, job in pod_checks.jobs(kind, spec):
            _check_request(job.get("http"), f"{field}.http")
    except ManifestError as error:
        raise ManifestError(f"spec.{error}") from None
    # The conversion to protobuf runs only for the errors that it raises.
    if kind == FLOW_TEMPLATE:
        definitions.template(name, spec)
    elif kind == JOB_SCHEDULER:
        definitions.scheduler(name, spec)
    elif kind == QUEUE:
        definitions.queue(name, spec)
    return spec


def _as_json(spec: Any) -> Any:
    """Return a spec as kubectl sends it, in which a key such as 404 has become a string."""
    try:
        return json.loads(json.dumps(spec))
    except TypeError as error:
        raise ManifestError(f"spec: {error}; write the value as a string") from None


def _check_request(request: Fields | None, path: str) -> None:
    """Raise ManifestError unless a job's `http` block, if any, has a valid url or a urlFrom."""
    if request is None:
        return
    if ("url" in request) == ("urlFrom" in request):
        raise ManifestError(f"{path}: set exactly one of url and urlFrom")
    try:
        if "url" in request:
            check_url(request["url"])
    except ValueError as error:
        raise ManifestError(f"{path}.url: {error}") from None
