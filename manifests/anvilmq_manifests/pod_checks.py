"""Finds the mistakes in a pod template for which the API server would reject its Job."""

import math
import re
from collections.abc import Iterator, Mapping
from typing import Any, Final

from anvilmq_manifests import inline, pod_defaults, quantities, schema
from anvilmq_manifests.specs import ManifestError

_NAME: Final = re.compile(r"[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?")
_LABEL_VALUE: Final = re.compile(r"(?a)([A-Za-z0-9]([\w.-]{0,61}[A-Za-z0-9])?)?")
LABEL_KEY: Final = re.compile(
    r"(?a)([a-z0-9]([a-z0-9.-]{0,251}[a-z0-9])?/)?[A-Za-z0-9]([\w.-]{0,61}[A-Za-z0-9])?"
)
_CHOICES: Final = {
    "imagePullPolicy": ("Always", "IfNotPresent", "Never"),
    "terminationMessagePolicy": ("File", "FallbackToLogsOnError"),
    "restartPolicy": ("Always", "Never", "OnFailure"),
}

Fields = Mapping[str, Any]


def problems(kind: str, spec: Fields) -> Iterator[str]:
    """Yield the first mistake in each pod of a JobScheduler, a FlowTemplate or a WorkerPool."""
    try:
        schema.check(spec.get("podDefaults") or {}, schema.POD, "podDefaults")
    except ManifestError as error:
        yield str(error)
        return
    for field, job in jobs(kind, spec):
        if job.get("pod") is None:
            continue
        has_workspace = spec.get("workspace") is not None
        try:
            pod = with_defaults(spec, job, field)
            _check_pod(pod, f"{field}.pod", has_workspace=has_workspace)
        except ManifestError as error:
            yield str(error)


def with_defaults(spec: Fields, job: Fields, field: str) -> Fields:
    """Return the pod of the job at `field`, merged over podDefaults. Raises ManifestError."""
    defaults = schema.check(spec.get("podDefaults") or {}, schema.POD, "podDefaults")
    pod: Fields = pod_defaults.merge(schema.check(job["pod"], schema.POD, f"{field}.pod"), defaults)
    if job.get("workspace") is False:
        pod = pod_defaults.without_mounts(pod, inline.WORKSPACE_VOLUME)
    return pod


def jobs(kind: str, spec: Fields) -> Iterator[tuple[str, dict[str, Any]]]:
    """Yield the path and the fields of each job or handler in a spec."""
    if kind == "JobScheduler":
        if spec.get("jobTemplate"):
            yield "jobTemplate", spec["jobTemplate"]
        return
    for index, handler in enumerate(spec.get("handlers") or ()):
        yield f"handlers[{index}]", handler
    for field in ("steps", "finally", "nodes"):
        for index, step in enumerate(spec.get(field) or ()):
            if step.get("job"):
                yield f"{field}[{index}].job", step["job"]


def containers(pod: Fields) -> Iterator[tuple[str, Fields]]:
    """Yield the path and the fields of each container, in the order in which they start."""
    for field in ("initContainers", "containers"):
        for index, container in enumerate(pod.get("spec", {}).get(field) or ()):
            yield f"spec.{field}[{container.get('name', index)}]", container


def amount(quantity: object, divisor: object = 1) -> int:
    """Divide one valid Kubernetes quantity by another and round up: "1Gi" by "1Mi" is 1024."""
    return math.ceil(quantities.parse(quantity) / quantities.parse(divisor))


def _check_pod(pod: Fields, path: str, *, has_workspace: bool) -> None:
    """Raise ManifestError for the first mistake in a pod's labels, volumes or containers."""
    spec = pod.get("spec", {})
    if not spec.get("containers"):
        raise ManifestError(f"{path}.spec.containers: is required; add a container")
    check_labels(pod.get("metadata", {}).get("labels", {}), f"{path}.metadata.labels")
    volume_names = {inline.WORKSPACE_VOLUME} if has_workspace else set()
    for index, volume in enumerate(spec.get("volumes", ())):
        where = f"{path}.spec.volumes[{index}]"
        _add_unique_name(volume, volume_names, where)
        _check_volume_source(volume, where)
    container_names: set[str] = set()
    for field, container in containers(pod):
        _add_unique_name(container, container_names, f"{path}.{field}")
        _check_container(container, volume_names, f"{path}.{field}")


def _check_volume_source(volume: Fields, path: str) -> None:
    """Raise ManifestError if a volume has several sources, or an item with an invalid path."""
    if len(volume) > 2:  # A volume has a name and at most one source, such as `configMap`.
        raise ManifestError(f"{path}: has several sources; keep one")
    sources = [value for value in volume.values() if isinstance(value, dict)]
    for source in sources:
        for item in source.get("items", ()):
            _check_relative(item.get("path", ""), f"{path}: the path of an item")


