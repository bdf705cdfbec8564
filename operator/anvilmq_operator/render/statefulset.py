"""Renders a Broker's StatefulSet."""

from __future__ import annotations

from typing import Any, Final

import msgspec

from anvilmq_operator.model import EffectiveBroker
from anvilmq_operator.render import backup
from anvilmq_operator.render import names as n

_DEFAULT_IDS: Final = dict.fromkeys(("runAsUser", "runAsGroup", "fsGroup"), 65532)
DRAIN_MARGIN_S: Final = 15
"""Part of the termination grace period that is reserved for the preStop hook and for cleanup after draining."""
_ADMIN_PATH: Final = "/etc/anvilmq/admin"
_TLS_PATH: Final = "/etc/anvilmq/tls"


class Volume(msgspec.Struct, frozen=True):
    """Settings for the claim template. These can differ from the spec if a claim already exists."""

    size: str
    access_mode: str
    storage_class_name: str | None = None


def stateful_set(names: n.Names, broker: EffectiveBroker, volume: Volume) -> dict[str, Any]:
    """Render the StatefulSet. Parallel pod management stops an unready pod from blocking its replacement."""
    return {
        "apiVersion": "apps/v1",
        "kind": "StatefulSet",
        "metadata": names.metadata(n.NAME),
        "spec": {
            "replicas": 0 if broker.spec.suspend else 1,
            "serviceName": n.HEADLESS,
            "podManagementPolicy": "Parallel",
            "updateStrategy": {"type": "RollingUpdate"},
            "revisionHistoryLimit": 3,
            # Always retain the claim, so that deleting the StatefulSet cannot delete the data.
            "persistentVolumeClaimRetentionPolicy": {"whenDeleted": "Retain", "whenScaled": "Retain"},
            "selector": {"matchLabels": dict(n.SELECTOR)},
            "template": {"metadata": _pod_metadata(broker), "spec": _pod(broker, names)},
            "volumeClaimTemplates": [_claim(volume)],
        },
    }


def _claim(volume: Volume) -> dict[str, Any]:
    spec: dict[str, Any] = {
        "accessModes": [volume.access_mode],
        "resources": {"requests": {"storage": volume.size}},
    }
    if volume.storage_class_name is not None:
        spec["storageClassName"] = volume.storage_class_name
    return {
        "apiVersion": "v1",
        "kind": "PersistentVolumeClaim",
        "metadata": {"name": "data", "labels": dict(n.LABELS)},
        "spec": spec,
    }


def _pod_metadata(broker: EffectiveBroker) -> dict[str, Any]:
    metadata: dict[str, Any] = {"labels": {**(broker.pod.labels or {}), **n.LABELS}}
    if broker.pod.annotations:
        metadata["annotations"] = dict(broker.pod.annotations)
    return metadata


def _pod(broker: EffectiveBroker, names: n.Names) -> dict[str, Any]:
    chosen = {
        "nodeSelector": broker.pod.node_selector,
        "tolerations": broker.pod.tolerations,
        "affinity": broker.pod.affinity,
        "priorityClassName": broker.pod.priority_class_name,
        "imagePullSecrets": [{"name": item.name} for item in broker.image_pull_secrets],
    }
    return {
        "serviceAccountName": n.NAME,
        "automountServiceAccountToken": False,
        # Service links would inject variables such as ANVILMQ_PORT, which look like broker settings.
        "enableServiceLinks": False,
        "terminationGracePeriodSeconds": broker.grace_s,
        "securityContext": {
            "runAsNonRoot": True,
            **(_DEFAULT_IDS if broker.pod.security_context is None else broker.pod.security_context),
            "fsGroupChangePolicy": "OnRootMismatch",
            "seccompProfile": {"type": "RuntimeDefault"},
        },
        "containers": [_container(broker, names)],
        "volumes": _volumes(broker),
        **{key: value for key, value in chosen.items() if value},
    }


