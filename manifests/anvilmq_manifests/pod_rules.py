"""Finds the values in a well-formed pod that Kubernetes rejects, such as an unknown operator.

The tables use the names of the types in schemas.json. A value with a `$(...)` reference is not
known before the run, so it passes.
"""

import re
from collections.abc import Callable, Iterator, Mapping
from typing import Any, Final

from anvilmq_manifests import pod_checks, schema
from anvilmq_manifests.specs import ManifestError

_EXISTENCE: Final = ("In", "NotIn", "Exists", "DoesNotExist")
_PROFILES: Final = ("Localhost", "RuntimeDefault", "Unconfined")
_CHOICES: Final[Mapping[tuple[str, str], tuple[str, ...]]] = {
    ("V1AppArmorProfile", "type"): _PROFILES,
    ("V1ContainerPort", "protocol"): ("TCP", "UDP", "SCTP"),
    ("V1HostPathVolumeSource", "type"): (
        "Directory", "DirectoryOrCreate", "File", "FileOrCreate", "Socket", "CharDevice",
        "BlockDevice",
    ),
    ("V1HTTPGetAction", "scheme"): ("HTTP", "HTTPS"),
    ("V1LabelSelectorRequirement", "operator"): _EXISTENCE,
    ("V1NodeSelectorRequirement", "operator"): (*_EXISTENCE, "Gt", "Lt"),
    ("V1PodOS", "name"): ("linux", "windows"),
    ("V1PodSecurityContext", "fsGroupChangePolicy"): ("Always", "OnRootMismatch"),
    ("V1PodSpec", "dnsPolicy"): ("ClusterFirst", "ClusterFirstWithHostNet", "Default", "None"),
    ("V1PodSpec", "preemptionPolicy"): ("PreemptLowerPriority", "Never"),
    ("V1SeccompProfile", "type"): _PROFILES,
    ("V1Toleration", "effect"): ("NoSchedule", "PreferNoSchedule", "NoExecute"),
    ("V1Toleration", "operator"): ("Equal", "Exists", "Gt", "Lt"),
    ("V1TopologySpreadConstraint", "whenUnsatisfiable"): ("DoNotSchedule", "ScheduleAnyway"),
    ("V1VolumeMount", "mountPropagation"): ("None", "HostToContainer", "Bidirectional"),
}  # fmt: skip
_REQUIRED: Final[Mapping[str, tuple[str, ...]]] = {
    "V1ConfigMapEnvSource": ("name",),
    "V1ConfigMapKeySelector": ("name", "key"),
    "V1ConfigMapVolumeSource": ("name",),
    "V1ContainerPort": ("containerPort",),
    "V1HostPathVolumeSource": ("path",),
    "V1KeyToPath": ("key",),
    "V1PersistentVolumeClaimVolumeSource": ("claimName",),
    "V1PodAffinityTerm": ("topologyKey",),
    "V1SeccompProfile": ("type",),
    "V1SecretEnvSource": ("name",),
    "V1SecretKeySelector": ("name", "key"),
    "V1SecretVolumeSource": ("secretName",),
    "V1TopologySpreadConstraint": ("maxSkew", "topologyKey", "whenUnsatisfiable"),
}
_MAX_INT32: Final = 2**31 - 1
_RANGES: Final[Mapping[str, tuple[int, int]]] = {
    "activeDeadlineSeconds": (1, _MAX_INT32),
    "containerPort": (1, 65_535),
    "fsGroup": (0, _MAX_INT32),
    "runAsGroup": (0, _MAX_INT32),
    "runAsUser": (0, _MAX_INT32),
    "weight": (1, 100),
}
"""The limits of the numbers that have the same meaning in every type."""
_MAX_MODE: Final = 0o777
_LABEL: Final = r"[a-z0-9]([-a-z0-9]*[a-z0-9])?"
_OBJECT_NAME: Final = re.compile(rf"{_LABEL}(\.{_LABEL})*")
_STANDARD_RESOURCE: Final = re.compile(r"cpu|memory|ephemeral-storage|hugepages-.+")
_POD_FIELD: Final = re.compile(
    r"metadata\.(name|namespace|uid|(labels|annotations)(\['.+'\])?)"
    r"|spec\.(nodeName|host|serviceAccountName)|status\.(hostIP|podIP)s?"
)
_ONLY_FOR_SIDECARS: Final = ("lifecycle", "livenessProbe", "readinessProbe", "startupProbe")

Fields = Mapping[str, Any]


def problems(kind: str, spec: Fields) -> Iterator[str]:
    """Yield the problems of the pods in a spec that `pod_checks` has accepted."""
    reported = set()  # A mistake in podDefaults appears in every pod.
    for field, job in pod_checks.jobs(kind, spec):
        if job.get("pod") is None:
            continue
        for problem in _pod_problems(pod_checks.with_defaults(spec, job, field)):
            if problem not in reported:
                reported.add(problem)
                yield f"{field}.{problem}"


def metadata_problems(metadata: Fields, path: str) -> Iterator[str]:
    """Yield the problems of the namespace and the annotations of a resource or a pod."""
    for key in metadata.get("annotations", {}):
        # Unlike that of a label, the key of an annotation can have upper case in its prefix.
        if not pod_checks.LABEL_KEY.fullmatch(str(key).lower()):
            yield (
                f"{path}.annotations: {key!r} is not a valid key; "
                "use up to 63 letters, digits, dashes, dots and underscores"
            )
    yield from _name_problems(metadata, path, "namespace")


