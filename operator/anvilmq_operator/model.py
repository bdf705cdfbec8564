"""Immutable models of the custom resources. Fields that the operator does not use are ignored."""

from collections.abc import Mapping
from enum import StrEnum
from typing import Annotated, Any, Final, Literal

import msgspec

from anvilmq_manifests import resources

GROUP: Final = resources.GROUP
VERSION: Final = resources.VERSION
API_VERSION: Final = resources.API_VERSION
BROKER: Final = resources.BROKER
JOB_SCHEDULER: Final = resources.JOB_SCHEDULER
FLOW_TEMPLATE: Final = resources.FLOW_TEMPLATE
FLOW_RUN: Final = resources.FLOW_RUN
QUEUE: Final = resources.QUEUE
WORKER_POOL: Final = resources.WORKER_POOL
PLURALS: Final = {
    BROKER: "brokers",
    JOB_SCHEDULER: "jobschedulers",
    FLOW_TEMPLATE: "flowtemplates",
    FLOW_RUN: "flowruns",
    QUEUE: "queues",
    WORKER_POOL: "workerpools",
}
"""Plural name of each kind, as used in API paths."""
KINDS: Final = tuple(PLURALS)
DEFINITIONS: Final = (JOB_SCHEDULER, FLOW_TEMPLATE, QUEUE)
"""Kinds that the broker keeps a copy of."""
WORKLOADS: Final = {"StatefulSet": "statefulsets", "Deployment": "deployments"}
"""The kinds in the apps group that the operator watches, with their plural names."""
BROKER_NAME: Final = "default"
FINALIZER: Final = f"{GROUP}/finalizer"

PAUSE: Final = f"{GROUP}/reconcile"
ADOPT: Final = f"{GROUP}/adopt"
ROTATE: Final = f"{GROUP}/rotate-token"
ROTATED: Final = f"{GROUP}/rotated"
IMPLICIT: Final = f"{GROUP}/implicit"
CREATED_WITHOUT_BACKUPS: Final = f"{GROUP}/created-without-backups"
"""Label that marks a Broker that the operator created automatically."""
CONFIGURED: Final = f"{GROUP}/configured"
"""Annotation on the admin Secret, which outlives its Broker, that says whether that had a spec."""
TRIGGER: Final = f"{GROUP}/trigger"
"""Annotation that asks a JobScheduler for one run. Its value is UID/REQUEST_ID, so a copy of the
resource ignores it.
"""
TEST_NOTICE: Final = f"{GROUP}/test-notice"
"""Annotation on a Broker that asks for a test notice whenever its value changes."""
ACKNOWLEDGE_DATABASE: Final = f"{GROUP}/acknowledge-database"
"""Annotation on a Broker that names the ID of a database which is known to lack earlier data."""
RUN_RECORD: Final = f"{GROUP}/run"
"""Annotation that repeats the essentials of a FlowRun's status, which cluster restores drop."""

Malformed = resources.Malformed
RunSpec = resources.RunSpec
parse = resources.parse


class Key(msgspec.Struct, frozen=True, order=True):
    """Identifies a custom resource."""

    kind: str
    namespace: str
    name: str


def broker_key(namespace: str) -> Key:
    """Return the key of the namespace's Broker."""
    return Key(BROKER, namespace, BROKER_NAME)


class Resource(msgspec.Struct, frozen=True):
    """Snapshot of a custom resource. Do not mutate `spec` or `status`."""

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
    managers: tuple[str, ...] = ()
    notice: Mapping[str, Any] = {}
    """The value of `status.notice`. It has its own writer, so it is left out of `status`."""

    @property
    def fingerprint(self) -> tuple[object, ...]:
        """A value that changes when the user recreates the resource, or edits its spec or AnvilMQ
        annotations.
        """
        annotations = sorted(
            item for item in self.annotations.items() if item[0].startswith(f"{GROUP}/")
        )
        return self.uid, self.generation, *annotations

    @property
    def is_paused(self) -> bool:
        """Whether reconciliation is paused by an annotation."""
        return self.annotations.get(PAUSE) == "paused"

    @property
    def adopts(self) -> bool:
        """Whether the resource can take over an unowned definition with the same name."""
        return self.annotations.get(ADOPT) == "true"

    @property
    def retains(self) -> bool:
        """Whether the definition or flow stays in the broker when the resource is deleted."""
        default = "Retain" if self.key.kind == QUEUE else None
        return bool(self.spec.get("deletionPolicy", default) == "Retain")


