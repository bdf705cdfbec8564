"""Classifies the fields of a pod for a local run. A field that is not listed here is refused."""

from collections.abc import Iterator, Mapping
from typing import Any, Final, NamedTuple

APPLIED: Final[Mapping[str, str]] = {
    "metadata": "name labels annotations",
    "spec": """containers initContainers volumes securityContext restartPolicy
        terminationGracePeriodSeconds activeDeadlineSeconds""",
    "spec.securityContext": "runAsUser runAsGroup runAsNonRoot fsGroup supplementalGroups",
    "spec.volumes[]": "name emptyDir secret configMap downwardAPI projected persistentVolumeClaim hostPath",
    "spec.volumes[].projected": "sources defaultMode",
    "spec.volumes[].projected.sources[]": "secret configMap downwardAPI",
    "spec.volumes[].emptyDir": "",
    "container": """name image imagePullPolicy command args workingDir env envFrom volumeMounts resources securityContext
        restartPolicy startupProbe terminationMessagePath terminationMessagePolicy lifecycle""",
    "container.lifecycle": "",
    "container.env[].valueFrom": "secretKeyRef configMapKeyRef fieldRef resourceFieldRef",
    "container.volumeMounts[]": "name mountPath readOnly subPath subPathExpr",
    "container.resources": "limits",
    "container.resources.limits": "memory",
    "container.securityContext": """runAsUser runAsGroup runAsNonRoot readOnlyRootFilesystem allowPrivilegeEscalation
        capabilities""",
    "container.securityContext.capabilities": "drop",
    "container.startupProbe": "exec tcpSocket initialDelaySeconds periodSeconds timeoutSeconds failureThreshold",
    "container.startupProbe.tcpSocket": "port",
}
"""For each object, the fields that work as they do in Kubernetes. An object that has no entry is
applied whole.
"""
IGNORED: Final[Mapping[str, str]] = {
    "spec": """affinity nodeName nodeSelector tolerations topologySpreadConstraints priority priorityClassName
        preemptionPolicy schedulerName os runtimeClassName imagePullSecrets serviceAccountName serviceAccount
        automountServiceAccountToken enableServiceLinks dnsPolicy dnsConfig""",
    "spec.securityContext": "seccompProfile appArmorProfile seLinuxOptions fsGroupChangePolicy",
    "spec.volumes[].emptyDir": "medium sizeLimit",
    "container": "ports livenessProbe readinessProbe resizePolicy stdin stdinOnce tty",
    "container.lifecycle": "preStop stopSignal",
    "container.volumeMounts[]": "mountPropagation",
    "container.resources": "requests",
    "container.resources.limits": "cpu ephemeral-storage",
    "container.securityContext": "seccompProfile appArmorProfile seLinuxOptions",
    "container.startupProbe": "successThreshold",
}
"""The fields without which a pod still does the same work."""
_CONTAINERS: Final = ("spec.containers[]", "spec.initContainers[]")
_HARMLESS: Final[tuple[object, ...]] = (False, "", [], {}, "None", "Default")
"""The values with which a refused field, such as `privileged`, asks for nothing."""


class Unapplied(NamedTuple):
    """A field that a local run does not apply.

    Attributes:
        path: Its path in the pod.
        name: Its name, with that of its parent if the name alone is not clear.
    """

    path: str
    name: str
    is_refused: bool


def unapplied(pod: Mapping[str, Any]) -> Iterator[Unapplied]:
    """Yield the ignored and the refused fields of a valid pod template."""
    for field, value in pod.items():
        yield from _walk(value, schema_path=field, path=field)


def _walk(value: Any, schema_path: str, path: str) -> Iterator[Unapplied]:
    """Yield the ignored and the refused fields at any depth inside a value.

    The tables APPLIED and IGNORED map each `schema_path` to space-separated field names.

    Args:
        schema_path: The value's location without indexes, such as `spec.volumes[]`.
        path: The value's location for messages, such as `spec.volumes[cache]`.
    """
    if schema_path in _CONTAINERS:
        # Init containers and ordinary ones share their entries in the tables.
        schema_path = "container"
    if isinstance(value, list):
        for index, item in enumerate(value):
            if isinstance(item, dict):
                yield from _walk(item, f"{schema_path}[]", f"{path}[{item.get('name', index)}]")
    elif isinstance(value, dict):
        for field, item in value.items():
            if _is_applied(schema_path, field):
                yield from _walk(item, f"{schema_path}.{field}", f"{path}.{field}")
            elif field in IGNORED.get(schema_path, "").split():
                # A bare resource name, such as `cpu`, would not show that a limit is meant.
                name = f"limits.{field}" if schema_path.endswith("limits") else field
                yield Unapplied(f"{path}.{field}", name, is_refused=False)
            elif not _is_harmless(schema_path, field, item):
                yield Unapplied(f"{path}.{field}", field, is_refused=True)


def _is_applied(schema_path: str, field: str) -> bool:
    """Return whether a local run applies a field of the object at a path like `spec.volumes[]`."""
    if schema_path not in APPLIED:
        return True  # The table lists only the objects that are partly supported.
    return field in APPLIED[schema_path].split()


def _is_harmless(schema_path: str, field: str, value: Any) -> bool:
    """Return whether an unsupported field has a value that has no effect, such as
    `privileged: false`.

    `schema_path` locates the object that has the field, such as `spec.volumes[]` for any volume.
    """
    if schema_path in ("spec.volumes[]", "spec.volumes[].projected.sources[]"):
        return False  # Even an empty source, such as `nfs: {}`, selects a type of volume.
    if field == "hostUsers":
        return value is True  # Unlike the other flags, it is true by default.
    # The types are compared because 0 == False.
    return any(type(value) is type(harmless) and value == harmless for harmless in _HARMLESS)
