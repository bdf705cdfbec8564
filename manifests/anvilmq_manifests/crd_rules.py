"""The CRDs' rules across fields that the conversion to protobuf does not enforce."""

from collections.abc import Iterator, Mapping
from datetime import UTC, datetime
from typing import Any, Final

from anvilmq_manifests import inline, pod_checks
from anvilmq_manifests.resources import FLOW_RUN, JOB_SCHEDULER, QUEUE, WORKER_POOL

_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_MAX_QUEUE_NAME: Final = 63
_MAX_POOL_NAME: Final = 40
_MAX_WORKER_QUEUES: Final = 64

Fields = Mapping[str, Any]


def problems(kind: str, name: str, spec: Fields) -> Iterator[str]:
    """Yield a message for each rule that a resource breaks. Its spec must match its schema."""
    for path, job in pod_checks.jobs(kind, spec):
        for option in inline.POD_OPTIONS:
            if option in job and "pod" not in job:
                yield f"spec.{path}.{option}: applies only to a job with a pod; remove it"
    if kind == JOB_SCHEDULER:
        yield from _scheduler_problems(spec)
    elif kind == WORKER_POOL:
        yield from _pool_problems(name, spec)
    elif kind == QUEUE and len(name) > _MAX_QUEUE_NAME:
        yield f"metadata.name: must have up to {_MAX_QUEUE_NAME} characters; use spec.queueName"
    elif kind == FLOW_RUN:
        has_version = "version" in spec["templateRef"]
        if "versionTimeoutSeconds" in spec and not has_version:
            yield "spec.versionTimeoutSeconds: needs a version; set templateRef.version too"


def _scheduler_problems(spec: Fields) -> Iterator[str]:
    has_handler = "jobTemplate" in spec and "queue" not in spec["jobTemplate"]
    if has_handler and spec.get("deletionPolicy") == "Retain":
        yield (
            "spec.deletionPolicy: cannot be Retain, because a pod or http is removed with its "
            "resource; remove the field"
        )
    if "offsetSeconds" in spec and "everySeconds" not in spec:
        yield "spec.offsetSeconds: can only be used with everySeconds; remove it"
    times = {
        field: datetime.fromisoformat(spec[field].upper())
        for field in ("startTime", "endTime")
        if spec.get(field)
    }
    for field, time in times.items():
        if time <= _EPOCH:
            yield f"spec.{field}: must be after 1970-01-01T00:00:00Z"
    if len(times) == 2 and times["endTime"] <= times["startTime"]:
        yield "spec.endTime: must be later than startTime"


def _pool_problems(name: str, spec: Fields) -> Iterator[str]:
    if len(name) > _MAX_POOL_NAME or "." in name:
        yield f"metadata.name: must have up to {_MAX_POOL_NAME} characters, and no dots"
    if len(spec.keys() & {"app", "command", "handlers"}) != 1:
        yield "spec: set exactly one of app, command and handlers"
    replicas = spec.get("replicas", {})
    if "min" in replicas and "max" in replicas and replicas["min"] > replicas["max"]:
        yield "spec.replicas.min: is greater than max; lower min or raise max"
    if "handlers" not in spec:
        if "image" not in spec:
            yield "spec.image: is required with app or command; add it"
        if len(spec.get("queues", ())) > _MAX_WORKER_QUEUES:
            yield f"spec.queues: a worker serves up to {_MAX_WORKER_QUEUES} queues; split the pool"
        return
    if "image" in spec:
        yield "spec.image: cannot be combined with handlers; set it in each handler's pod"
    for path, handler in pod_checks.jobs(WORKER_POOL, spec):
        if ("pod" in handler) == ("http" in handler):
            yield f"spec.{path}: set exactly one of pod and http"
        if "ttlSecondsAfterFinished" in handler and "pod" not in handler:
            yield f"spec.{path}.ttlSecondsAfterFinished: applies only to a pod; remove it"
        if "workspace" in handler and "owner" not in handler:
            yield f"spec.{path}.workspace: needs a FlowTemplate; move the pod into one of its steps"
    has_pods = any("pod" in handler for handler in spec["handlers"])
    if has_pods and replicas.get("min") == 0:
        yield "spec.replicas.min: must be at least 1, so that a runner cleans up the pods"
