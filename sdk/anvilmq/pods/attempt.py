"""Renders the Kubernetes Job that runs one attempt of a pod handler."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any, Final

import msgspec

from anvilmq.manifests import allowed_names, pod_references
from anvilmq.manifests.resources import FLOW_TEMPLATE, GROUP, Malformed
from anvilmq.pods import parts
from anvilmq.pods.handlers import POOL_LABEL, Handler, Pool, pool_owner
from anvilmq_common.jobs import SLOT_DIGEST_LENGTH, SLOT_HEADER_PREFIX

JOB_ID: Final = f"{GROUP}/job-id"
GROUP_HASH: Final = f"{GROUP}/group-hash"
SCHEDULER_HASH: Final = f"{GROUP}/scheduler-hash"
FLOW_ID: Final = f"{GROUP}/flow-id"
GRAPH: Final = f"{GROUP}/graph-"
"""Followed by a depth, the label with the ID of the nested graph at that depth."""
ATTEMPT: Final = f"{GROUP}/attempt"
STARTS_BEFORE_RETRY: Final = f"{GROUP}/starts-before-retry"
TTL: Final = f"{GROUP}/ttl-seconds"
"""Label that holds the TTL to set once the outcome has been reported."""
REPORTED: Final = f"{GROUP}/reported"
"""Label of a finished Job whose outcome the broker no longer needs."""
REPLACEMENT: Final = f"{GROUP}/replacement"
"""Label that counts the disrupted Jobs that this one follows in the same attempt."""
HANDLER_HASH: Final = f"{GROUP}/handler-hash"
KEEP: Final = f"{GROUP}/keep"
"""Label with the numbers of succeeded and failed Jobs to keep, such as 3-1.

A Job with this label does not need the TTL label.
"""
OUTCOME: Final = f"{GROUP}/outcome"
"""Label of a reported Job that counts toward those numbers."""
STORE_ID: Final = f"{GROUP}/store-id"
"""Label that identifies the broker's data, which a new volume or a restore replaces."""
SPARED: Final = f"{GROUP}/spared"
"""Label of a Job from replaced data, once an Event has reported it."""
RESULT_FROM: Final = f"{GROUP}/result-from"
"""Label with the handler's resultFrom, which an edit must not change for a pod that has started."""
FAILURE: Final = f"{GROUP}/failure"
"""Annotation of a Job that says why its pod failed.

It preserves the reason if the pod is deleted before the failure is reported to the broker.
"""
VERDICT: Final = f"{GROUP}/verdict"
"""Annotation of a Job with the error that made a runner end the attempt and stop the pod."""
DISRUPTION: Final = f"{GROUP}/disruption"
"""Annotation of a Job that says how its pod was disrupted.

The runner keeps such a Job from starting another pod.
"""
JOB_NAME: Final = "batch.kubernetes.io/job-name"
"""Label that Kubernetes puts on a Job's pods."""
RESULT_FILE: Final = "ANVILMQ_RESULT_FILE"
"""Variable of the first container that holds the path of its termination message."""
MAX_PAYLOAD_BYTES: Final = 128 << 10
PAYLOAD_DIRECTORY: Final = "/var/run/anvilmq"

_SLOT_HEADER: Final = re.compile(f"{SLOT_HEADER_PREFIX}([0-9a-f]{{{SLOT_DIGEST_LENGTH}}})")
_PAYLOAD: Final = f"{GROUP}/payload"
_VALID_JOB_ID: Final = re.compile(r"[0-9A-Za-z]{1,63}")
_SAMPLE_UID: Final = "00000000-0000-0000-0000-000000000000"
_VOLUME: Final = "anvilmq-payload"
_VERSION: Final = re.compile(
    r"(?a)(:\w[\w.-]{0,127})?(@sha256:[0-9a-f]{64}|@sha512:[0-9a-f]{128})?"
)
_FORMATS: Final = {
    "image": ("tag or digest", _VERSION),
    "quantity": (
        "quantity",
        re.compile(r"(?a)(\d+\.?\d*|\.\d+)([eE][+-]?\d{1,2}|[numkMGTPE]|[KMGTPE]i)?"),
    ),
    "key": ("key", re.compile(r"(?a)(?!\.\.|\.$)[\w.-]{1,253}")),
}
"""The name and format of each kind of value that is validated once its references are replaced."""
_SAMPLE_QUANTITIES: Final = {
    "cpu": "100m",
    "memory": "128Mi",
    "ephemeral": "128Mi",
    "hugepages": "1Gi",
}


