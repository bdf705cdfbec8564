"""Plans the changes to a Broker's Kubernetes objects."""

from collections.abc import Mapping
from typing import Any, Final

import msgspec

from anvilmq_manifests import quantities
from anvilmq_operator import model
from anvilmq_operator import render as rendering
from anvilmq_operator.model import EffectiveBroker
from anvilmq_operator.plan import drift, pods, rollout
from anvilmq_operator.plan.brokers import gateways
from anvilmq_operator.plan.upgrades import paced_defaults
from anvilmq_operator.reasons import Reason
from anvilmq_operator.render import dashboard, deployment, revisions, statefulset
from anvilmq_operator.render import names as n
from anvilmq_operator.render import tokens as t
from anvilmq_operator.render.statefulset import Volume

Manifest = dict[str, Any]
Ref = tuple[str, str]
"""Kind and name of an object."""

REFS: Final[tuple[Ref, ...]] = (
    ("ServiceAccount", n.NAME),
    ("Secret", n.ADMIN),
    ("Secret", n.BINDING),
    ("Secret", n.VIEWER),
    ("Service", n.NAME),
    ("Service", n.HEADLESS),
    ("NetworkPolicy", n.NAME),
    ("StatefulSet", n.NAME),
)
"""The objects of a Broker on a volume."""
MIGRATION_POD: Final = ("Pod", n.MIGRATION)
POSTGRES_REFS: Final = (
    ("Secret", n.LINK),
    ("PodDisruptionBudget", n.NAME),
    ("Deployment", n.NAME),
    MIGRATION_POD,
)
DASHBOARD_REFS: Final = (
    ("Deployment", n.DASHBOARD),
    ("Service", n.DASHBOARD),
    ("NetworkPolicy", n.DASHBOARD),
)
_HASHED_KINDS: Final = ("StatefulSet", "Deployment", "NetworkPolicy")
"""The kinds in which a user's settings end up inside atomic fields."""
MIN_EXPANSION_BACKOFF_MS: Final = 300_000
MAX_EXPANSION_BACKOFF_MS: Final = 3_600_000
"""Bounds of the exponential backoff for a rejected volume expansion."""


class Observed(msgspec.Struct, frozen=True):
    """A Broker and its live Kubernetes objects. `tls` is the Secret with its certificate."""

    broker: model.Resource
    objects: Mapping[Ref, Manifest]
    claim: Manifest | None = None
    pod: Manifest | None = None
    """A broker pod that may explain why the broker is not ready."""
    tls: Manifest | None = None
    warning: str = ""
    """The latest warning Event about a missing or pending pod, or an unbound claim."""
    replicas: tuple[Manifest, ...] = ()
    """The broker pods that have not exited. They are listed only with `spec.storage.postgres`."""
    migration_log: str = ""
    common_labels: dict[str, str] = msgspec.field(default_factory=dict)
    orphan: Manifest | None = None
    """The broker's pod while its StatefulSet is being recreated, as for a larger volume."""

    @property
    def stateful_set(self) -> Manifest | None:
        """The live StatefulSet."""
        return self.objects.get(("StatefulSet", n.NAME))

    @property
    def deployment(self) -> Manifest | None:
        """The live Deployment of the broker."""
        return self.objects.get(("Deployment", n.NAME))

    @property
    def workload(self) -> Manifest | None:
        """The Deployment or StatefulSet that runs the broker. The operator never creates both."""
        return self.deployment or self.stateful_set

    @property
    def names(self) -> n.Names:
        """The builder for the names and metadata of the Broker's objects."""
        return n.Names(self.broker.key.namespace, self.broker.uid, self.common_labels)

    @property
    def ca(self) -> str | None:
        """The CA certificate that clients should trust."""
        return t.decoded(self.tls, "ca.crt") or None

    @property
    def serves(self) -> bool:
        """Whether the broker is accepting connections."""
        return pods.ready_replicas(self.deployment) > 0 or pods.serves(self.stateful_set, self.pod)

    @property
    def is_rolled_out(self) -> bool:
        """Whether the broker serves, every replica is ready and up to date, and no terminating pod
        is still ready.
        """
        # Check the pods directly, because a Deployment's status ignores terminating pods, and one
        # of those may still be the leader.
        has_leftover = any(
            pods.is_deleting(pod) and pods.pod_is_ready(pod) for pod in self.replicas
        )
        return (
            self.workload is not None
            and self.serves
            and rollout.is_complete(self.workload)
            and not has_leftover
        )