def _pod_problems(pod: Fields) -> Iterator[str]:
    for type_name, path, fields in schema.objects(pod, schema.POD, "pod"):
        for name in _REQUIRED.get(type_name, ()):
            if not fields.get(name):
                yield f"{path}.{name}: is required; add it"
        for name, value in fields.items():
            yield from _value_problems(type_name, name, value, f"{path}.{name}")
        if type_name in _RULES:
            yield from _RULES[type_name](fields, path)


def _is_known(text: str) -> bool:
    """Return whether a string is set, and has no reference that the run replaces."""
    return bool(text) and "$(" not in text


def _value_problems(type_name: str, name: str, value: Any, path: str) -> Iterator[str]:
    choices = _CHOICES.get((type_name, name))
    if choices and _is_known(value) and value not in choices:
        yield f"{path}: must be one of {', '.join(choices)}, got {value!r}"
    if name in ("mode", "defaultMode") and isinstance(value, int) and not 0 <= value <= _MAX_MODE:
        yield (
            f"{path}: must be between 0 and 0777 in octal, got {value}; "
            "write a leading zero in YAML, as in 0755, or its decimal value 493"
        )
    if name in _RANGES:
        least, most = _RANGES[name]
        if not least <= value <= most:
            yield f"{path}: must be between {least} and {most}, got {value}"


def _name_problems(fields: Fields, path: str, field: str = "name") -> Iterator[str]:
    """Check a field that names another Kubernetes object."""
    name = fields.get(field, "")
    if _is_known(name) and not _OBJECT_NAME.fullmatch(name):
        rule = "must have only lower-case letters, digits, dashes and dots"
        yield f"{path}.{field}: {rule}, got {name!r}"


def _spec_problems(spec: Fields, path: str) -> Iterator[str]:
    yield from _name_problems(spec, path, "serviceAccountName")
    yield from _name_problems(spec, path, "priorityClassName")
    try:
        pod_checks.check_labels(spec.get("nodeSelector", {}), f"{path}.nodeSelector")
    except ManifestError as error:
        yield str(error)
    if spec.get("dnsPolicy") == "None" and not spec.get("dnsConfig", {}).get("nameservers"):
        yield f"{path}.dnsConfig.nameservers: is required with dnsPolicy None; add one"
    for index, container in enumerate(spec.get("initContainers", ())):
        for field in _ONLY_FOR_SIDECARS:
            if field in container and container.get("restartPolicy") != "Always":
                yield (
                    f"{path}.initContainers[{index}].{field}: applies only to a sidecar; "
                    "remove it, or set restartPolicy: Always"
                )


def _toleration_problems(toleration: Fields, path: str) -> Iterator[str]:
    matches_any_value = toleration.get("operator") == "Exists"
    if matches_any_value and toleration.get("value"):
        yield f"{path}.value: cannot be combined with the operator Exists; remove it"
    if not matches_any_value and not toleration.get("key"):
        yield f"{path}.key: is required unless the operator is Exists; add it"
    if "tolerationSeconds" in toleration and toleration.get("effect") != "NoExecute":
        yield f"{path}.tolerationSeconds: needs the effect NoExecute; set it"


def _resource_problems(resources: Fields, path: str) -> Iterator[str]:
    limits = resources.get("limits", {})
    for field in ("limits", "requests"):
        for name in resources.get(field, {}):
            if "/" not in name and not _STANDARD_RESOURCE.fullmatch(name):
                yield (
                    f"{path}.{field}.{name}: is not a resource; "
                    "use cpu, memory, ephemeral-storage or a full name such as nvidia.com/gpu"
                )
    for name, request in resources.get("requests", {}).items():
        is_device = "/" in name and "kubernetes.io/" not in name
        limit = limits.get(name)
        if not is_device or "$(" in f"{request}{limit}":
            continue
        if limit is None or pod_checks.amount(request) != pod_checks.amount(limit):
            yield f"{path}.limits.{name}: must equal the request; set it to {request}"


def _security_problems(context: Fields, path: str) -> Iterator[str]:
    if context.get("privileged") and context.get("allowPrivilegeEscalation") is False:
        yield f"{path}.allowPrivilegeEscalation: cannot be false with privileged; remove it"


def _probe_problems(probe: Fields, path: str) -> Iterator[str]:
    if len(probe.keys() & {"exec", "httpGet", "tcpSocket", "grpc"}) != 1:
        yield f"{path}: set exactly one of exec, httpGet, tcpSocket and grpc"


def _env_from_problems(source: Fields, path: str) -> Iterator[str]:
    if ("secretRef" in source) == ("configMapRef" in source):
        yield f"{path}: set exactly one of secretRef and configMapRef"


def _field_path_problems(selector: Fields, path: str) -> Iterator[str]:
    field_path = selector.get("fieldPath", "")
    if "$(" not in field_path and not _POD_FIELD.fullmatch(field_path):
        yield f"{path}.fieldPath: {field_path!r} is not a field that a pod can read; correct it"


_RULES: Final[Mapping[str, Callable[[Fields, str], Iterator[str]]]] = {
    "V1ConfigMapKeySelector": _name_problems,
    "V1EnvFromSource": _env_from_problems,
    "V1ObjectFieldSelector": _field_path_problems,
    "V1ObjectMeta": metadata_problems,
    "V1PodSpec": _spec_problems,
    "V1Probe": _probe_problems,
    "V1ResourceRequirements": _resource_problems,
    "V1SecretKeySelector": _name_problems,
    "V1SecurityContext": _security_problems,
    "V1Toleration": _toleration_problems,
}