class PayloadUnusable(ValueError):
    """The payload cannot be passed to the pod, so a retry would fail too."""


class AttemptId(msgspec.Struct, frozen=True):
    """Identifies an attempt.

    It stays the same after a release or a stall, so another runner can adopt the Job.
    """

    job_id: str
    number: int
    starts_before_retry: int = 0

    @classmethod
    def of(cls, labels: Mapping[str, str]) -> AttemptId:
        """Read the identity from a Job's labels. Raises KeyError or ValueError if invalid."""
        return cls(labels[JOB_ID], int(labels[ATTEMPT]), int(labels[STARTS_BEFORE_RETRY]))

    def job_name(self, handler: str, replacement: int = 0) -> str:
        """Return the name of the Kubernetes Job, which can have at most 63 characters."""
        retry = f"-r{self.starts_before_retry}" if self.starts_before_retry else ""
        suffix = f"-{self.job_id.lower()}-{self.number}{retry}" + (
            f"-d{replacement}" if replacement else ""
        )
        prefix = (
            re.sub(r"[^a-z0-9]+", "-", handler.lower())[: min(20, 63 - len(suffix))].strip("-")
            or "job"
        )
        return prefix + suffix

    @property
    def labels(self) -> dict[str, str]:
        """The labels that `of` reads."""
        return {
            JOB_ID: self.job_id,
            ATTEMPT: str(self.number),
            STARTS_BEFORE_RETRY: str(self.starts_before_retry),
        }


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


def relations(
    job_id: str, queue: str, group_id: str | None, scheduler: str | None
) -> dict[str, str]:
    """Return the labels that tie a Kubernetes Job to its AnvilMQ job, its group and its scheduler.

    Before it starts a pod, the runner uses them to find the earlier pods that must not overlap with
    it.
    """
    labels = {JOB_ID: job_id}
    if group_id:
        labels[GROUP_HASH] = parts.fingerprint([queue, group_id])
    if scheduler:
        labels[SCHEDULER_HASH] = parts.fingerprint(scheduler)
    return labels


def slot_labels(headers: Mapping[str, str]) -> dict[str, str]:
    """Return a label for each concurrency slot that a step's headers name.

    The label's key contains the slot's digest, and its value is the job ID of the run that holds
    the slot. A header with any other value is ignored, because Kubernetes might reject it as a
    label.
    """
    labels = {}
    for name, holder in headers.items():
        match = _SLOT_HEADER.fullmatch(name)
        if match and _VALID_JOB_ID.fullmatch(holder):
            labels[f"{GROUP}/slot-{match[1]}"] = holder
    return labels


def readable_labels(
    handler: str, queue: str, scheduler: str | None, flow_id: str = "", step: str = ""
) -> dict[str, str]:
    """Return labels for people and other tools. Invalid characters become dashes."""
    names = {
        "handler": handler,
        "queue": queue,
        "scheduler": scheduler or "",
        "flow-id": flow_id,
        "step": step,
    }
    values = {
        key: re.sub(r"[^A-Za-z0-9_.-]", "-", name)[:63].strip("_.-") for key, name in names.items()
    }
    return {f"{GROUP}/{key}": value for key, value in values.items() if value}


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
    if _is_step(handler):
        # A step's payload also carries the values that the broker has resolved for the pod's
        # references.
        text, reference_values = pod_references.detach(text)
    template = _template(pool, handler, text)
    _replace_references(template, handler, text, reference_values)
    _add_variables(template["spec"], variables)
    template["metadata"]["labels"] |= {**labels, **attempt.labels}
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
        | _retention_labels(pool, handler)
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
            env = parts.env({RESULT_FILE: _escape_dollars(path)}) + env
        # Put AnvilMQ's variables first, because in Kubernetes a variable can refer only to earlier
        # ones, and the template's variables may refer to these.
        container["env"] = (
            parts.env({name: _escape_dollars(value) for name, value in common.items()}) + env
        )


