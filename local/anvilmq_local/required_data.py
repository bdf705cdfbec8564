"""Lists the Secrets, ConfigMaps and keys that a step needs, and drafts the missing ones."""

import json
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, NamedTuple

from anvilmq_local import kubelet
from anvilmq_local.bundle import Bundle
from anvilmq_manifests import pod_checks
from anvilmq_manifests.resources import CONFIG_MAP, SECRET
from anvilmq_pods.handlers import Handler, Http

Fields = Mapping[str, Any]


class Requirement(NamedTuple):
    """A Secret or a ConfigMap that a step cannot start without.

    Attributes:
        path: The path of the field that refers to it, starting with `pod` or `http`.
        key: The key that is read, or None if the step reads all the keys.
    """

    path: str
    kind: str
    name: str
    key: str | None = None


def missing(handler: Handler, bundle: Bundle) -> Iterator[tuple[Requirement, str]]:
    """Yield each requirement that the manifests do not meet, with a message about it."""
    if handler.http is not None:
        yield from _unmet(_of_request(handler.http), bundle)
    if handler.pod is not None:
        yield from missing_for_pod(handler.pod, bundle)


def missing_for_pod(pod: Fields, bundle: Bundle) -> Iterator[tuple[Requirement, str]]:
    """Yield each unmet requirement of a pod, with a message about it."""
    for path, container in pod_checks.containers(pod):
        yield from _unmet(_of_container(container, f"pod.{path}"), bundle)
    for volume in pod["spec"].get("volumes", ()):
        yield from _unmet(_of_volume(volume, f"pod.spec.volumes[{volume['name']}]"), bundle)


def _unmet(
    requirements: Iterable[Requirement], bundle: Bundle
) -> Iterator[tuple[Requirement, str]]:
    for requirement in requirements:
        if "$(" in requirement.name or "$(" in (requirement.key or ""):
            continue  # The run chooses it, so it is checked when the step starts.
        try:
            if requirement.key is None:
                kubelet.data_of(bundle, requirement.kind, requirement.name)
            else:
                kubelet.entry_of(bundle, requirement.kind, requirement.name, requirement.key)
        except kubelet.MissingData as error:
            yield requirement, str(error)


def draft_manifests(requirements: Iterable[Requirement]) -> str:
    """Return YAML documents that meet the requirements, with an empty value for each key."""
    keys_by_resource: defaultdict[tuple[str, str], set[str]] = defaultdict(set)
    for requirement in requirements:
        keys = keys_by_resource[requirement.kind, requirement.name]
        if requirement.key is not None:
            keys.add(requirement.key)
    lines = []
    for (kind, name), keys in keys_by_resource.items():
        # Quotes keep YAML from reading a name such as `on` or `1` as another type.
        lines += ["---", "apiVersion: v1", f"kind: {kind}", "metadata:"]
        lines.append(f"  name: {json.dumps(name)}")
        lines.append("stringData:" if kind == SECRET else "data:")
        lines += [f'  {json.dumps(key)}: ""' for key in sorted(keys)]
        if not keys:
            lines.append("  # A step reads all the keys. Add those that it needs.")
    return "\n".join(lines)


def _of_request(request: Http) -> Iterator[Requirement]:
    if request.url_from is not None:
        yield Requirement("http", SECRET, request.url_from.secret_name, "url")
    if request.headers_from is not None:
        yield Requirement("http", SECRET, request.headers_from.secret_name)


def _of_container(container: Fields, path: str) -> Iterator[Requirement]:
    for index, item in enumerate(container.get("envFrom", ())):
        for field, kind in (("secretRef", SECRET), ("configMapRef", CONFIG_MAP)):
            source = item.get(field)
            if source is not None and not source.get("optional"):
                yield Requirement(f"{path}.envFrom[{index}]", kind, source.get("name", ""))
    for variable in container.get("env", ()):
        variable_path = f"{path}.env[{variable['name']}]"
        for field, kind in (("secretKeyRef", SECRET), ("configMapKeyRef", CONFIG_MAP)):
            source = variable.get("valueFrom", {}).get(field)
            if source is not None and not source.get("optional"):
                yield Requirement(
                    variable_path, kind, source.get("name", ""), source.get("key", "")
                )


def _of_volume(volume: Fields, path: str) -> Iterator[Requirement]:
    for part in kubelet.projected_volumes(volume):
        yield from _of_volume(part, path)
    for field, kind, name_field in (
        ("secret", SECRET, "secretName"),
        ("configMap", CONFIG_MAP, "name"),
    ):
        source = volume.get(field)
        if source is None or source.get("optional"):
            continue
        name = source.get(name_field, "")
        if not source.get("items"):
            yield Requirement(path, kind, name)
        for item in source.get("items", ()):
            yield Requirement(path, kind, name, item.get("key", ""))