def resource(kind: str, body: Mapping[str, Any]) -> Resource:
    """Convert an API object to a Resource."""
    meta, status = body["metadata"], dict(body.get("status") or {})
    return Resource(
        key=Key(kind, meta.get("namespace", ""), meta["name"]),
        uid=meta.get("uid", ""),
        generation=meta.get("generation", 1),
        deleting="deletionTimestamp" in meta,
        annotations=meta.get("annotations") or {},
        labels=meta.get("labels") or {},
        spec=body.get("spec") or {},
        notice=status.pop("notice", None) or {},
        status=status,
        created=meta.get("creationTimestamp", ""),
        deleted=meta.get("deletionTimestamp", ""),
        finalizers=tuple(meta.get("finalizers") or ()),
        managers=tuple(entry.get("manager", "") for entry in meta.get("managedFields") or ()),
    )


class SecretName(msgspec.Struct, frozen=True):
    """Reference to a Secret in the same namespace."""

    name: str


class Store(StrEnum):
    """Where a Broker keeps its jobs."""

    VOLUME = "Volume"
    POSTGRES = "Postgres"


class Postgres(msgspec.Struct, frozen=True, rename="camel"):
    """Connection and migration settings for PostgreSQL."""

    secret_ref: SecretName
    key: str = "uri"
    ca_secret_ref: SecretName | None = None
    schema: str = ""
    migrate_from_volume: bool = False
    migrate_to_volume: bool = False


class Storage(msgspec.Struct, frozen=True, rename="camel", omit_defaults=True):
    """Storage settings. Unset fields are None."""

    size: str | None = None
    storage_class_name: str | None = None
    access_mode: str | None = None
    deletion_policy: Literal["Retain", "Delete"] | None = None
    postgres: Postgres | None = None

    @property
    def store(self) -> Store:
        """The store that the broker should run on, after any migration."""
        return (
            Store.VOLUME
            if self.postgres is None or self.postgres.migrate_to_volume
            else Store.POSTGRES
        )

    @property
    def outlives_broker(self) -> bool:
        """Whether the data remains after the Broker is deleted."""
        return self.store is Store.POSTGRES or self.deletion_policy != "Delete"

    @property
    def allows_migration(self) -> bool:
        """Whether the user has asked for existing data to be moved to `store`."""
        return self.postgres is not None and (
            self.postgres.migrate_from_volume or self.postgres.migrate_to_volume
        )


class Tls(msgspec.Struct, frozen=True, rename="camel"):
    """TLS settings. With `auto_certificate`, the operator issues a certificate if there is none."""

    enabled: bool = False
    auto_certificate: bool = False


class Auth(msgspec.Struct, frozen=True):
    """Client authentication settings."""

    mode: Literal["Token", "None"] = "Token"


class EnvVar(msgspec.Struct, frozen=True):
    """An additional environment variable for the broker."""

    name: str
    value: str = ""


class PodTemplate(msgspec.Struct, frozen=True, rename="camel", omit_defaults=True):
    """Pod settings. Unset fields are None."""

    labels: dict[str, str] | None = None
    annotations: dict[str, str] | None = None
    node_selector: dict[str, str] | None = None
    tolerations: list[dict[str, Any]] | None = None
    affinity: dict[str, Any] | None = None
    priority_class_name: str | None = None
    security_context: dict[str, int] | None = None
    termination_grace_period_seconds: int | None = None


class NetworkPolicy(msgspec.Struct, frozen=True, rename="camel"):
    """Peers that can connect in addition to the pods in the namespace."""

    enabled: bool = False
    from_: list[dict[str, Any]] = msgspec.field(default_factory=list, name="from")
    metrics_from: list[dict[str, Any]] = msgspec.field(default_factory=list)


class ObjectOptions(msgspec.Struct, frozen=True):
    """Settings for the `anvilmq` Service or ServiceAccount."""

    annotations: dict[str, str] = msgspec.field(default_factory=dict)


class S3(msgspec.Struct, frozen=True, rename="camel"):
    """A prefix in S3-compatible storage."""

    url: str
    endpoint: str = ""
    region: str = ""
    proxy: str = ""
    ca_secret_ref: SecretName | None = None


class RestoreSource(msgspec.Struct, frozen=True, rename="camel"):
    """A location to restore from instead of the Broker's own. Exactly one field is set."""

    url: str = ""
    claim_name: str = ""


class Backup(msgspec.Struct, frozen=True, rename="camel"):
    """Backup settings. After `broker_spec`, exactly one of `s3` and `claim_name` is set."""

    s3: S3 | None = None
    claim_name: str = ""
    schedule: str = ""
    keep: int | None = None
    restore_from: str = ""
    restore_hold: bool | None = None
    restore_source: RestoreSource | None = None

    @property
    def cron(self) -> str:
        """The schedule, or an empty string if backups are created only on request."""
        return "" if self.schedule == "never" else self.schedule

    @property
    def is_auto(self) -> bool:
        """Whether an empty volume gets the newest backup if there is one, or else stays empty."""
        return self.restore_from == "auto"

    @property
    def holds(self) -> bool:
        """Whether the broker is on hold after `restore_from` has restored a backup."""
        return self.is_auto if self.restore_hold is None else self.restore_hold

    def with_defaults(self) -> Backup:
        """Return the settings with the defaults for restores, which a pod gets by its revision."""
        return msgspec.structs.replace(
            self,
            restore_from=self.restore_from or "auto",
            restore_hold=self.restore_hold is not False,
        )


