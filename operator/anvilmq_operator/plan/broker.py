"""Broker: which of its objects to write, in which order, and what its status says."""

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
FIRST_GROWTH_PAUSE_MS: Final = 300_000
LAST_GROWTH_PAUSE_MS: Final = 3_600_000
"""Between two attempts to grow a volume that the cluster refuses to; doubled each time."""


class Observed(msgspec.Struct, frozen=True):
    """A Broker and what is there of it. objects: by kind and name. tls: the user's Secret."""

    broker: model.Resource
    objects: Mapping[Ref, Manifest]
    claim: Manifest | None = None
    pod: Manifest | None = None
    tls: Manifest | None = None

    @property
    def stateful_set(self) -> Manifest | None:
        """The live StatefulSet."""
        return self.objects.get(("StatefulSet", n.NAME))

    @property
    def serves(self) -> bool:
        """Whether the broker takes connections."""
        return pods.serves(self.stateful_set, self.pod)


class Apply(msgspec.Struct, frozen=True):
    """Server-side apply of the whole manifest."""

    manifest: Manifest


class Delete(msgspec.Struct, frozen=True):
    """Delete that very object. orphan: what it owns stays."""

    kind: str
    name: str
    uid: str
    orphan: bool = False


class PatchClaim(msgspec.Struct, frozen=True):
    """Merge patch of the volume's claim. grows: it asks for more room."""

    patch: Manifest
    grows: bool = False


class Unlabel(msgspec.Struct, frozen=True):
    """Take off the label that says we made the Broker: now somebody has written a spec."""

    label: str = model.IMPLICIT


Action = Apply | Delete | PatchClaim | Unlabel


class Blocked(msgspec.Struct, frozen=True):
    """Nothing may be touched. conflict: by whose object; None = by one that is on its way out."""

    message: str
    conflict: bool


class GrowthRefused(msgspec.Struct, frozen=True):
    """The cluster did not let a volume grow. retry_at_ms: of the monotonic clock, when it is asked again.

    Nobody tells when a class has learned to grow, and asking costs a write each time: so it is asked ever more seldom.
    """

    uid: str
    generation: int
    tries: int
    retry_at_ms: float

    def holds(self, broker: model.Resource, now_ms: float) -> bool:
        """Whether the same would be refused again: nobody has edited the Broker, and it was not long ago."""
        return self.is_of(broker) and now_ms < self.retry_at_ms

    def is_of(self, broker: model.Resource) -> bool:
        """Whether it is about that very Broker as it is now."""
        return (self.uid, self.generation) == (broker.uid, broker.generation)

    @classmethod
    def again(cls, broker: model.Resource, before: GrowthRefused | None, now_ms: float) -> GrowthRefused:
        """One more refusal."""
        tries = before.tries + 1 if before is not None and before.is_of(broker) else 1
        pause_ms = min(LAST_GROWTH_PAUSE_MS, FIRST_GROWTH_PAUSE_MS * 2 ** (tries - 1))
        return cls(broker.uid, broker.generation, tries, now_ms + pause_ms)


def blocked(observed: Observed) -> Blocked | None:
    """Whether a name that the Broker needs is taken."""
    for (kind, name), found in observed.objects.items():
        if (found["metadata"].get("labels") or {}).get(n.MANAGED_BY) != n.MANAGER:
            return Blocked(f"{kind} {name} is not managed by the operator; rename or remove it", conflict=True)
    for (kind, name), found in observed.objects.items():
        if "deletionTimestamp" in found["metadata"] or _is_former(found, observed.broker.uid):
            return Blocked(f"waiting for the previous {kind} {name} to be deleted", conflict=False)
    return None


def decide(
    observed: Observed, broker: EffectiveBroker, tokens: t.Tokens, *, growth_refused: bool = False
) -> list[Action]:
    """What to do, in this order, for a Broker whose names are free.

    growth_refused: the cluster does not let the volume grow, so that all else is done without.
    """
    names = n.Names(observed.broker.key.namespace, observed.broker.uid)
    volume = volume_of(observed, broker, growth_refused=growth_refused)
    ca = t.decoded(observed.tls, "ca.crt") or None
    wanted = rendering.objects(names, broker, tokens, volume, ca)
    *others, stateful_set = wanted
    actions: list[Action] = [Unlabel()] if _is_explicit(observed.broker) else []
    actions += [Apply(each) for each in others if _changed(each, observed)]
    actions += _superfluous(wanted, observed)
    actions += _claim(observed, names, broker, volume)
    actions += _stateful_set(stateful_set, observed)
    if pods.is_stuck(observed.pod, observed.stateful_set) and observed.pod is not None:
        actions.append(Delete("Pod", n.POD, observed.pod["metadata"]["uid"]))
    return actions


def volume_of(observed: Observed, broker: EffectiveBroker, *, growth_refused: bool = False) -> Volume:
    """The claim template. The claim is the truth: it can only grow, and keeps its class and access mode."""
    live = _live_template(observed)
    size = broker.size
    if observed.claim is not None:
        has = requested(observed.claim)
        size = has if growth_refused or drift.quantity(has) >= drift.quantity(size) else size
    if live is not None:
        kept = live["spec"]
    elif observed.claim is not None:
        kept = observed.claim["spec"]
    else:
        return Volume(size, broker.access_mode, broker.storage_class_name)
    return Volume(size, kept["accessModes"][0], kept.get("storageClassName"))


