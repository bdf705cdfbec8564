"""Custom resources as frozen values. Only what the operator reads; unknown fields are let through. No I/O."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final, Literal, TypeVar

import msgspec

from anvilmq.manifests.specs import TemplateRef

GROUP: Final = "anvilmq.io"
VERSION: Final = "v1alpha1"
API_VERSION: Final = f"{GROUP}/{VERSION}"
BROKER: Final = "Broker"
JOB_SCHEDULER: Final = "JobScheduler"
FLOW_TEMPLATE: Final = "FlowTemplate"
FLOW_RUN: Final = "FlowRun"
PLURALS: Final = {
    BROKER: "brokers",
    JOB_SCHEDULER: "jobschedulers",
    FLOW_TEMPLATE: "flowtemplates",
    FLOW_RUN: "flowruns",
}
"""Each of our kinds and its name in the paths of the API."""
KINDS: Final = tuple(PLURALS)
DEFINITIONS: Final = (JOB_SCHEDULER, FLOW_TEMPLATE)
"""Kinds that the broker keeps a copy of."""
BROKER_NAME: Final = "default"
FINALIZER: Final = f"{GROUP}/finalizer"

PAUSE: Final = f"{GROUP}/reconcile"
ADOPT: Final = f"{GROUP}/adopt"
ROTATE: Final = f"{GROUP}/rotate-token"
ROTATED: Final = f"{GROUP}/rotated"
IMPLICIT: Final = f"{GROUP}/implicit"
"""Label of a Broker that the operator made because there was none."""

T = TypeVar("T")


class Key(msgspec.Struct, frozen=True, order=True):
    """A custom resource by name."""

    kind: str
    namespace: str
    name: str


class Resource(msgspec.Struct, frozen=True):
    """A custom resource as it was read. spec and status are the plain values, never to be changed in place."""

    key: Key
    uid: str
    generation: int
    deleting: bool
    annotations: Mapping[str, str]
    labels: Mapping[str, str]
    spec: Mapping[str, Any]
    status: Mapping[str, Any]
    created: str = ""
    deleted: str = ""
    finalizers: tuple[str, ...] = ()

    @property
    def wish(self) -> tuple[object, ...]:
        """What its owner has a say in. All else in it is ours, or of no concern to us."""
        ours = sorted(item for item in self.annotations.items() if item[0].startswith(f"{GROUP}/"))
        return self.uid, self.generation, *ours

    @property
    def is_paused(self) -> bool:
        """Whether its owner asked to leave it alone."""
        return self.annotations.get(PAUSE) == "paused"

    @property
    def adopts(self) -> bool:
        """Whether it may take over a definition that nobody owns."""
        return self.annotations.get(ADOPT) == "true"

    @property
    def retains(self) -> bool:
        """Whether what it made outlives it."""
        return self.spec.get("deletionPolicy") == "Retain"


def resource(kind: str, body: Mapping[str, Any]) -> Resource:
    """The value of an object of the API server."""
    meta = body["metadata"]
    return Resource(
        key=Key(kind, meta.get("namespace", ""), meta["name"]),
        uid=meta.get("uid", ""),
        generation=meta.get("generation", 1),
        deleting="deletionTimestamp" in meta,
        annotations=meta.get("annotations") or {},
        labels=meta.get("labels") or {},
        spec=body.get("spec") or {},
        status=body.get("status") or {},
        created=meta.get("creationTimestamp", ""),
        deleted=meta.get("deletionTimestamp", ""),
        finalizers=tuple(meta.get("finalizers") or ()),
    )


class Malformed(ValueError):
    """A spec that the schema should have refused. The message names the field."""


def parse(spec: Mapping[str, Any], type: type[T]) -> T:
    """The spec as that type. Raises Malformed."""
    try:
        return msgspec.convert(spec, type)
    except msgspec.ValidationError as error:
        raise Malformed(f"spec: {error}") from None


# ----------------------------------------------------------------------------------------------- Broker


class SecretName(msgspec.Struct, frozen=True):
    """A Secret of the namespace."""

    name: str


class Storage(msgspec.Struct, frozen=True, rename="camel", omit_defaults=True):
    """The volume. None = not said."""

    size: str | None = None
    storage_class_name: str | None = None
    access_mode: str | None = None
    deletion_policy: Literal["Retain", "Delete"] | None = None


class Tls(msgspec.Struct, frozen=True):
    """Whether the port speaks TLS, with the Secret `anvilmq-tls`."""

    enabled: bool = False


class Auth(msgspec.Struct, frozen=True):
    """mode: Token or None."""

    mode: Literal["Token", "None"] = "Token"


class EnvVar(msgspec.Struct, frozen=True):
    """A further setting of the broker."""

    name: str
    value: str = ""


class PodTemplate(msgspec.Struct, frozen=True, rename="camel", omit_defaults=True):
    """What may be said about the pod. None = not said."""

    labels: dict[str, str] | None = None
    annotations: dict[str, str] | None = None
    node_selector: dict[str, str] | None = None
    tolerations: list[dict[str, Any]] | None = None
    affinity: dict[str, Any] | None = None
    priority_class_name: str | None = None
    termination_grace_period_seconds: int | None = None


class NetworkPolicy(msgspec.Struct, frozen=True, rename="camel"):
    """Who may connect besides the pods of the namespace."""

    enabled: bool = False
    from_: list[dict[str, Any]] = msgspec.field(default_factory=list, name="from")
    metrics_from: list[dict[str, Any]] = msgspec.field(default_factory=list)


class ServiceOptions(msgspec.Struct, frozen=True):
    """Of the Service `anvilmq`."""

    annotations: dict[str, str] = msgspec.field(default_factory=dict)


class BrokerSpec(msgspec.Struct, frozen=True, rename="camel"):
    """A Broker's spec, as written. None = not said: the chart's defaults decide."""

    image: str | None = None
    image_pull_policy: str | None = None
    image_pull_secrets: list[SecretName] | None = None
    suspend: bool = False
    storage: Storage = Storage()
    durability: Literal["Full", "Relaxed"] = "Full"
    resources: dict[str, Any] | None = None
    tls: Tls = Tls()
    auth: Auth = Auth()
    env: list[EnvVar] = msgspec.field(default_factory=list)
    pod_template: PodTemplate = PodTemplate()
    network_policy: NetworkPolicy = msgspec.field(default_factory=NetworkPolicy)
    service: ServiceOptions = msgspec.field(default_factory=ServiceOptions)


class BrokerDefaults(msgspec.Struct, frozen=True, rename="camel", forbid_unknown_fields=True):
    """`brokerDefaults` of the chart: what a Broker's spec does not say."""

    image: str | None = None
    image_pull_policy: str | None = None
    image_pull_secrets: list[SecretName] | None = None
    storage: Storage = Storage()
    resources: dict[str, Any] | None = None
    pod_template: PodTemplate = PodTemplate()