class Apply(msgspec.Struct, frozen=True):
    """Server-side apply of the whole manifest."""

    manifest: Manifest


class Delete(msgspec.Struct, frozen=True):
    """Delete the object with this UID. If `orphan` is true, keep its dependents."""

    kind: str
    name: str
    uid: str
    orphan: bool = False

    @classmethod
    def of(cls, live: Manifest) -> Delete:
        """Build the action that deletes a live object."""
        return cls(live["kind"], live["metadata"]["name"], live["metadata"]["uid"])


class PatchClaim(msgspec.Struct, frozen=True):
    """Apply a merge patch to the volume claim. `grows` is true if the patch expands the volume."""

    patch: Manifest
    grows: bool = False


class Unlabel(msgspec.Struct, frozen=True):
    """Remove the `anvilmq.io/implicit` label after a user has given the Broker a spec."""

    label: str = model.IMPLICIT


class ScaleDown(msgspec.Struct, frozen=True):
    """Stop the StatefulSet's pod, and change nothing else."""


Action = Apply | Delete | PatchClaim | Unlabel | ScaleDown


class Blocked(msgspec.Struct, frozen=True):
    """An existing object blocks reconciliation.

    `conflict` is true if the operator does not manage that object, and false if it is about to be
    deleted.
    """

    message: str
    conflict: bool


class ExpansionBackoff(msgspec.Struct, frozen=True):
    """Backoff state for a rejected volume expansion. `retry_at_ms` uses the monotonic clock.

    The operator does not watch storage classes, so it has to retry to discover that expansion has
    been enabled.
    """

    uid: str
    generation: int
    tries: int
    retry_at_ms: float

    def is_active(self, broker: model.Resource, now_ms: float) -> bool:
        """Return whether the Broker is unchanged and the next retry is not yet due."""
        return self.applies_to(broker) and now_ms < self.retry_at_ms

    def applies_to(self, broker: model.Resource) -> bool:
        """Return whether the rejection applies to this Broker's UID and generation."""
        return (self.uid, self.generation) == (broker.uid, broker.generation)

    @classmethod
    def again(
        cls, broker: model.Resource, before: ExpansionBackoff | None, now_ms: float
    ) -> ExpansionBackoff:
        """Record another rejection and compute the next retry time."""
        tries = before.tries + 1 if before is not None and before.applies_to(broker) else 1
        pause_ms = min(MAX_EXPANSION_BACKOFF_MS, MIN_EXPANSION_BACKOFF_MS * 2 ** (tries - 1))
        return cls(broker.uid, broker.generation, tries, now_ms + pause_ms)


def is_managed(live: Manifest) -> bool:
    """Return whether the operator created the object."""
    return (live["metadata"].get("labels") or {}).get(n.MANAGED_BY) == n.MANAGER


def blocked(observed: Observed) -> Blocked | None:
    """Check whether an existing object occupies a name that the Broker needs."""
    for (kind, name), live in observed.objects.items():
        if not is_managed(live):
            return Blocked(
                f"{kind} {name} is not managed by the operator; rename or remove it", conflict=True
            )
    for (kind, name), live in observed.objects.items():
        is_in_the_way = pods.is_deleting(live) and (kind, name) != MIGRATION_POD
        if is_in_the_way or _belongs_to_previous_broker(live, observed.broker.uid):
            return Blocked(f"waiting for the previous {kind} {name} to be deleted", conflict=False)
    if (
        (claim := observed.claim)
        and is_unbound(claim)
        and "deletionTimestamp" in claim["metadata"]
        and not observed.workload
    ):
        return Blocked(
            f"waiting for the unbound volume claim {n.CLAIM} to be deleted", conflict=False
        )
    return None


