"""Renders an attempt's Job from its handler's pod template."""

from collections.abc import Mapping
from typing import Any, Final

import msgspec

from anvilmq_manifests import pod_references
from anvilmq_manifests.resources import GROUP, Malformed
from anvilmq_pods import parts
from anvilmq_pods.attempt.metadata import (
    NOT_BACKED_UP,
    REPLACEMENT,
    RESULT_FROM,
    AttemptId,
    retention_labels,
)
from anvilmq_pods.attempt.substitution import (
    PayloadUnusable,
    escape_dollars,
    is_step,
    replace_references,
)
from anvilmq_pods.handlers import POOL_LABEL, Handler, Pool, pool_owner

RESULT_FILE: Final = "ANVILMQ_RESULT_FILE"
"""Variable of the first container that holds the path of its termination message."""
MAX_PAYLOAD_BYTES: Final = 128 << 10
PAYLOAD_DIRECTORY: Final = "/var/run/anvilmq"
_PAYLOAD: Final = f"{GROUP}/payload"
_VOLUME: Final = "anvilmq-payload"


class _EnvVar(msgspec.Struct):
    value: str | None = None


class _Container(msgspec.Struct, rename="camel"):
    name: str
    image: str | None = None
    env: list[_EnvVar] | None = None
    volume_mounts: list[dict[str, Any]] | None = None


class _Spec(msgspec.Struct, rename="camel"):
    containers: list[_Container]
    init_containers: list[_Container] | None = None
    volumes: list[dict[str, Any]] | None = None


class _Metadata(msgspec.Struct):
    labels: dict[str, str] | None = None
    annotations: dict[str, str] | None = None


class _Template(msgspec.Struct):
    """The parts of a pod template that rendering depends on. The API server validates the rest."""

    spec: _Spec
    metadata: _Metadata | None = None


def check_shape(template: Mapping[str, Any]) -> None:
    """Raise Malformed if a pod template cannot be rendered."""
    try:
        msgspec.convert(template, _Template)
    except msgspec.ValidationError as error:
        # msgspec starts the path of a field with "$.", which a manifest does not have.
        raise Malformed(str(error).replace("`$.", "`")) from None


def job(
    pool: Pool,
    handler: Handler,
    attempt: AttemptId,
    *,
    labels: Mapping[str, str],
    variables: Mapping[str, str],
    payload: bytes,
    timeout_s: int | None,
    replacement: int = 0,
) -> dict[str, Any]:
    """Render the Kubernetes Job for an attempt.

    `ttlSecondsAfterFinished` is left unset here. Otherwise Kubernetes could delete the Job before
    the runner has reported its outcome, and the attempt would run again. `replacement` counts the
    earlier Jobs of this attempt whose pods were disrupted, for example by an eviction.

    Raises:
        Malformed: The handler's template is invalid.
        PayloadUnusable: The payload is too large, is not UTF-8, or lacks a valid value for a
            reference in the template.
    """
    text = _as_text(payload)
    reference_values: Mapping[str, msgspec.Raw] | None = None
    if is_step(handler):
        # A step's payload also carries the values that the broker has resolved for the pod's
        # references.
        text, reference_values = pod_references.detach(text)
    template = pod_template(pool, handler, text)
    replace_references(template, handler, text, reference_values)
    _add_variables(template["spec"], variables)
    template["metadata"]["labels"] |= {**labels, **attempt.labels, **NOT_BACKED_UP}
    # The runner, not Kubernetes, decides whether to replace a pod. With no retries and no
    # podFailurePolicy, the Job fails as soon as its pod fails or is deleted.
    spec: dict[str, Any] = {"backoffLimit": 0}
    if timeout_s:
        spec["activeDeadlineSeconds"] = timeout_s
    spec["template"] = template
    if handler.result_from:
        template["metadata"]["labels"][RESULT_FROM] = handler.result_from
    owner = _owner_reference(pool, handler)
    metadata = {
        "name": attempt.job_name(handler.name, replacement),
        "namespace": pool.namespace,
        "labels": template["metadata"]["labels"]
        | retention_labels(pool, handler)
        | {REPLACEMENT: str(replacement)},
        "ownerReferences": [owner],
    }
    return {"apiVersion": "batch/v1", "kind": "Job", "metadata": metadata, "spec": spec}