def _container(broker: EffectiveBroker, names: n.Names) -> dict[str, Any]:
    container: dict[str, Any] = {
        "name": "broker",
        "image": broker.image,
        "env": [*_env(broker, names), *backup.credentials(broker.spec.backup)],
        "ports": [
            {"name": "grpc", "containerPort": n.GRPC_PORT, "protocol": "TCP"},
            {"name": "http", "containerPort": n.HTTP_PORT, "protocol": "TCP"},
        ],
        "startupProbe": _probe("/startupz", period=1, failures=3600),
        "readinessProbe": _probe("/readyz", period=5, failures=2),
        "livenessProbe": _probe("/livez", period=10, failures=12),
        # Give proxies time to remove the endpoint before the port closes.
        "lifecycle": {"preStop": {"sleep": {"seconds": 5}}},
        "securityContext": {
            "allowPrivilegeEscalation": False,
            "readOnlyRootFilesystem": True,
            "capabilities": {"drop": ["ALL"]},
        },
        "terminationMessagePath": "/dev/termination-log",
        "terminationMessagePolicy": "FallbackToLogsOnError",
        "volumeMounts": _mounts(broker),
    }
    if broker.image_pull_policy:
        container["imagePullPolicy"] = broker.image_pull_policy
    if broker.resources:
        container["resources"] = broker.resources
    return container


def _probe(path: str, *, period: int, failures: int) -> dict[str, Any]:
    return {
        "httpGet": {"path": path, "port": "http", "scheme": "HTTP"},
        "periodSeconds": period,
        "timeoutSeconds": 5,
        "failureThreshold": failures,
    }


def _env(broker: EffectiveBroker, names: n.Names) -> list[dict[str, str]]:
    values = {
        "ANVILMQ_DATA_DIR": "/data",
        "ANVILMQ_GRPC_ADDRESS": f"[::]:{n.GRPC_PORT}",
        "ANVILMQ_HTTP_ADDRESS": f"[::]:{n.HTTP_PORT}",
        "ANVILMQ_LOCK_WAIT": "60s",
        "ANVILMQ_NAMESPACE": names.namespace,
        "ANVILMQ_DURABILITY": broker.spec.durability.lower(),
        "ANVILMQ_GRACE": f"{broker.grace_s - DRAIN_MARGIN_S}s",
        "ANVILMQ_LOG_FORMAT": "json",
    }
    if broker.spec.auth.mode == "None":
        values |= {"ANVILMQ_AUTH": "none", "ANVILMQ_ALLOW_OPEN": "1"}
    else:
        values |= {"ANVILMQ_AUTH": "token", "ANVILMQ_TOKENS_FILE": f"{_ADMIN_PATH}/tokens.yaml"}
    if broker.spec.tls.enabled:
        values |= {
            "ANVILMQ_TLS_CERT_FILE": f"{_TLS_PATH}/tls.crt",
            "ANVILMQ_TLS_KEY_FILE": f"{_TLS_PATH}/tls.key",
        }
    values |= backup.settings(broker.spec.backup)
    values |= {item.name: item.value for item in broker.spec.env}
    return [{"name": name, "value": value} for name, value in values.items()]


def _mounts(broker: EffectiveBroker) -> list[dict[str, Any]]:
    mounts: list[dict[str, Any]] = [
        {"name": "data", "mountPath": "/data"},
        {"name": "tmp", "mountPath": "/tmp"},  # noqa: S108 - a path inside the pod
        {"name": "run", "mountPath": "/run/anvilmq"},
    ]
    if broker.spec.auth.mode != "None":
        mounts.append({"name": "admin", "mountPath": _ADMIN_PATH, "readOnly": True})
    if broker.spec.tls.enabled:
        mounts.append({"name": "tls", "mountPath": _TLS_PATH, "readOnly": True})
    return mounts + backup.mounts(broker.spec.backup)


def _volumes(broker: EffectiveBroker) -> list[dict[str, Any]]:
    volumes: list[dict[str, Any]] = [
        {"name": "tmp", "emptyDir": {"sizeLimit": "256Mi"}},
        {"name": "run", "emptyDir": {"sizeLimit": "16Mi"}},
    ]
    if broker.spec.auth.mode != "None":
        items = [{"key": "tokens.yaml", "path": "tokens.yaml"}]
        volumes.append({"name": "admin", "secret": {"secretName": n.ADMIN, "items": items, "defaultMode": 0o440}})
    if broker.spec.tls.enabled:
        items = [{"key": key, "path": key} for key in ("tls.crt", "tls.key")]
        volumes.append({"name": "tls", "secret": {"secretName": n.TLS, "items": items, "defaultMode": 0o440}})
    return volumes + backup.volumes(broker.spec.backup)