def mismatch(observed: Observed, broker: EffectiveBroker) -> str:
    """How the volume differs from what the spec itself says and cannot be changed to; "" when it does not."""
    if observed.claim is None:
        return ""
    said, claim = broker.spec.storage, observed.claim["spec"]
    has_class, has_modes = claim.get("storageClassName", ""), claim.get("accessModes") or []
    if said.storage_class_name is not None and said.storage_class_name != has_class:
        return f"spec.storage.storageClassName is {said.storage_class_name}, but the volume has {has_class or 'none'}"
    if said.access_mode is not None and said.access_mode not in has_modes:
        return f"spec.storage.accessMode is {said.access_mode}, but the volume has {', '.join(has_modes)}"
    return ""


def is_resizing(observed: Observed) -> bool:
    """Whether the volume is still smaller than its claim asks for."""
    if observed.claim is None:
        return False
    has = capacity(observed.claim)
    return has is not None and drift.quantity(has) < drift.quantity(requested(observed.claim))


def requested(claim: Manifest) -> str:
    """The size that a claim, or the template of one, asks for."""
    size: str = claim["spec"]["resources"]["requests"]["storage"]
    return size


def capacity(claim: Manifest) -> str | None:
    """The size of a claim's volume; None as long as nobody has told it."""
    size: str | None = ((claim.get("status") or {}).get("capacity") or {}).get("storage")
    return size


def growth_reason(message: str) -> Reason | None:
    """What a 403 to a bigger claim means: the class cannot grow, or (None) our own account may not."""
    lowered = message.lower()
    return Reason.EXPANSION_REFUSED if "resize" in lowered or "dynamic" in lowered else None


def _is_former(found: Manifest, uid: str) -> bool:
    owners = found["metadata"].get("ownerReferences") or ()
    return any(each.get("kind") == model.BROKER and each.get("uid") != uid for each in owners)


def _is_explicit(broker: model.Resource) -> bool:
    return model.IMPLICIT in broker.labels and bool(broker.spec)


def _changed(manifest: Manifest, observed: Observed) -> bool:
    live = observed.objects.get((manifest["kind"], manifest["metadata"]["name"]))
    return live is None or drift.differs(manifest, live)


def _superfluous(wanted: list[Manifest], observed: Observed) -> list[Action]:
    names = {(each["kind"], each["metadata"]["name"]) for each in wanted}
    return [
        Delete(kind, name, found["metadata"]["uid"])
        for (kind, name), found in observed.objects.items()
        if (kind, name) not in names
    ]


def _claim(observed: Observed, names: n.Names, broker: EffectiveBroker, volume: Volume) -> list[Action]:
    claim = observed.claim
    if claim is None or "deletionTimestamp" in claim["metadata"]:
        return []
    version = {"resourceVersion": claim["metadata"]["resourceVersion"]}
    if drift.quantity(volume.size) > drift.quantity(requested(claim)):
        # One patch a pass: the next one sees the claim as this one left it.
        grown = {"resources": {"requests": {"storage": volume.size}}}
        return [PatchClaim({"metadata": version, "spec": grown}, grows=True)]
    owners = claim["metadata"].get("ownerReferences") or []
    kept = [each for each in owners if each.get("kind") != model.BROKER]
    if broker.spec.storage.deletion_policy == "Delete":
        kept = [*kept, _volume_owner(names)]
    return [] if _uids(kept) == _uids(owners) else [PatchClaim({"metadata": {**version, "ownerReferences": kept}})]


def _volume_owner(names: n.Names) -> Manifest:
    # Not the controller, and nobody waits for it: the claim belongs to its StatefulSet while both live.
    return {key: value for key, value in names.owner().items() if key not in ("controller", "blockOwnerDeletion")}


def _uids(owners: list[Manifest]) -> set[str]:
    return {each.get("uid", "") for each in owners}


def _stateful_set(manifest: Manifest, observed: Observed) -> list[Action]:
    live, template = observed.stateful_set, _live_template(observed)
    if live is None or template is None:
        return [Apply(manifest)]
    wanted = manifest["spec"]["volumeClaimTemplates"][0]
    if drift.quantity(requested(template)) != drift.quantity(requested(wanted)):
        # Claim templates are immutable. The pod stays, and the StatefulSet that is made anew adopts it.
        return [Delete("StatefulSet", n.NAME, live["metadata"]["uid"], orphan=True)]
    # As it is spelled there: another spelling of the same size would be a change, which is refused.
    wanted["spec"]["resources"]["requests"]["storage"] = requested(template)
    return [Apply(manifest)] if drift.differs(manifest, live) else []


def _live_template(observed: Observed) -> Manifest | None:
    if observed.stateful_set is None:
        return None
    templates: list[Manifest] = observed.stateful_set["spec"].get("volumeClaimTemplates") or []
    return templates[0] if templates else None