def _retention_labels(pool: Pool, handler: Handler) -> dict[str, str]:
    """Return the labels that tell the runner how long, or how many, finished Jobs are kept."""
    history = handler.pod_history
    if history is None:
        return {TTL: str(handler.ttl_seconds_after_finished)}
    # The numbers to keep apply per handler, so the runner groups finished Jobs by HANDLER_HASH.
    labels = {
        KEEP: f"{history.succeeded}-{history.failed}",
        HANDLER_HASH: handler_hash(pool.name, handler.name),
    }
    if history.ttl_seconds is not None:
        labels[TTL] = str(history.ttl_seconds)
    return labels


def handler_hash(pool_name: str, handler_name: str) -> str:
    """Return the value of the HANDLER_HASH label on the Jobs of a handler."""
    return parts.fingerprint([pool_name, handler_name])


def sample_pod(pool: Pool, handler: Handler) -> dict[str, Any]:
    """Render a pod for a dry run. Raises Malformed.

    A dry run of the Job is not enough, because some admission policies check only pods.
    """
    template = _template(pool, handler, "")
    _fill_samples(template, handler)
    # A real pod belongs to a Job, which policies can require. Blocking its deletion would need
    # another permission.
    owner = {
        "apiVersion": "batch/v1",
        "kind": "Job",
        "name": pool.name,
        "uid": _SAMPLE_UID,
        "controller": True,
    }
    metadata = template["metadata"] | {
        "generateName": f"{pool.name}-",
        "namespace": pool.namespace,
        "ownerReferences": [owner],
    }
    for prefix in ("", "batch.kubernetes.io/"):
        metadata["labels"] |= {
            f"{prefix}job-name": pool.name,
            f"{prefix}controller-uid": _SAMPLE_UID,
        }
    return {"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": template["spec"]}


def has_sample_values(handler: Handler) -> bool:
    """Return whether the dry-run pod from `sample_pod` has a made-up value in place of a reference.

    If so, a denial of the dry run proves nothing: an admission policy may reject only the made-up
    value, and still accept the real pods.
    """
    allowed = _allowed(handler)
    for string in pod_references.strings_in(handler.pod, allowed):
        # A run chooses this name, such as a Secret's, from a list in `allowedNames`.
        if string.kind == "name":
            list_name = allowed_names.list_for(string.path)
            sample = allowed_names.sample(list_name, allowed)
            # A sample that is not literally in the list was made up to match a wildcard.
            if sample not in allowed[list_name]:
                return True
        elif string.kind in _FORMATS:
            # The reference is in an image tag, a resource quantity, or a Secret or ConfigMap key.
            return True
    return False


def _template(pool: Pool, handler: Handler, payload: str) -> dict[str, Any]:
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


def _is_step(handler: Handler) -> bool:
    """Return whether a handler is defined by a step of a FlowTemplate."""
    return handler.owner is not None and handler.owner.kind == FLOW_TEMPLATE


def _allowed(handler: Handler) -> allowed_names.AllowedNames:
    return (handler.allowed_names or {}) if _is_step(handler) else {}


def unreplaced(handler: Handler, payload: bytes) -> list[str]:
    """Return the references that stay as text in a step's pod, if its job has no values at all."""
    if (
        not _is_step(handler)
        or pod_references.detach(payload.decode(errors="replace"))[1] is not None
    ):
        return []
    return sorted(
        {
            text
            for string in pod_references.strings_in(handler.pod, _allowed(handler))
            for text in string.flow_references
        }
    )


def _replace_references(
    template: dict[str, Any],
    handler: Handler,
    payload: str,
    values: Mapping[str, msgspec.Raw] | None,
) -> None:
    """Replace the references in a pod template, in place. Raises PayloadUnusable or Malformed.

    `$(data.FIELD)` is read from the payload. Other references, such as `$(params.day)`, are read
    from `values`, which the broker has resolved. They stay as text if `values` is None.
    """
    for string in pod_references.strings_in(template, _allowed(handler)):
        supports_references = bool(string.kind)
        if supports_references:
            key = string.path[-1]
            # `holder` is the dict or list that has the string.
            string.holder[key] = _resolved_text(string, handler, payload, values)