def check_labels(labels: Mapping[str, str], path: str) -> None:
    """Raise ManifestError for the first invalid key or value in a mapping of labels."""
    rule = "use up to 63 letters, digits, dashes, dots and underscores"
    for key, value in labels.items():
        if not LABEL_KEY.fullmatch(str(key)):
            raise ManifestError(f"{path}: {key!r} is not a valid key; {rule}")
        # A value with a reference is not known until the pod is rendered.
        if "$(" not in value and not _LABEL_VALUE.fullmatch(value):
            raise ManifestError(f"{path}.{key}: {value!r} is not a valid value; {rule}")


def _add_unique_name(item: Fields, names: set[str], path: str) -> None:
    """Add a volume's or container's name to `names`. Raises ManifestError if invalid or taken."""
    name = item.get("name", "")
    if not _NAME.fullmatch(name):
        raise ManifestError(
            f"{path}.name: must have 1 to 63 lower-case letters, digits and dashes, got {name!r}"
        )
    if name in names:
        raise ManifestError(f"{path}.name: {name!r} is already used; choose another name")
    names.add(name)


def _check_container(container: Fields, volumes: set[str], path: str) -> None:
    if not container.get("image", "").strip():
        raise ManifestError(f"{path}.image: is required; add it here or in podDefaults")
    for field, choices in _CHOICES.items():
        if field in container and container[field] not in choices:
            raise ManifestError(
                f"{path}.{field}: must be one of {', '.join(choices)}, got {container[field]!r}"
            )
    for index, variable in enumerate(container.get("env", ())):
        _check_variable(variable, f"{path}.env[{index}]")
    mount_paths: set[str] = set()
    for index, mount in enumerate(container.get("volumeMounts", ())):
        _check_mount(mount, volumes, mount_paths, f"{path}.volumeMounts[{index}]")
    _check_resources(container.get("resources", {}), f"{path}.resources")


def _check_variable(variable: Fields, path: str) -> None:
    name = variable.get("name", "")
    if not name or "=" in name or not (name.isascii() and name.isprintable()):
        raise ManifestError(
            f"{path}.name: must be printable ASCII text without an equals sign, got {name!r}"
        )
    if "valueFrom" not in variable:
        return
    if variable.get("value") or len(variable["valueFrom"]) != 1:
        raise ManifestError(
            f"{path}: must have either a value, or a valueFrom with one source; remove the others"
        )


def _check_mount(mount: Fields, volumes: set[str], mount_paths: set[str], path: str) -> None:
    """Raise ManifestError if a volume mount is invalid.

    The mount's path is added to `mount_paths`, so that a later call can detect a duplicate.
    """
    if mount.get("name") not in volumes:
        remedy = "add it to the pod's volumes"
        if mount.get("name") == inline.WORKSPACE_VOLUME:
            remedy = "add a workspace to the template"
        raise ManifestError(
            f"{path}.name: there is no volume named {mount.get('name')!r}; {remedy}"
        )
    if not mount.get("mountPath"):
        raise ManifestError(f"{path}.mountPath: is required; add it")
    if mount["mountPath"] in mount_paths:
        raise ManifestError(
            f"{path}.mountPath: another volume is mounted there; choose another path"
        )
    mount_paths.add(mount["mountPath"])
    if mount.get("subPath") and mount.get("subPathExpr"):
        raise ManifestError(
            f"{path}.subPathExpr: cannot be combined with subPath; remove one of them"
        )
    for field in ("subPath", "subPathExpr"):
        if mount.get(field):
            _check_relative(mount[field], f"{path}.{field}:")


def _check_relative(relative: str, subject: str) -> None:
    """Raise ManifestError about `subject` if a path is empty, is absolute or contains ".."."""
    if not relative or relative.startswith("/") or ".." in relative.split("/"):
        raise ManifestError(
            f"{subject} must be relative, and must not contain '..', got {relative!r}"
        )


def _check_resources(resources: Fields, path: str) -> None:
    """Raise ManifestError if a request exceeds its limit.

    A quantity with a reference is skipped, because its value is not known yet.
    """
    limits = resources.get("limits", {})
    for name, request in resources.get("requests", {}).items():
        limit = limits.get(name)
        if limit is None or "$(" in f"{request}{limit}":
            continue
        if quantities.parse(request) > quantities.parse(limit):
            raise ManifestError(
                f"{path}.requests.{name}: {request} exceeds the limit of {limit}; lower it"
            )