def on_volume(
    observed: Observed,
    broker: EffectiveBroker,
    tokens: t.Tokens,
    *,
    expansion_rejected: bool = False,
) -> list[Action]:
    """Return the ordered actions for a Broker that runs on a volume.

    If `expansion_rejected` is true, keep the current volume size and apply the remaining changes.
    """
    if replacement := replace_unbound_claim(observed, broker):
        return replacement
    broker = gateways.with_default(broker, observed.objects)
    volume = volume_of(observed, broker, expansion_rejected=expansion_rejected)
    revision = _pod_revision(observed, broker)
    stateful_set = statefulset.stateful_set(observed.names, broker, volume, revision=revision)
    common = rendering.common(observed.names, broker, tokens, observed.ca)
    extras = dashboard.objects(observed.names, broker, observed.ca, revision)
    actions = apply_changed(common, observed)
    actions += _delete_unused([*common, stateful_set, *extras], observed)
    actions += update_claim(observed, broker, volume)
    actions += _stateful_set(stateful_set, observed, broker)
    if pods.is_stuck(observed.pod, observed.stateful_set) and observed.pod is not None:
        actions.append(Delete("Pod", n.POD, observed.pod["metadata"]["uid"]))
    return actions + apply_changed(extras, observed)


def scale_down(observed: Observed) -> list[Action]:
    """Return the actions that keep a Broker on a volume stopped. Edits of its spec wait."""
    live = observed.stateful_set
    return [ScaleDown()] if live is not None and live["spec"].get("replicas") else []


def on_postgres(
    observed: Observed, broker: EffectiveBroker, tokens: t.Tokens, link: Mapping[str, str]
) -> list[Action]:
    """Return the ordered actions for a Broker that runs on PostgreSQL. `link` holds the replicas'
    certificates.
    """
    broker = gateways.with_default(broker, observed.objects)
    generation = rollout.image_generation(observed.deployment, broker.image)
    revision = _pod_revision(observed, broker)
    desired = [
        *rendering.common(observed.names, broker, tokens, observed.ca),
        *deployment.objects(observed.names, broker, link, generation, revision),
        *dashboard.objects(observed.names, broker, observed.ca, revision),
    ]
    # A volume that remains after a migration still follows the deletion policy, but is not
    # expanded.
    retained = update_claim(observed, broker, volume_of(observed, broker, expansion_rejected=True))
    updates = apply_changed(desired, observed, broker.defaults)
    return [*_delete_unused(desired, observed), *updates, *retained]


def apply_changed(
    manifests: list[Manifest], observed: Observed, defaults: model.BrokerDefaults | None = None
) -> list[Action]:
    """Apply the manifests that are missing or differ from their live objects.

    If one of them is the broker's workload, it records the `defaults`.
    """
    actions = (_update(manifest, observed, defaults) for manifest in manifests)
    return [action for action in actions if action is not None]


def _update(
    manifest: Manifest, observed: Observed, defaults: model.BrokerDefaults | None
) -> Action | None:
    """Return the action that makes an object match its manifest, or None if it already does."""
    kind, name = manifest["kind"], manifest["metadata"]["name"]
    live = observed.objects.get((kind, name))
    desired = drift.with_spec_hash(manifest) if kind in _HASHED_KINDS else manifest
    is_workload = kind in model.WORKLOADS and name == n.NAME
    if defaults is not None and is_workload:
        record = paced_defaults.encode(paced_defaults.values_of(defaults))
        desired["metadata"]["annotations"][n.DEFAULTS] = record
    if live is None:
        return Apply(desired)
    if not drift.differs(desired, live):
        return None
    return Apply(_guarded(desired, observed))


def _guarded(manifest: Manifest, observed: Observed) -> Manifest:
    """Make a write to the admin Secret fail if a user edited its tokens since they were read."""
    live = observed.objects.get(("Secret", n.ADMIN))
    if live is None or manifest["metadata"]["name"] != n.ADMIN:
        return manifest
    return manifest | {
        "metadata": manifest["metadata"] | {"resourceVersion": live["metadata"]["resourceVersion"]}
    }