def _resolved_text(
    string: pod_references.PodString,
    handler: Handler,
    payload: str,
    values: Mapping[str, msgspec.Raw] | None,
) -> str:
    """Return one string of a pod with its references replaced from the payload and from `values`.

    `string.kind` is the kind of field, such as "variable", "image", or "name" for a field that
    `allowedNames` restricts. Raises PayloadUnusable or Malformed if the result would be invalid.
    """
    label = string.holder.get("name") if string.kind == "variable" else string.text
    subject = f"{string.kind} {label}"  # Errors name the field this way, as in "variable DAY".
    if string.kind == "image":
        # The repository is fixed. Only the tag or digest can change.
        fixed_prefix, unresolved = _split_image(string, handler)
    else:
        fixed_prefix = ""
        unresolved = string.text
    flow_values = _flow_values(string, values, subject)
    resolved = _substitute(unresolved, payload, flow_values, subject)
    if string.kind == "name":
        _check_allowed_name(resolved, string, handler, subject)
    if string.kind in _FORMATS:
        format_name, pattern = _FORMATS[string.kind]
        if not pattern.fullmatch(resolved):
            # Omit the ":" or "@" before an image's tag or digest.
            shown = resolved[1:200] if fixed_prefix else resolved[:200]
            source = "the value that it refers to" if flow_values else "the payload"
            problem = f"{shown!r} is not a valid {format_name}"
            raise PayloadUnusable(f"{subject}: {problem}; correct {source}")
    return fixed_prefix + resolved


def _flow_values(
    string: pod_references.PodString,
    values: Mapping[str, msgspec.Raw] | None,
    subject: str,
) -> dict[str, str]:
    """Return the text that replaces each of a pod string's references to the flow.

    The broker resolves such references, as in `$(params.day)`, and sends their JSON with the job.
    `values` has that JSON by reference, or is None if the job carries none.

    Raises:
        PayloadUnusable: A value is missing, because its reference was added after the run started.
    """
    if values is None:
        return {}
    try:
        return {name: _unquoted(values[name]) for name in string.flow_references}
    except KeyError as error:
        problem = f"{subject} needs {error.args[0]}, which is newer than this run; start a new run"
        raise PayloadUnusable(problem) from None


def _check_allowed_name(
    name: str,
    string: pod_references.PodString,
    handler: Handler,
    subject: str,
) -> None:
    """Raise PayloadUnusable unless `allowedNames` permits this name in the pod's field `string`."""
    # A job's data is not trusted, so the list comes from the handler.
    problem = allowed_names.problem(name, allowed_names.list_for(string.path), _allowed(handler))
    if problem:
        raise PayloadUnusable(f"{subject}: {name[:200]!r} {problem}")


def _fill_samples(template: dict[str, Any], handler: Handler) -> None:
    """Replace each reference that Kubernetes would reject with a sample value that it accepts.

    The template is changed in place. `string.holder` is the dict or list that has each string.
    """
    for string in pod_references.strings_in(template, _allowed(handler)):
        key = string.path[-1]
        if string.kind == "image":
            repository, version = _split_image(string, handler)
            sample_version = f"@sha256:{'0' * 64}" if "@" in version else ":sample"
            string.holder[key] = repository + sample_version
        elif string.kind == "name":  # The value must be in one of the lists in `allowedNames`.
            list_name = allowed_names.list_for(string.path)
            string.holder[key] = allowed_names.sample(list_name, _allowed(handler))
        elif string.kind == "key" and _is_replaceable(string, handler):
            string.holder[key] = "sample"  # This is the key of a Secret or ConfigMap.
        elif string.kind == "quantity" and _is_replaceable(string, handler):
            string.holder[key] = _sample_quantity(string.container, resource=key)


