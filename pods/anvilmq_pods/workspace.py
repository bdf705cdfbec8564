"""Mounts a workspace: a PersistentVolumeClaim that the pods of a flow or a nested run share."""

from collections.abc import Mapping
from typing import Any, Final

from anvilmq_manifests.inline import WORKSPACE_VOLUME
from anvilmq_manifests.resources import GROUP, Malformed
from anvilmq_proto.v1 import types_pb2

SCOPE: Final = f"{GROUP}/workspace"
"""Label with the job ID of the flow or nested run that owns a workspace.

It is set on the claim, the claim's owner, and the Jobs and pods that mount the claim.
"""
SHARED: Final = "ReadWriteMany"


def name(scope_id: str) -> str:
    """Return the name of a claim and of its owner."""
    return f"{WORKSPACE_VOLUME}-{scope_id.lower()}"


def has_expired(node: types_pb2.Job, keep_failed_s: int, now_ms: int) -> bool:
    """Return whether a workspace can be deleted, given the flow or the nested run that owns it.

    It expires as soon as its owner completes, or `keep_failed_s` after its owner fails or is
    cancelled. It never outlives its owner's retention.
    """
    if not node.finished_at_ms:
        return False
    return (
        node.state == types_pb2.JOB_STATE_COMPLETED
        or node.is_old_failure
        or node.finished_at_ms + keep_failed_s * 1_000 <= now_ms
    )


def mount(pod: Mapping[str, Any], scope_id: str, path: str, *, is_shared: bool) -> None:
    """Mount a workspace's claim at `path` in each container of a rendered pod.

    `scope_id` is the ID of the flow or nested run that owns the claim. `is_shared` means that the
    claim is ReadWriteMany. If it is not, also require the pod to run on the same Kubernetes node as
    the claim's other pods.

    Raises:
        Malformed: The pod needs that rule, but already has a required podAffinity.
    """
    spec = pod["spec"]
    spec["volumes"].append(
        {"name": WORKSPACE_VOLUME, "persistentVolumeClaim": {"claimName": name(scope_id)}}
    )
    for container in (*(spec.get("initContainers") or ()), *spec["containers"]):
        # Keep a container's own mount of the workspace at this path, which may select a directory
        # with subPathExpr.
        is_mounted = any(
            own.get("name") == WORKSPACE_VOLUME and own.get("mountPath") == path
            for own in container["volumeMounts"]
        )
        if not is_mounted:
            container["volumeMounts"].append({"name": WORKSPACE_VOLUME, "mountPath": path})
    pod["metadata"]["labels"][SCOPE] = scope_id
    if is_shared:
        return
    required = "requiredDuringSchedulingIgnoredDuringExecution"
    affinity = spec.get("affinity") or {}
    pod_affinity = affinity.get("podAffinity") or {}
    # The term below requires a node with another pod of this workspace, but the first pod has none.
    # Kubernetes schedules that pod anyway, provided that the pod's own labels match all of its
    # required terms. A user's term might not match them, and the first pod could stay pending.
    if pod_affinity.get(required):
        raise Malformed(
            "a required podAffinity cannot be combined with a ReadWriteOnce workspace, whose pods must share a node; "
            f"make it preferred, or set workspace.accessMode to {SHARED}"
        )
    term = {
        "labelSelector": {"matchLabels": {SCOPE: scope_id}},
        "topologyKey": "kubernetes.io/hostname",
    }
    spec["affinity"] = affinity | {"podAffinity": pod_affinity | {required: [term]}}
