"""Finds what would keep a pod or a request from running locally, before anything starts."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping
from typing import Any

from anvilmq.local import http_steps, kubelet, pod_fields
from anvilmq.local.bundle import Bundle
from anvilmq.local.steps import DefinedHandler
from anvilmq.manifests import pod_checks, strings
from anvilmq.manifests.resources import Malformed
from anvilmq.pods import attempt
from anvilmq.pods.handlers import MANAGED_POOL, Pool

Fields = Mapping[str, Any]


def check_renders(defined: DefinedHandler) -> None:
    """Render a handler's pod with sample values, and raise ManifestError if that fails, as for a bad reference."""
    try:
        if defined.handler.pod is not None:
            # The rendered pod is discarded, so its pool needs no real namespace or UID.
            attempt.sample_pod(Pool(namespace="", name=MANAGED_POOL, uid=""), defined.handler)
    except Malformed as error:
        raise defined.resource.error(f"{defined.field}.pod: {error}") from None


def check_runs(defined: DefinedHandler, bundle: Bundle, host_volumes: Collection[str]) -> None:
    """Raise ManifestError for the first reason why a handler's request or pod cannot really run on this machine.

    `host_volumes` names the volumes for which the user has supplied a directory.
    """
    handler = defined.handler
    if handler.http is not None:
        try:
            # These calls only check that the Secrets exist and are valid.
            http_steps.secret_url(handler.http, bundle)
            http_steps.headers(handler.http, bundle)
        except kubelet.Unresolved as error:
            raise defined.resource.error(f"{defined.field}.http: {error}") from None
    if handler.pod is not None:
        problem = next(pod_problems(handler.pod, bundle, host_volumes), None)
        if problem is not None:
            raise defined.resource.error(f"{defined.field}.pod.{problem}")


def pod_problems(pod: Fields, bundle: Bundle, host_volumes: Collection[str]) -> Iterator[str]:
    """Yield the reasons why a valid pod cannot run locally. Each starts with the path of a field."""
    for field in pod_fields.unapplied(pod):
        if field.is_refused:
            yield f"{field.path}: a local run does not support this field; remove it, or stub the step"
    if len(pod["spec"]["containers"]) > 1:
        remedy = "move the others to initContainers, with restartPolicy: Always for a sidecar, or stub the step"
        yield f"spec.containers: a local run supports only one ordinary container; {remedy}"
    for path, container in pod_checks.containers(pod):
        yield from _container_problems(path, container, pod, bundle)
    for volume in pod["spec"].get("volumes", ()):
        path = f"spec.volumes[{volume['name']}]"
        needs_directory = "persistentVolumeClaim" in volume or "hostPath" in volume
        if needs_directory and volume["name"] not in host_volumes:
            yield f"{path}: needs a directory on this machine; add --volume {volume['name']}=DIR, or stub the step"
        try:
            if not _depends_on_run_time_values(volume):
                kubelet.files(volume, pod, bundle)  # Only checks that the contents can be resolved.
        except kubelet.Unresolved as error:
            yield f"{path}: {error}"


def _container_problems(path: str, container: Fields, pod: Fields, bundle: Bundle) -> Iterator[str]:
    """Yield the unsupported settings of the container at `path`, and the variables that cannot be resolved."""
    is_sidecar = (
        path.startswith("spec.initContainers") and container.get("restartPolicy") == "Always"
    )
    if not is_sidecar:
        if container.get("restartPolicy", "Never") != "Never":
            yield f"{path}.restartPolicy: a local run restarts no container; remove it, or stub the step"
        if "startupProbe" in container:
            yield f"{path}.startupProbe: a local run supports it only on a sidecar; remove it, or stub the step"
    for field in ("envFrom", "env"):
        for index, item in enumerate(container.get(field, ())):
            try:
                if not _depends_on_run_time_values(item):
                    # Resolve each entry alone, so that the problem can name it.
                    with_only_this_item = {**container, "envFrom": [], "env": [], field: [item]}
                    kubelet.variables(pod, with_only_this_item, bundle)
            except kubelet.Unresolved as error:
                yield f"{path}.{field}[{item.get('name', index)}]: {error}"


def _depends_on_run_time_values(value: Fields) -> bool:
    """Return whether any string in a value has a `$(...)` reference, which cannot be checked before run time."""
    return any("$(" in text for _, text in strings.with_fields(value))


def ignored_fields(handlers: Iterable[DefinedHandler]) -> list[str]:
    """Return the names of the fields that the pods set and a local run ignores."""
    pods = [defined.handler.pod for defined in handlers if defined.handler.pod is not None]
    return sorted(
        {field.name for pod in pods for field in pod_fields.unapplied(pod) if not field.is_refused}
    )