def _sample_quantity(container: Mapping[str, Any], resource: str | int) -> Any:
    """Return a valid stand-in for a container's request or limit of a resource, such as "cpu"."""
    # A request cannot exceed its limit, so if either one has no reference, use it for both.
    for requests_or_limits in container["resources"].values():
        if not isinstance(requests_or_limits, dict):
            continue
        quantity = requests_or_limits.get(resource)
        if quantity is not None and "$(" not in str(quantity):
            return quantity
    resource_family, _, _ = str(resource).partition("-")  # Such as "hugepages" in "hugepages-2Mi".
    return _SAMPLE_QUANTITIES.get(resource_family, "1")


def _is_replaceable(string: pod_references.PodString, handler: Handler) -> bool:
    """Return whether a handler can replace the references in an image, a key or a quantity.

    Any handler can use `$(data.FIELD)`. Only a step has the flow's values, such as `$(params.day)`.
    """
    has_values = _is_step(handler) or not string.flow_references
    # An image, a key or a quantity cannot contain `$`. A `$` that is not part of a reference would
    # remain after the replacement, and Kubernetes would reject the pod.
    has_stray_dollar = "$" in pod_references.REFERENCE.sub("", string.text)
    return has_values and not has_stray_dollar


def _split_image(string: pod_references.PodString, handler: Handler) -> tuple[str, str]:
    """Split an image such as `app:$(params.tag)` into `app` and `:$(params.tag)`.

    Raises:
        Malformed: The repository has a reference. Or the tag or digest has one that this handler
            has no value for, such as `$(params.tag)` in a handler that is not a step of a flow.
    """
    match = pod_references.TAGGED_IMAGE.fullmatch(string.text)
    if match and _is_replaceable(string, handler):
        return match[1], match[2]
    if _is_step(handler):
        remedy = "list the images in allowedNames.images, or write it as REPOSITORY:$(params.NAME)"
    else:
        remedy = "write it as REPOSITORY:$(data.FIELD), and put the value in the job's data"
    raise Malformed(f"image {string.text}: only the tag or digest can be a reference; {remedy}")


def _substitute(text: str, payload: str, flow_values: Mapping[str, str], subject: str) -> str:
    """Return a text with its references replaced. Raises PayloadUnusable, which blames `subject`.

    `$(data.FIELD)` is read from the payload. Any other reference is read from `flow_values`, and
    stays as it is if it has no value there.
    """

    def replace(match: re.Match[str]) -> str:
        """Return a reference's value, with `$` escaped so that Kubernetes does not expand it."""
        reference = match[0]
        if pod_references.is_data(reference):
            field_path = match[1].split(".")[1:]  # `data.user.id` becomes ["user", "id"].
            try:
                value = _lookup(payload, field_path)
            except (LookupError, msgspec.DecodeError, ValueError, RecursionError):
                problem = f"{subject} needs {reference}, but the payload has no such field; add it"
                raise PayloadUnusable(problem) from None
        else:
            value = flow_values.get(reference, reference)
            if value == reference:
                return reference  # There is nothing to replace it with, so keep it as written.
        if "\0" in value:
            problem = f"{reference} contains a NUL character, which a variable cannot hold"
            raise PayloadUnusable(f"{problem}; remove it")
        return _escape_dollars(value)

    return pod_references.REFERENCE.sub(replace, text)


def _lookup(payload: str, path: list[str]) -> str:
    """Return a string field without its quotes, and any other value as the producer wrote it."""
    if not path:
        return payload
    value = msgspec.Raw(payload)
    for name in path:
        children = msgspec.json.decode(value, type=dict[str, msgspec.Raw] | list[msgspec.Raw])
        if isinstance(children, dict):
            value = children[name]
        else:
            items_by_index = {str(n): item for n, item in enumerate(children)}
            value = items_by_index[name]
    return _unquoted(value)


def _unquoted(value: msgspec.Raw) -> str:
    text = bytes(value).decode()
    return msgspec.json.decode(text, type=str) if text.startswith('"') else text


def _escape_dollars(value: str) -> str:
    """Keep Kubernetes from expanding $(NAME) in a value."""
    return value.replace("$", "$$")
