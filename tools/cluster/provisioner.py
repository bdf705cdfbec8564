"""A volume provisioner for a cluster whose nodes share a directory. Usage: provisioner.py
STORAGE_CLASS DIRECTORY

Unlike kind's provisioner, it supports volume expansion. It creates `local` volumes because the
kubelet does not apply fsGroup to `hostPath` volumes. Volumes are retained until the cluster is
deleted.
"""

import sys
from http import HTTPStatus
from pathlib import Path
from typing import Any

from kubernetes import client, config, watch


def provision(api: Any, claim: Any, root: Path) -> None:
    """Create the claim's volume, or resize it if it exists."""
    name = f"pvc-{claim.metadata.uid}"
    (root / name).mkdir(exist_ok=True)
    capacity = {"storage": claim.spec.resources.requests["storage"]}
    any_node = {"key": "kubernetes.io/hostname", "operator": "Exists"}
    spec = {
        "capacity": capacity,
        "accessModes": claim.spec.access_modes,
        "storageClassName": claim.spec.storage_class_name,
        "local": {"path": str(root / name)},
        "claimRef": {
            "namespace": claim.metadata.namespace,
            "name": claim.metadata.name,
            "uid": claim.metadata.uid,
        },
        "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [any_node]}]}},
    }
    try:
        api.create_persistent_volume({"metadata": {"name": name}, "spec": spec})
    except client.ApiException as error:
        if error.status != HTTPStatus.CONFLICT:
            raise
        api.patch_persistent_volume(name, {"spec": {"capacity": capacity}})


def main(storage_class: str, root: Path) -> None:
    """Watch claims. After an error, the kubelet restarts the container and the watch replays every
    claim.
    """
    config.load_incluster_config()  # type: ignore[no-untyped-call]
    api = client.CoreV1Api()
    for event in watch.Watch().stream(api.list_persistent_volume_claim_for_all_namespaces):  # type: ignore[no-untyped-call]
        claim = event["object"]
        if claim.spec.storage_class_name == storage_class and not claim.metadata.deletion_timestamp:
            provision(api, claim, root)


if __name__ == "__main__":
    main(sys.argv[1], Path(sys.argv[2]))