DEFAULT_SIZE: Final = "10Gi"
DEFAULT_ACCESS_MODE: Final = "ReadWriteOnce"
DEFAULT_GRACE_S: Final = 60


class EffectiveBroker(msgspec.Struct, frozen=True):
    """A Broker's spec with every gap filled."""

    spec: BrokerSpec
    image: str
    image_pull_policy: str | None
    image_pull_secrets: list[SecretName]
    size: str
    storage_class_name: str | None
    access_mode: str
    resources: dict[str, Any]
    pod: PodTemplate
    grace_s: int
    operator_namespace: str


def effective(spec: BrokerSpec, defaults: BrokerDefaults, image: str, operator_namespace: str) -> EffectiveBroker:
    """The spec over the defaults, field by field: maps and lists are taken whole. image: that of the release.

    operator_namespace: where the operator's pod is, which has to reach the broker.
    """
    pod = msgspec.structs.replace(
        defaults.pod_template,
        **{
            name: value
            for name in PodTemplate.__struct_fields__
            if (value := getattr(spec.pod_template, name)) is not None
        },
    )
    storage, fallback = spec.storage, defaults.storage
    return EffectiveBroker(
        spec=spec,
        image=spec.image or defaults.image or image,
        image_pull_policy=spec.image_pull_policy or defaults.image_pull_policy,
        image_pull_secrets=(spec.image_pull_secrets or defaults.image_pull_secrets or []),
        size=storage.size or fallback.size or DEFAULT_SIZE,
        storage_class_name=storage.storage_class_name or fallback.storage_class_name,
        access_mode=storage.access_mode or fallback.access_mode or DEFAULT_ACCESS_MODE,
        resources=spec.resources if spec.resources is not None else defaults.resources or {},
        pod=pod,
        grace_s=pod.termination_grace_period_seconds or DEFAULT_GRACE_S,
        operator_namespace=operator_namespace,
    )


# --------------------------------------------------------------------------------- schedulers and flows


class RunSpec(msgspec.Struct, frozen=True, rename="camel"):
    """A FlowRun's spec."""

    template_ref: TemplateRef
    params: dict[str, Any] = msgspec.field(default_factory=dict)
    ttl_seconds_after_finished: int | None = None
    deletion_policy: str = "Cancel"