class GroupToken(msgspec.Struct, frozen=True, rename="camel"):
    """A group of dashboard users, and the Secret that holds their token."""

    group: str
    secret_name: str


class Dashboard(msgspec.Struct, frozen=True, rename="camel"):
    """Settings for the web dashboard."""

    enabled: bool = False
    api: bool = False
    log_url: str = ""
    allow_anonymous: bool = False
    allowed_hosts: tuple[str, ...] = ()
    base_path: str = ""
    trusted_proxies: tuple[str, ...] = ()
    token_header: str = ""
    groups_header: str = ""
    group_tokens: tuple[GroupToken, ...] = ()
    resources: dict[str, Any] | None = None


class BrokerSpec(msgspec.Struct, frozen=True, rename="camel"):
    """A Broker's spec as the user wrote it. Fields that are None fall back to BrokerDefaults."""

    image: str | None = None
    image_pull_policy: str | None = None
    image_pull_secrets: list[SecretName] | None = None
    suspend: bool = False
    replicas: int = 1
    storage: Storage = Storage()
    backup: Backup | None = None
    durability: Literal["Full", "Relaxed"] = "Full"
    restart_grace_seconds: int | None = None
    resources: dict[str, Any] | None = None
    tls: Tls = Tls()
    auth: Auth = Auth()
    env: list[EnvVar] = msgspec.field(default_factory=list)
    pod_template: PodTemplate = PodTemplate()
    network_policy: NetworkPolicy = msgspec.field(default_factory=NetworkPolicy)
    service: ObjectOptions = msgspec.field(default_factory=ObjectOptions)
    service_account: ObjectOptions = msgspec.field(default_factory=ObjectOptions)
    common_labels: dict[str, str] = msgspec.field(default_factory=dict)
    dashboard: Dashboard = Dashboard()


class BrokerDefaults(msgspec.Struct, frozen=True, rename="camel", forbid_unknown_fields=True):
    """The Helm chart's `brokerDefaults`, used for fields that a Broker leaves unset."""

    image: str | None = None
    image_pull_policy: str | None = None
    image_pull_secrets: list[SecretName] | None = None
    storage: Storage = Storage()
    resources: dict[str, Any] | None = None
    pod_template: PodTemplate = PodTemplate()
    common_labels: dict[str, str] = msgspec.field(default_factory=dict)
    tls: dict[str, Any] = msgspec.field(default_factory=dict)
    network_policy: dict[str, Any] = msgspec.field(default_factory=dict)
    service_account: dict[str, Any] = msgspec.field(default_factory=dict)
    backup: dict[str, Any] = msgspec.field(default_factory=dict)


class RunnerDefaults(msgspec.Struct, frozen=True, rename="camel", forbid_unknown_fields=True):
    """The Helm chart's `runnerDefaults`. A pool's own resources and podTemplate take precedence."""

    concurrency: Annotated[int, msgspec.Meta(ge=1, le=1_000)] = 100
    resources: dict[str, Any] | None = None
    node_selector: dict[str, str] | None = None
    tolerations: list[dict[str, Any]] | None = None
    priority_class_name: str | None = None


def broker_spec(spec: Mapping[str, Any], defaults: BrokerDefaults, namespace: str) -> BrokerSpec:
    """Parse a Broker's spec after adding the defaults that `effective` omits. Raises Malformed."""
    sections = {
        "commonLabels": defaults.common_labels,
        "tls": defaults.tls,
        "networkPolicy": defaults.network_policy,
        "serviceAccount": defaults.service_account,
    }
    merged = {name: {**values, **spec.get(name, {})} for name, values in sections.items()}
    merged["tls"].setdefault("enabled", merged["tls"].get("autoCertificate", False))
    parsed = parse({**spec, **merged}, BrokerSpec)
    has_location = parsed.backup is not None and (parsed.backup.s3 or parsed.backup.claim_name)
    if has_location or parsed.storage.store is Store.POSTGRES:
        return parsed
    if parsed.backup is None and not defaults.backup:
        return parsed
    return msgspec.structs.replace(
        parsed, backup=_inherited_backup(spec.get("backup") or {}, defaults, namespace)
    )


