"""Plans the changes to a Broker's Kubernetes objects."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

import msgspec

from anvilmq_operator import model
from anvilmq_operator import render as rendering
from anvilmq_operator.model import EffectiveBroker
from anvilmq_operator.plan import drift, pods
from anvilmq_operator.reasons import Reason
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
    ("Service", n.NAME),
    ("Service", n.HEADLESS),
    ("NetworkPolicy", n.NAME),
    ("StatefulSet", n.NAME),
)
"""Every object that a Broker may have."""
MIN_EXPANSION_BACKOFF_MS: Final = 300_000
MAX_EXPANSION_BACKOFF_MS: Final = 3_600_000
"""Bounds of the exponential backoff for a rejected volume expansion."""


class Observed(msgspec.Struct, frozen=True):
    """A Broker and its live Kubernetes objects. `tls` is the user's TLS Secret."""

    broker: model.Resource
    objects: Mapping[Ref, Manifest]
    claim: Manifest | None = None
    pod: Manifest | None = None
    tls: Manifest | None = None
    warning: str = ""
    """The latest warning Event about a missing pod or an unbound claim."""

    @property
    def stateful_set(self) -> Manifest | None:
        """The live StatefulSet."""
        return self.objects.get(("StatefulSet", n.NAME))

    @property
    def serves(self) -> bool:
        """Whether the broker is accepting connections."""
        return pods.serves(self.stateful_set, self.pod)


class Apply(msgspec.Struct, frozen=True):
    """Server-side apply of the whole manifest."""

    manifest: Manifest


class Delete(msgspec.Struct, frozen=True):
    """Delete the object with this UID. If `orphan` is true, keep its dependents."""

    kind: str
    name: str
    uid: str
    orphan: bool = False


class PatchClaim(msgspec.Struct, frozen=True):
    """Apply a merge patch to the volume claim. `grows` is true if the patch expands the volume."""

    patch: Manifest
    grows: bool = False


class Unlabel(msgspec.Struct, frozen=True):
    """Remove the `anvilmq.io/implicit` label after a user has given the Broker a spec."""

    label: str = model.IMPLICIT


Action = Apply | Delete | PatchClaim | Unlabel


class Blocked(msgspec.Struct, frozen=True):
    """An existing object blocks reconciliation.

    `conflict` is true if the operator does not manage that object, and false if it is about to be deleted.
    """

    message: str
    conflict: bool