def _owner_reference(pool: Pool, handler: Handler) -> dict[str, Any]:
    """Return a Job's owner: the scheduler or template that defines its handler, or the pool."""
    owner = pool_owner(pool.name, pool.uid)
    if handler.owner:
        # Set `controller` to False to protect the Job from a CronJob with the owner's name, which
        # exists if the scheduler was imported from it. A CronJob deletes old finished Jobs whose
        # controller has its name, and does not check the controller's kind.
        owner |= msgspec.structs.asdict(handler.owner) | {
            "controller": False,
            "blockOwnerDeletion": True,
        }
    return owner


def _add_variables(pod_spec: Mapping[str, Any], variables: Mapping[str, str]) -> None:
    """Add AnvilMQ's environment variables to each container.

    Only the first main container gets the variable with the path of the result file.
    """
    common = {**variables, "ANVILMQ_PAYLOAD_FILE": f"{PAYLOAD_DIRECTORY}/payload"}
    for container in _containers(pod_spec):
        env = container.get("env") or []
        if container is pod_spec["containers"][0]:
            path = str(container.get("terminationMessagePath") or "/dev/termination-log")
            env = parts.env({RESULT_FILE: escape_dollars(path)}) + env
        # Put AnvilMQ's variables first, because in Kubernetes a variable can refer only to earlier
        # ones, and the template's variables may refer to these.
        container["env"] = (
            parts.env({name: escape_dollars(value) for name, value in common.items()}) + env
        )


def pod_template(pool: Pool, handler: Handler, payload: str) -> dict[str, Any]:
    """Return a copy of the handler's pod template, prepared for use in a Job. Raises Malformed.

    The copy never restarts, has the pool's label, and drops any `metadata.name`. The payload is
    stored in an annotation, which a volume exposes to every container as a file.
    """
    check_shape(handler.pod or {})
    template = msgspec.json.decode(msgspec.json.encode(handler.pod))  # This makes a deep copy.
    metadata = template.get("metadata") or {}
    spec = template["spec"]
    spec["restartPolicy"] = "Never"
    spec["volumes"] = [
        *(spec.get("volumes") or ()),
        parts.annotation_volume(_VOLUME, _PAYLOAD, "payload"),
    ]
    for container in _containers(spec):
        mount = {"name": _VOLUME, "mountPath": PAYLOAD_DIRECTORY, "readOnly": True}
        container["volumeMounts"] = [*(container.get("volumeMounts") or ()), mount]
    labels = (metadata.get("labels") or {}) | {POOL_LABEL: pool.name}
    annotations = (metadata.get("annotations") or {}) | {_PAYLOAD: payload}
    metadata = {key: value for key, value in metadata.items() if key != "name"}
    return {"metadata": metadata | {"labels": labels, "annotations": annotations}, "spec": spec}


def _containers(spec: Mapping[str, Any]) -> list[dict[str, Any]]:
    return [*(spec.get("initContainers") or ()), *spec["containers"]]


def _as_text(payload: bytes) -> str:
    remedy = "store the data elsewhere and pass a reference"
    if len(payload) > MAX_PAYLOAD_BYTES:
        raise PayloadUnusable(
            f"the payload has {len(payload):,} bytes, but a pod can receive at most {MAX_PAYLOAD_BYTES:,}; {remedy}"
        )
    try:
        return payload.decode()
    except UnicodeDecodeError:
        raise PayloadUnusable(
            f"a pod can receive only UTF-8 text as its payload; {remedy}"
        ) from None