def is_unbound(claim: Manifest) -> bool:
    """Return whether the claim has never had a volume."""
    return (claim.get("status") or {}).get("phase") == "Pending" and not claim["spec"].get(
        "volumeName"
    )


def is_empty(claim: Manifest) -> bool:
    """Return whether the claim holds no data, and is not about to get any from a snapshot or an
    existing volume.
    """
    return is_unbound(claim) and not claim["spec"].keys() & {
        "dataSource",
        "dataSourceRef",
        "selector",
    }


def replace_unbound_claim(observed: Observed, broker: EffectiveBroker) -> list[Action]:
    """Delete an unbound claim and its StatefulSet if the user has corrected the storage class or
    access mode.
    """
    claim, template = observed.claim, _live_template(observed)
    if claim is None or not is_empty(claim) or not is_managed(claim):
        return []
    # The API server fills in the default class on the claim, so only the template shows whether a
    # class was named.
    named_in = claim if broker.storage_class_name else template
    storage_class = named_in["spec"].get("storageClassName") if named_in else None
    if (
        storage_class == broker.storage_class_name
        and broker.access_mode in claim["spec"]["accessModes"]
    ):
        return []
    targets = (("StatefulSet", observed.stateful_set), ("PersistentVolumeClaim", claim))
    return [
        Delete(kind, live["metadata"]["name"], live["metadata"]["uid"])
        for kind, live in targets
        if live
    ]


def volume_of(
    observed: Observed, broker: EffectiveBroker, *, expansion_rejected: bool = False
) -> Volume:
    """Compute the claim template. An existing claim keeps its class and access mode, and never
    shrinks.
    """
    live = _live_template(observed)
    size = broker.size
    if observed.claim is not None:
        current_size = requested(observed.claim)
        size = (
            current_size
            if expansion_rejected or quantities.parse(current_size) >= quantities.parse(size)
            else size
        )
    # A claim template is immutable, so it keeps the labels that it was created with.
    labels = live["metadata"].get("labels", {}) if live else broker.spec.common_labels
    if live is not None:
        kept = live["spec"]
    elif observed.claim is not None:
        kept = observed.claim["spec"]
    else:
        return Volume(size, broker.access_mode, broker.storage_class_name, labels)
    return Volume(size, kept["accessModes"][0], kept.get("storageClassName"), labels)


def mismatch(observed: Observed, broker: EffectiveBroker) -> str:
    """Describe a conflict between the spec and the claim's immutable fields, or return ""."""
    if observed.claim is None:
        return ""
    storage, claim = broker.spec.storage, observed.claim["spec"]
    has_class, has_modes = claim.get("storageClassName", ""), claim.get("accessModes") or []
    if storage.storage_class_name is not None and storage.storage_class_name != has_class:
        return f"spec.storage.storageClassName is {storage.storage_class_name}, but the volume has {has_class or 'none'}"
    if storage.access_mode is not None and storage.access_mode not in has_modes:
        return f"spec.storage.accessMode is {storage.access_mode}, but the volume has {', '.join(has_modes)}"
    return ""


def is_resizing(observed: Observed) -> bool:
    """Return whether the volume is still smaller than its claim requests."""
    if observed.claim is None:
        return False
    current_size = capacity(observed.claim)
    return current_size is not None and quantities.parse(current_size) < quantities.parse(
        requested(observed.claim)
    )


def requested(claim: Manifest) -> str:
    """Return the size requested by a claim or claim template."""
    size: str = claim["spec"]["resources"]["requests"]["storage"]
    return size


def capacity(claim: Manifest) -> str | None:
    """Return the volume's actual size, or None if it has not been reported yet."""
    size: str | None = ((claim.get("status") or {}).get("capacity") or {}).get("storage")
    return size


def expansion_failure_reason(message: str) -> Reason | None:
    """Classify a 403 response to a volume expansion. Return None if the storage class is not the
    cause.
    """
    lowered = message.lower()
    return Reason.EXPANSION_REFUSED if "resize" in lowered or "dynamic" in lowered else None