class ExpansionBackoff(msgspec.Struct, frozen=True):
    """Backoff state for a rejected volume expansion. `retry_at_ms` uses the monotonic clock.

    The operator does not watch storage classes, so it has to retry to discover that expansion has been enabled.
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
    def again(cls, broker: model.Resource, before: ExpansionBackoff | None, now_ms: float) -> ExpansionBackoff:
        """Record another rejection and compute the next retry time."""
        tries = before.tries + 1 if before is not None and before.applies_to(broker) else 1
        pause_ms = min(MAX_EXPANSION_BACKOFF_MS, MIN_EXPANSION_BACKOFF_MS * 2 ** (tries - 1))
        return cls(broker.uid, broker.generation, tries, now_ms + pause_ms)


def blocked(observed: Observed) -> Blocked | None:
    """Check whether an existing object occupies a name that the Broker needs."""
    for (kind, name), live in observed.objects.items():
        if (live["metadata"].get("labels") or {}).get(n.MANAGED_BY) != n.MANAGER:
            return Blocked(f"{kind} {name} is not managed by the operator; rename or remove it", conflict=True)
    for (kind, name), live in observed.objects.items():
        if "deletionTimestamp" in live["metadata"] or _belongs_to_previous_broker(live, observed.broker.uid):
            return Blocked(f"waiting for the previous {kind} {name} to be deleted", conflict=False)
    if (
        (claim := observed.claim)
        and is_unbound(claim)
        and "deletionTimestamp" in claim["metadata"]
        and not observed.stateful_set
    ):
        return Blocked(f"waiting for the unbound volume claim {n.CLAIM} to be deleted", conflict=False)
    return None


def decide(
    observed: Observed, broker: EffectiveBroker, tokens: t.Tokens, *, expansion_rejected: bool = False
) -> list[Action]:
    """Return the ordered actions for a Broker that is not blocked.

    If `expansion_rejected` is true, keep the current volume size and apply the remaining changes.
    """
    if replacement := _replace_unbound_claim(observed, broker):
        return replacement
    names = n.Names(observed.broker.key.namespace, observed.broker.uid)
    volume = volume_of(observed, broker, expansion_rejected=expansion_rejected)
    ca = t.decoded(observed.tls, "ca.crt") or None
    desired = rendering.objects(names, broker, tokens, volume, ca)
    *others, stateful_set = desired
    actions: list[Action] = [Unlabel()] if _is_explicit(observed.broker) else []
    actions += [Apply(item) for item in others if _changed(item, observed)]
    actions += _delete_unused(desired, observed)
    actions += _claim(observed, names, broker, volume)
    actions += _stateful_set(stateful_set, observed)
    if pods.is_stuck(observed.pod, observed.stateful_set) and observed.pod is not None:
        actions.append(Delete("Pod", n.POD, observed.pod["metadata"]["uid"]))
    return actions


def is_unbound(claim: Manifest) -> bool:
    """Return whether the claim has never had a volume, and therefore holds no data."""
    return (claim.get("status") or {}).get("phase") == "Pending" and not claim["spec"].get("volumeName")


def _replace_unbound_claim(observed: Observed, broker: EffectiveBroker) -> list[Action]:
    """Delete an unbound claim and its StatefulSet if the user has corrected the storage class or access mode."""
    claim, template = observed.claim, _live_template(observed)
    if claim is None or not is_unbound(claim) or (claim["metadata"].get("labels") or {}).get(n.MANAGED_BY) != n.MANAGER:
        return []
    # The API server fills in the default class on the claim, so only the template shows whether a class was named.
    named_in = claim if broker.storage_class_name else template
    storage_class = named_in["spec"].get("storageClassName") if named_in else None
    if storage_class == broker.storage_class_name and broker.access_mode in claim["spec"]["accessModes"]:
        return []
    targets = (("StatefulSet", observed.stateful_set), ("PersistentVolumeClaim", claim))
    return [Delete(kind, live["metadata"]["name"], live["metadata"]["uid"]) for kind, live in targets if live]


def volume_of(observed: Observed, broker: EffectiveBroker, *, expansion_rejected: bool = False) -> Volume:
    """Compute the claim template. An existing claim keeps its class and access mode, and never shrinks."""
    live = _live_template(observed)
    size = broker.size
    if observed.claim is not None:
        current_size = requested(observed.claim)
        size = current_size if expansion_rejected or drift.quantity(current_size) >= drift.quantity(size) else size
    if live is not None:
        kept = live["spec"]
    elif observed.claim is not None:
        kept = observed.claim["spec"]
    else:
        return Volume(size, broker.access_mode, broker.storage_class_name)
    return Volume(size, kept["accessModes"][0], kept.get("storageClassName"))


def mismatch(observed: Observed, broker: EffectiveBroker) -> str:
    """Describe a conflict between the spec and the claim's immutable fields, or return an empty string."""
    if observed.claim is None:
        return ""
    storage, claim = broker.spec.storage, observed.claim["spec"]
    has_class, has_modes = claim.get("storageClassName", ""), claim.get("accessModes") or []
    if storage.storage_class_name is not None and storage.storage_class_name != has_class:
        return (
            f"spec.storage.storageClassName is {storage.storage_class_name}, but the volume has {has_class or 'none'}"
        )
    if storage.access_mode is not None and storage.access_mode not in has_modes:
        return f"spec.storage.accessMode is {storage.access_mode}, but the volume has {', '.join(has_modes)}"
    return ""


def is_resizing(observed: Observed) -> bool:
    """Return whether the volume is still smaller than its claim requests."""
    if observed.claim is None:
        return False
    current_size = capacity(observed.claim)
    return current_size is not None and drift.quantity(current_size) < drift.quantity(requested(observed.claim))


