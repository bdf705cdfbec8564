"""Renders a Broker's StatefulSet."""

from __future__ import annotations

from typing import Any, Final

import msgspec

from anvilmq.pods import parts
from anvilmq_operator.model import DEFAULT_RESTART_GRACE_S, EffectiveBroker
from anvilmq_operator.render import broker_pod
from anvilmq_operator.render import names as n

RESTART_GRACE_VARIABLE: Final = "OPTIONAL_ANVILMQ_RESTART_GRACE"
"""The prefix keeps an older broker from rejecting the variable as unknown."""


class Volume(msgspec.Struct, frozen=True):
    """Settings for the claim template. These can differ from the spec if a claim already exists."""

    size: str
    access_mode: str
    storage_class_name: str | None = None
    labels: dict[str, str] = msgspec.field(default_factory=dict)


def stateful_set(
    names: n.Names, broker: EffectiveBroker, volume: Volume, *, with_new_defaults: bool = True
) -> dict[str, Any]:
    """Render the StatefulSet. Parallel pod management stops an unready pod from blocking its
    replacement.

    Without `with_new_defaults`, an unset restart grace period is left out, as earlier operators
    did.
    """
    template = broker_pod.template(names, broker)
    restart_grace_s = broker.spec.restart_grace_seconds
    if restart_grace_s is None and with_new_defaults:
        restart_grace_s = DEFAULT_RESTART_GRACE_S
    if restart_grace_s is not None:
        (container,) = template["spec"]["containers"]
        container["env"] += parts.env({RESTART_GRACE_VARIABLE: f"{restart_grace_s}s"})
    return {
        "apiVersion": "apps/v1",
        "kind": "StatefulSet",
        "metadata": names.metadata(n.NAME, annotations={n.IMAGE: broker.image}),
        "spec": {
            "replicas": 0 if broker.spec.suspend else 1,
            "serviceName": n.HEADLESS,
            "podManagementPolicy": "Parallel",
            "updateStrategy": {"type": "RollingUpdate"},
            "revisionHistoryLimit": 3,
            # Always retain the claim, so that deleting the StatefulSet cannot delete the data.
            "persistentVolumeClaimRetentionPolicy": {
                "whenDeleted": "Retain",
                "whenScaled": "Retain",
            },
            "selector": {"matchLabels": dict(n.SELECTOR)},
            "template": template,
            "volumeClaimTemplates": [claim_template(volume)],
        },
    }


def claim_template(volume: Volume) -> dict[str, Any]:
    """Render the template of the volume claim."""
    spec: dict[str, Any] = {
        "accessModes": [volume.access_mode],
        "resources": {"requests": {"storage": volume.size}},
    }
    if volume.storage_class_name is not None:
        spec["storageClassName"] = volume.storage_class_name
    return {
        "apiVersion": "v1",
        "kind": "PersistentVolumeClaim",
        "metadata": {"name": "data", "labels": volume.labels | n.LABELS},
        "spec": spec,
    }