def _belongs_to_previous_broker(live: Manifest, uid: str) -> bool:
    owners = live["metadata"].get("ownerReferences") or ()
    return any(item.get("kind") == model.BROKER and item.get("uid") != uid for item in owners)


def unlabel(broker: model.Resource) -> list[Action]:
    """Remove the implicit label if the Broker has a spec."""
    return [Unlabel()] if model.IMPLICIT in broker.labels and broker.spec else []


def _delete_unused(desired: list[Manifest], observed: Observed) -> list[Action]:
    names = {(item["kind"], item["metadata"]["name"]) for item in desired}
    return [
        Delete.of(live)
        for ref, live in observed.objects.items()
        if ref not in names and not pods.is_deleting(live)
    ]


def update_claim(observed: Observed, broker: EffectiveBroker, volume: Volume) -> list[Action]:
    """Expand the claim, or make its owner match the deletion policy."""
    claim = observed.claim
    if claim is None or "deletionTimestamp" in claim["metadata"]:
        return []
    version = {"resourceVersion": claim["metadata"]["resourceVersion"]}
    if quantities.parse(volume.size) > quantities.parse(requested(claim)):
        # Patch only once per pass, because each patch changes the claim's resourceVersion.
        grown = {"resources": {"requests": {"storage": volume.size}}}
        return [PatchClaim({"metadata": version, "spec": grown}, grows=True)]
    owners = claim["metadata"].get("ownerReferences") or []
    kept = [item for item in owners if item.get("kind") != model.BROKER]
    if broker.spec.storage.deletion_policy == "Delete":
        kept = [*kept, _volume_owner(observed.names)]
    return (
        []
        if _uids(kept) == _uids(owners)
        else [PatchClaim({"metadata": {**version, "ownerReferences": kept}})]
    )


def _volume_owner(names: n.Names) -> Manifest:
    # The reference is only for garbage collection. The StatefulSet remains responsible for the
    # claim.
    return {
        key: value
        for key, value in names.owner().items()
        if key not in ("controller", "blockOwnerDeletion")
    }


def _uids(owners: list[Manifest]) -> set[str]:
    return {item.get("uid", "") for item in owners}


def _pod_revision(observed: Observed, broker: EffectiveBroker) -> revisions.Revision:
    """Return the live pod's revision, or the latest one if the broker restarts for a new image."""
    if (live := observed.workload) is not None:
        template = live["spec"]["template"]
        keeps_image = rollout.requested_image(live) == broker.image
    elif observed.orphan is not None:
        template = observed.orphan
        # A webhook may have rewritten the pod's image, so the status counts too.
        images = (template["spec"]["containers"][0]["image"], observed.broker.status.get("image"))
        keeps_image = broker.image in images
    else:
        return revisions.LATEST_REVISION
    return revisions.revision_of(template) if keeps_image else revisions.LATEST_REVISION


def _stateful_set(manifest: Manifest, observed: Observed, broker: EffectiveBroker) -> list[Action]:
    live, template = observed.stateful_set, _live_template(observed)
    if live is None or template is None:
        return apply_changed([manifest], observed, broker.defaults)
    desired = manifest["spec"]["volumeClaimTemplates"][0]
    if quantities.parse(requested(template)) != quantities.parse(requested(desired)):
        # Claim templates are immutable, so recreate the StatefulSet. The new one adopts the running
        # pod.
        return [Delete("StatefulSet", n.NAME, live["metadata"]["uid"], orphan=True)]
    # Keep the size as it is written in the live object. The API server would reject an equal size
    # in other units.
    desired["spec"]["resources"]["requests"]["storage"] = requested(template)
    return apply_changed([manifest], observed, broker.defaults)


def _live_template(observed: Observed) -> Manifest | None:
    if observed.stateful_set is None:
        return None
    templates: list[Manifest] = observed.stateful_set["spec"].get("volumeClaimTemplates") or []
    return templates[0] if templates else None