def requested(claim: Manifest) -> str:
    """Return the size requested by a claim or claim template."""
    size: str = claim["spec"]["resources"]["requests"]["storage"]
    return size


def capacity(claim: Manifest) -> str | None:
    """Return the volume's actual size, or None if it has not been reported yet."""
    size: str | None = ((claim.get("status") or {}).get("capacity") or {}).get("storage")
    return size


def expansion_failure_reason(message: str) -> Reason | None:
    """Classify a 403 response to a volume expansion. Return None if the storage class is not the cause."""
    lowered = message.lower()
    return Reason.EXPANSION_REFUSED if "resize" in lowered or "dynamic" in lowered else None


def _belongs_to_previous_broker(live: Manifest, uid: str) -> bool:
    owners = live["metadata"].get("ownerReferences") or ()
    return any(item.get("kind") == model.BROKER and item.get("uid") != uid for item in owners)


def _is_explicit(broker: model.Resource) -> bool:
    return model.IMPLICIT in broker.labels and bool(broker.spec)


def _changed(manifest: Manifest, observed: Observed) -> bool:
    live = observed.objects.get((manifest["kind"], manifest["metadata"]["name"]))
    return live is None or drift.differs(manifest, live)


def _delete_unused(desired: list[Manifest], observed: Observed) -> list[Action]:
    names = {(item["kind"], item["metadata"]["name"]) for item in desired}
    return [
        Delete(kind, name, live["metadata"]["uid"])
        for (kind, name), live in observed.objects.items()
        if (kind, name) not in names
    ]


def _claim(observed: Observed, names: n.Names, broker: EffectiveBroker, volume: Volume) -> list[Action]:
    claim = observed.claim
    if claim is None or "deletionTimestamp" in claim["metadata"]:
        return []
    version = {"resourceVersion": claim["metadata"]["resourceVersion"]}
    if drift.quantity(volume.size) > drift.quantity(requested(claim)):
        # Patch only once per pass, because each patch changes the claim's resourceVersion.
        grown = {"resources": {"requests": {"storage": volume.size}}}
        return [PatchClaim({"metadata": version, "spec": grown}, grows=True)]
    owners = claim["metadata"].get("ownerReferences") or []
    kept = [item for item in owners if item.get("kind") != model.BROKER]
    if broker.spec.storage.deletion_policy == "Delete":
        kept = [*kept, _volume_owner(names)]
    return [] if _uids(kept) == _uids(owners) else [PatchClaim({"metadata": {**version, "ownerReferences": kept}})]


def _volume_owner(names: n.Names) -> Manifest:
    # The reference is only for garbage collection. The StatefulSet remains responsible for the claim.
    return {key: value for key, value in names.owner().items() if key not in ("controller", "blockOwnerDeletion")}


def _uids(owners: list[Manifest]) -> set[str]:
    return {item.get("uid", "") for item in owners}


def _stateful_set(manifest: Manifest, observed: Observed) -> list[Action]:
    live, template = observed.stateful_set, _live_template(observed)
    if live is None or template is None:
        return [Apply(manifest)]
    desired = manifest["spec"]["volumeClaimTemplates"][0]
    if drift.quantity(requested(template)) != drift.quantity(requested(desired)):
        # Claim templates are immutable, so recreate the StatefulSet. The new one adopts the running pod.
        return [Delete("StatefulSet", n.NAME, live["metadata"]["uid"], orphan=True)]
    # Keep the size as it is written in the live object. The API server would reject an equal size in other units.
    desired["spec"]["resources"]["requests"]["storage"] = requested(template)
    return [Apply(manifest)] if drift.differs(manifest, live) else []


def _live_template(observed: Observed) -> Manifest | None:
    if observed.stateful_set is None:
        return None
    templates: list[Manifest] = observed.stateful_set["spec"].get("volumeClaimTemplates") or []
    return templates[0] if templates else None
