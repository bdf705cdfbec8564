"""Mounts the claim that the pods of a flow or a private node share."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from anvilmq.manifests.inline import WORKSPACE_VOLUME
from anvilmq.manifests.resources import GROUP, Malformed
from anvilmq_proto.v1 import types_pb2

SCOPE: Final = f"{GROUP}/workspace"
"""Label with the job ID of the flow or private node, on its claim, the claim's owner, and the Jobs and pods that mount the claim."""
SHARED: Final = "ReadWriteMany"


def name(scope_id: str) -> str:
    """Return the name of a claim and of its owner."""
    return f"{WORKSPACE_VOLUME}-{scope_id.lower()}"


def has_expired(node: types_pb2.Job, keep_failed_s: int, now_ms: int) -> bool:
    """Return whether the flow or the private node that a workspace belongs to no longer needs it."""
    if not node.finished_at_ms:
        return False
    return node.state == types_pb2.JOB_STATE_COMPLETED or node.finished_at_ms + keep_failed_s * 1_000 <= now_ms


def mount(pod: Mapping[str, Any], scope_id: str, path: str, *, is_shared: bool) -> None:
    """Mount the claim in each container of a rendered pod. Raises Malformed."""
    spec = pod["spec"]
    spec["volumes"].append({"name": WORKSPACE_VOLUME, "persistentVolumeClaim": {"claimName": name(scope_id)}})
    for container in (*(spec.get("initContainers") or ()), *spec["containers"]):
        # The container's own mount at this path can select a directory with subPathExpr.
        default = {"name": WORKSPACE_VOLUME, "mountPath": path}
        if not any(default.items() <= own.items() for own in container["volumeMounts"]):
            container["volumeMounts"].append(default)
    pod["metadata"]["labels"][SCOPE] = scope_id
    if is_shared:
        return
    required, affinity = "requiredDuringSchedulingIgnoredDuringExecution", spec.get("affinity") or {}
    # The scheduler waives affinity for the first pod only if that pod matches every term itself.
    if (pod_affinity := affinity.get("podAffinity") or {}).get(required):
        raise Malformed(
            "a required podAffinity cannot be combined with a ReadWriteOnce workspace, whose pods must share a node; "
            f"make it preferred, or set workspace.accessMode to {SHARED}"
        )
    term = {"labelSelector": {"matchLabels": {SCOPE: scope_id}}, "topologyKey": "kubernetes.io/hostname"}
    spec["affinity"] = affinity | {"podAffinity": pod_affinity | {required: [term]}}
