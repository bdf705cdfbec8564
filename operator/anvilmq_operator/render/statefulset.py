"""Renders a Broker's StatefulSet."""

from typing import Any

import msgspec

from anvilmq_operator.model import DEFAULT_RESTART_GRACE_S, EffectiveBroker
from anvilmq_operator.render import broker_pod, revisions
from anvilmq_operator.render import names as n
from anvilmq_operator.render.revisions import LATEST_REVISION, RESTART_GRACE_VARIABLE, Revision
from anvilmq_pods import parts


class Volume(msgspec.Struct, frozen=True):
    """Settings for the claim template. These can differ from the spec if a claim already exists."""

    size: str
    access_mode: str
    storage_class_name: str | None = None
    labels: dict[str, str] = msgspec.field(default_factory=dict)


def stateful_set(
    names: n.Names, broker: EffectiveBroker, volume: Volume, *, revision: Revision = LATEST_REVISION
) -> dict[str, Any]:
    """Render the StatefulSet. Parallel pod management lets an unready pod be replaced."""
    backup = broker.spec.backup if revision >= Revision.INHERITED_SCHEDULE else broker.own_backup
    if revision >= Revision.DEFAULT_RESTORE and backup is not None:
        backup = backup.with_defaults()
    spec = msgspec.structs.replace(broker.spec, backup=backup)
    broker = msgspec.structs.replace(broker, spec=spec)
    template = revisions.apply(broker_pod.template(names, broker), revision)
    (container,) = template["spec"]["containers"]
    if revision >= Revision.MANAGED_CLUSTERS:
        # A single broker has no other endpoint to switch to. During the sleep, a mesh's sidecar
        # could exit, and the workers would never hear of their restart grace period.
        del container["lifecycle"]
    restart_grace_s = broker.spec.restart_grace_seconds
    if restart_grace_s is None and revision >= Revision.DEFAULT_RESTART_GRACE:
        restart_grace_s = DEFAULT_RESTART_GRACE_S
    if restart_grace_s is not None:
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
