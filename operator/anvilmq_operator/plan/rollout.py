"""Interprets the workload of a Broker, and especially the Deployment of one on PostgreSQL."""

import re
from collections.abc import Sequence
from typing import Any

from anvilmq_operator import conditions
from anvilmq_operator.conditions import DesiredCondition
from anvilmq_operator.plan import pods
from anvilmq_operator.plan.pods import Live
from anvilmq_operator.reasons import Reason
from anvilmq_operator.render.deployment import GENERATION
from anvilmq_operator.render.names import IMAGE


def requested_image(workload: Live) -> str:
    """Return the image that the operator gave a broker's Deployment or StatefulSet.

    It is recorded in an annotation, because an admission webhook can rewrite the image in the pod
    template.
    """
    if requested := (workload["metadata"].get("annotations") or {}).get(IMAGE):
        return str(requested)
    # Find the container by name, because a webhook may add others.
    containers = workload["spec"]["template"]["spec"]["containers"]
    return next(
        (str(container["image"]) for container in containers if container["name"] == "broker"), ""
    )


def is_same_repository(image: str, other: str) -> bool:
    """Return whether two images differ at most in their tags and digests."""
    return _repository(image) == _repository(other)


def _repository(image: str) -> str:
    name, _, _ = image.partition("@")
    return re.sub(r":[^:/]*$", "", name)


def image_generation(deployment: Live | None, image: str) -> int:
    """Return the value of the GENERATION environment variable for a Deployment that is to run
    `image`.

    The value starts at 1, and each change of image adds 1, even a rollback. Replicas with
    incompatible builds compare their values to learn which replica was deployed later.

    The Broker's `metadata.generation` is not used, because it changes on every edit, which would
    restart the pods. It also stays the same when the operator's default image changes.
    """
    if deployment is None:
        return 1
    for container in deployment["spec"]["template"]["spec"]["containers"]:
        for variable in container.get("env") or ():
            if variable["name"] == GENERATION and variable.get("value", "").isdecimal():
                generation = int(variable["value"])
                return generation if requested_image(deployment) == image else generation + 1
    return 1


def unready_pod(deployment: Live, replicas: Sequence[dict[str, Any]]) -> dict[str, Any] | None:
    """Return the oldest unready pod of the newest revision. Failures of earlier revisions are
    obsolete.
    """
    active = [pod for pod in replicas if not pods.is_deleting(pod)]
    if not active or not _current_status(deployment).get("updatedReplicas"):
        return None
    active.sort(key=lambda pod: pod["metadata"]["creationTimestamp"])
    return next(
        (
            pod
            for pod in active
            if _revision(pod) == _revision(active[-1]) and not pods.pod_is_ready(pod)
        ),
        None,
    )


def is_complete(workload: Live) -> bool:
    """Return whether every replica is up to date and ready."""
    status = workload.get("status") or {}
    desired = workload["spec"]["replicas"]
    if status.get("observedGeneration") != workload["metadata"]["generation"]:
        return False
    return all(
        status.get(name, 0) == desired for name in ("replicas", "updatedReplicas", "readyReplicas")
    )


def creation_error(deployment: Live) -> str:
    """Return the reason why Kubernetes cannot create a pod, such as a quota, or an empty string."""
    return str(_condition(deployment, "ReplicaFailure").get("message", ""))


def progress(deployment: Live, cause: str) -> DesiredCondition | None:
    """Return the Reconciling condition, or None if all replicas are up to date and ready."""
    status, desired = _current_status(deployment), deployment["spec"]["replicas"]
    total, updated, ready = (
        status.get(name, 0) for name in ("replicas", "updatedReplicas", "readyReplicas")
    )
    if status and total == updated == ready == desired:
        return None
    counts = f"{updated} updated and {pods.ready_replicas(deployment)} ready of {desired} desired replicas"
    message = f"{counts}; {cause}" if cause else counts
    if _condition(deployment, "Progressing").get("reason") == "ProgressDeadlineExceeded":
        return conditions.reconciling(
            active=False, reason=Reason.DEADLINE_EXCEEDED, message=message
        )
    return conditions.reconciling(active=True, reason=Reason.ROLLING_OUT, message=message)


def _current_status(deployment: Live) -> Live:
    status = deployment.get("status") or {}
    return (
        status
        if status.get("observedGeneration") == deployment["metadata"].get("generation")
        else {}
    )


def _condition(deployment: Live, type: str) -> Live:
    return next(
        (
            item
            for item in _current_status(deployment).get("conditions") or ()
            if item["type"] == type
        ),
        {},
    )


def _revision(pod: Live) -> str:
    return str(pod["metadata"]["labels"].get("pod-template-hash"))
