"""Parts that the operator's pods have in common."""

from typing import Any, Final

from anvilmq_operator.model import EffectiveBroker
from anvilmq_operator.render import names as n

_DEFAULT_IDS: Final = dict.fromkeys(("runAsUser", "runAsGroup", "fsGroup"), 65532)
LINUX: Final = {"kubernetes.io/os": "linux"}
"""Keeps the pods that run the AnvilMQ image off the Windows nodes of a mixed cluster."""
INJECT_PYTHON: Final = "instrumentation.opentelemetry.io/inject-python"
_LOST_NODE_TAINTS: Final = ("node.kubernetes.io/not-ready", "node.kubernetes.io/unreachable")
_LOST_NODE_S: Final = 20


def metadata(broker: EffectiveBroker, component: str) -> dict[str, Any]:
    """Render a pod's labels and annotations."""
    labels = broker.spec.common_labels | (broker.pod.labels or {})
    result: dict[str, Any] = {"labels": {**labels, **n.LABELS, n.COMPONENT: component}}
    if broker.pod.annotations:
        result["annotations"] = dict(broker.pod.annotations)
    return result


def spec(
    broker: EffectiveBroker, container: dict[str, Any], volumes: list[dict[str, Any]]
) -> dict[str, Any]:
    """Render a pod spec that meets the restricted Pod Security Standard."""
    optional = {
        "nodeSelector": LINUX | (broker.pod.node_selector or {}),
        "tolerations": broker.pod.tolerations,
        "affinity": broker.pod.affinity,
        "priorityClassName": broker.pod.priority_class_name,
        "imagePullSecrets": [{"name": item.name} for item in broker.image_pull_secrets],
    }
    return {
        "serviceAccountName": n.NAME,
        "automountServiceAccountToken": False,
        # Service links would inject variables such as ANVILMQ_PORT, which look like broker
        # settings.
        "enableServiceLinks": False,
        "terminationGracePeriodSeconds": broker.grace_s,
        "securityContext": security(broker.pod.security_context),
        "containers": [container],
        "volumes": volumes,
        **{key: value for key, value in optional.items() if value},
    }


def auxiliary_spec(
    broker: EffectiveBroker, container: dict[str, Any], volumes: list[dict[str, Any]]
) -> dict[str, Any]:
    """Render the spec of a pod that runs beside the broker.

    The pod inherits the broker's node affinity, but not its pod affinity or anti-affinity. A rule
    that keeps the broker's replicas apart could otherwise leave no node for this pod.
    """
    result = spec(broker, container, volumes)
    if nodes := result.pop("affinity", {}).get("nodeAffinity"):
        result["affinity"] = {"nodeAffinity": nodes}
    return result


def leave_lost_nodes(spec: dict[str, Any]) -> None:
    """Have Kubernetes replace the pod soon after its node is lost, instead of after five minutes.

    This is only for pods that can safely overlap with their replacement. A user's toleration takes
    precedence.
    """
    user_tolerations = spec.get("tolerations") or []
    # In a toleration, an empty effect matches every effect, and an empty key matches every taint.
    tolerated_keys = {
        toleration.get("key") or ""
        for toleration in user_tolerations
        if toleration.get("effect") in (None, "", "NoExecute")
    }
    tolerates_every_taint = "" in tolerated_keys
    briefly = {"operator": "Exists", "effect": "NoExecute", "tolerationSeconds": _LOST_NODE_S}
    added = [
        {"key": taint, **briefly}
        for taint in _LOST_NODE_TAINTS
        if not tolerates_every_taint and taint not in tolerated_keys
    ]
    spec["tolerations"] = [*user_tolerations, *added]


def container(
    broker: EffectiveBroker, name: str, mounts: list[dict[str, Any]], **fields: Any
) -> dict[str, Any]:
    """Render a container that runs the broker image, with additional Kubernetes `fields`."""
    optional = {"imagePullPolicy": broker.image_pull_policy, "resources": broker.resources}
    return {
        "name": name,
        "image": broker.image,
        **fields,
        "securityContext": container_security(read_only=True),
        "terminationMessagePath": "/dev/termination-log",
        "terminationMessagePolicy": "FallbackToLogsOnError",
        "volumeMounts": mounts,
        **{key: value for key, value in optional.items() if value},
    }


def security(ids: dict[str, int] | None) -> dict[str, Any]:
    """Render a pod's security context. `ids` replaces the default user and group IDs."""
    return {
        "runAsNonRoot": True,
        **(_DEFAULT_IDS if ids is None else ids),
        "fsGroupChangePolicy": "OnRootMismatch",
        "seccompProfile": {"type": "RuntimeDefault"},
    }


def container_security(*, read_only: bool) -> dict[str, Any]:
    """Render a container's security context."""
    return {
        "allowPrivilegeEscalation": False,
        "readOnlyRootFilesystem": read_only,
        "capabilities": {"drop": ["ALL"]},
    }


def annotate(metadata: dict[str, Any], name: str, value: str) -> None:
    """Add an annotation to a pod's metadata unless the user has set it."""
    metadata.setdefault("annotations", {}).setdefault(name, value)


def decline_injection(metadata: dict[str, Any]) -> None:
    """Opt a pod out of OpenTelemetry's injection, whose packages would shadow the image's."""
    annotate(metadata, INJECT_PYTHON, "false")


def probe(path: str, *, period: int, failures: int) -> dict[str, Any]:
    """Render a probe on the port named http."""
    return {
        "httpGet": {"path": path, "port": "http", "scheme": "HTTP"},
        "periodSeconds": period,
        "timeoutSeconds": 5,
        "failureThreshold": failures,
    }


def secret_volume(name: str, secret: str, *keys: str) -> dict[str, Any]:
    """Render a volume that exposes only the given keys of a Secret."""
    items = [{"key": key, "path": key} for key in keys]
    return {"name": name, "secret": {"secretName": secret, "items": items, "defaultMode": 0o440}}


def secret_path(name: str) -> str:
    """Return the directory at which a Secret's volume is mounted."""
    return f"/etc/anvilmq/{name}"


def secret_mounts(volumes: list[dict[str, Any]]) -> list[dict[str, Any]]:
    """Render a read-only mount for each of the Secret volumes."""
    return [
        {"name": item["name"], "mountPath": secret_path(item["name"]), "readOnly": True}
        for item in volumes
    ]
