"""Renders a workspace's PersistentVolumeClaim, and the Kubernetes Job that owns the claim."""

from collections.abc import Mapping
from typing import Any, Final

from anvilmq_manifests.specs import Workspace
from anvilmq_operator import model
from anvilmq_pods.attempt import STORE_ID
from anvilmq_pods.workspace import SCOPE, name

CLAIM_UID: Final = f"{model.GROUP}/workspace-uid"
"""Label of the Jobs that mount the claim. On the owner, it means that no completed step has used
another claim.
"""
KEEP_FAILED: Final = f"{model.GROUP}/keep-failed-seconds"
MISSING_SINCE: Final = f"{model.GROUP}/missing-since"
"""Label of the owner with the time, in Unix milliseconds, since when the broker has had other data
without the flow.
"""
KEPT: Final = f"{model.GROUP}/kept"
"""Label of the owner, which is "true" while only keepFailedSeconds keeps the claim."""
FIRST_USER: Final = f"{model.GROUP}/first-user"
"""Label of the owner with the job ID of the outermost node that asked for the claim, until another
one shares it.
"""

_NOT_COPIED: Final = (f"{model.GROUP}/", "kueue.x-k8s.io/")


def owner(
    job: Mapping[str, Any], scope_id: str, workspace: Workspace, template: Mapping[str, Any]
) -> dict[str, Any]:
    """Render a suspended Job whose only purpose is to own the claim.

    Deleting this Job deletes the claim, so the runner needs no permission to delete claims.

    `job` is the Kubernetes Job of a step. Its labels and pod template are copied, so that the owner
    passes the same admission policies. That pod template must already have the claim's volume,
    because its containers may refer to the volume.
    """
    pod = job["spec"]["template"]
    metadata = {
        field: {
            key: value
            for key, value in pod["metadata"][field].items()
            if not key.startswith(_NOT_COPIED)
        }
        for field in ("labels", "annotations")
    }
    labels = metadata["labels"] | {SCOPE: scope_id, KEEP_FAILED: str(workspace.keep_failed_seconds)}
    labels |= {key: value for key, value in job["metadata"]["labels"].items() if key == STORE_ID}
    spec = {
        "suspend": True,
        "parallelism": 0,
        "completions": 1,
        "template": pod | {"metadata": metadata},
    }
    return {
        "apiVersion": "batch/v1",
        "kind": "Job",
        "metadata": _metadata(scope_id, labels, template),
        "spec": spec,
    }


def claim(scope_id: str, workspace: Workspace, live_owner: Mapping[str, Any]) -> dict[str, Any]:
    """Render the claim."""
    spec = {
        "accessModes": [workspace.access_mode],
        "resources": {"requests": {"storage": workspace.size}},
    }
    if workspace.storage_class_name is not None:
        spec["storageClassName"] = workspace.storage_class_name
    labels = {
        key: value
        for key, value in live_owner["metadata"]["labels"].items()
        if key not in (CLAIM_UID, KEPT)
    }
    metadata = _metadata(scope_id, labels, live_owner)
    return {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": metadata, "spec": spec}


def _metadata(
    scope_id: str, labels: Mapping[str, str], parent: Mapping[str, Any]
) -> dict[str, Any]:
    metadata = parent["metadata"]
    reference = {key: parent[key] for key in ("apiVersion", "kind")} | {
        key: metadata[key] for key in ("name", "uid")
    }
    return {
        "name": name(scope_id),
        "namespace": metadata["namespace"],
        "labels": labels,
        "ownerReferences": [reference],
    }