def _inherited_backup(own: Mapping[str, Any], defaults: BrokerDefaults, namespace: str) -> Backup:
    """Apply a Broker's own fields, which include no location, to the default settings."""
    backup = parse({**defaults.backup, **own}, Backup)
    if backup.s3 is None and not defaults.backup:
        raise Malformed(
            "spec.backup: set exactly one of s3 and claimName, because the chart's "
            "brokerDefaults.backup has no location to inherit"
        )
    if backup.s3 is not None:
        # Brokers must not share a prefix, because `restoreFrom: latest` could pick another broker's
        # backup.
        s3 = msgspec.structs.replace(backup.s3, url=f"{backup.s3.url.rstrip('/')}/{namespace}")
        backup = msgspec.structs.replace(backup, s3=s3)
    return backup


DEFAULT_SIZE: Final = "10Gi"
DEFAULT_ACCESS_MODE: Final = "ReadWriteOnce"
DEFAULT_GRACE_S: Final = 60
DEFAULT_RESTART_GRACE_S: Final = 300
DEFAULT_RESOURCES: Final[dict[str, Any]] = {"requests": {"cpu": "100m", "memory": "128Mi"}}
"""Without requests, the broker would be the first pod to be evicted."""


class EffectiveBroker(msgspec.Struct, frozen=True):
    """A Broker's spec with all defaults applied."""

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
    defaults: BrokerDefaults
    own_backup: Backup | None = None
    """The backup settings without the schedule that they inherit."""
    defaults_to_one_gateway: bool = False
    has_issued_certificate: bool = False
    """Whether it serves TLS with the operator's certificate, rather than with the user's."""

    @property
    def uses_postgres(self) -> bool:
        """Whether the broker should run on PostgreSQL."""
        return self.spec.storage.store is Store.POSTGRES


def default_image(defaults: BrokerDefaults, fallback: str) -> str:
    """Return the image of a Broker that does not set spec.image."""
    return defaults.image or fallback


def effective(
    spec: BrokerSpec, defaults: BrokerDefaults, image: str, operator_namespace: str
) -> EffectiveBroker:
    """Fill the spec's unset fields from the defaults. Maps and lists are replaced rather than
    merged.

    `image` is the fallback broker image. The NetworkPolicy uses `operator_namespace` to allow the
    operator's connections.
    """
    pod = _pod_with_defaults(spec.pod_template, defaults.pod_template)
    broker_image = spec.image or default_image(defaults, image)
    pull_policy = spec.image_pull_policy or defaults.image_pull_policy
    if _is_unsafe_to_pull(broker_image):
        pull_policy = "Never"
    # Compare with None, so that an explicit `resources: {}` overrides the defaults.
    resources = spec.resources
    if resources is None:
        resources = defaults.resources
    if resources is None:
        resources = DEFAULT_RESOURCES
    storage = spec.storage
    return EffectiveBroker(
        spec=msgspec.structs.replace(spec, backup=_with_default_schedule(spec.backup, defaults)),
        own_backup=spec.backup,
        image=broker_image,
        image_pull_policy=pull_policy,
        image_pull_secrets=(spec.image_pull_secrets or defaults.image_pull_secrets or []),
        size=storage.size or defaults.storage.size or DEFAULT_SIZE,
        storage_class_name=storage.storage_class_name or defaults.storage.storage_class_name,
        access_mode=storage.access_mode or defaults.storage.access_mode or DEFAULT_ACCESS_MODE,
        resources=resources,
        pod=pod,
        grace_s=pod.termination_grace_period_seconds or DEFAULT_GRACE_S,
        operator_namespace=operator_namespace,
        defaults=defaults,
    )


def _with_default_schedule(backup: Backup | None, defaults: BrokerDefaults) -> Backup | None:
    """Give backups without a schedule the default one, and its count unless they have their own."""
    if backup is None or backup.schedule or not defaults.backup.get("schedule"):
        return backup
    keep = backup.keep or defaults.backup.get("keep")
    return msgspec.structs.replace(backup, schedule=defaults.backup["schedule"], keep=keep)


def _pod_with_defaults(pod: PodTemplate, defaults: PodTemplate) -> PodTemplate:
    """Return a copy of `pod` in which each field that is None has its value from `defaults`."""
    fields = {name: getattr(pod, name) for name in PodTemplate.__struct_fields__}
    overrides = {name: value for name, value in fields.items() if value is not None}
    return msgspec.structs.replace(defaults, **overrides)


def _is_unsafe_to_pull(image: str) -> bool:
    """Return whether this is the chart's default image, without a digest that fixes its contents.

    That image is not published, so anyone could upload another one under its name.
    """
    name, _, _ = image.partition(":")
    has_digest = "@" in image
    return name == "anvilmq/broker" and not has_digest
