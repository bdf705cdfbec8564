"""What a Broker's status says."""

from __future__ import annotations

from typing import Any, Final

import msgspec

from anvilmq_operator import conditions, model
from anvilmq_operator.conditions import Wanted
from anvilmq_operator.model import EffectiveBroker
from anvilmq_operator.plan import broker as plan
from anvilmq_operator.plan import drift, pods, view
from anvilmq_operator.plan.verdicts import Verdict
from anvilmq_operator.reasons import Condition, Reason, Status
from anvilmq_operator.render import names as n

DEADLINE_MS: Final = 600_000
"""How long a Broker may be unready before its status stops saying that it will be."""
PROVISIONING_MS: Final = 30_000
"""How long a new StatefulSet may be without a pod before that is worth a word."""


class Facts(msgspec.Struct, frozen=True):
    """What a pass has found out besides what it observed.

    version: of the broker, "" = it did not answer. acted: something was written, so what was observed is old.
    stalled: why only an edit helps. rotating: a new token waits to be taken by the broker.
    """

    version: str = ""
    acted: bool = False
    stalled: Verdict | None = None
    rotating: bool = False


def status(observed: plan.Observed, broker: EffectiveBroker, facts: Facts, now_ms: int) -> dict[str, Any]:
    """The status of a Broker whose objects are ours."""
    ready = _ready(observed, broker, facts, now_ms)
    wanted = [ready, *_progress(observed, broker, facts, ready, now_ms)]
    wanted.append(view.suspended(observed.broker))
    found = view.with_conditions(observed.broker, tuple(wanted), now_ms)
    return found | _facts(observed, broker, facts)


def stalled(broker: model.Resource, verdict: Verdict, now_ms: int) -> dict[str, Any]:
    """The status of a Broker on which nothing can be done."""
    wanted = conditions.stalled(Condition.READY, verdict.reason, verdict.message)
    return view.with_conditions(broker, (*wanted, view.suspended(broker)), now_ms)


def provisioning(broker: model.Resource, message: str, now_ms: int) -> dict[str, Any]:
    """The status of a Broker that waits for something to go or to come."""
    ready = Wanted(Condition.READY, Status.FALSE, Reason.PROVISIONING, message)
    waiting = conditions.waiting(ready, Reason.PROGRESSING)
    return view.with_conditions(broker, (*waiting, view.suspended(broker)), now_ms)


def _ready(observed: plan.Observed, broker: EffectiveBroker, facts: Facts, now_ms: int) -> Wanted:
    if broker.spec.suspend:
        return Wanted(Condition.READY, Status.FALSE, Reason.SUSPENDED, "spec.suspend is true; the volume is kept")
    known = facts.version or observed.broker.status.get("version")
    if observed.serves and known:
        return Wanted(Condition.READY, Status.TRUE, Reason.AVAILABLE, _smaller(observed, broker))
    if facts.stalled is not None:
        return Wanted(Condition.READY, Status.FALSE, facts.stalled.reason, facts.stalled.message)
    if _is_new(observed, facts, now_ms):
        return Wanted(
            Condition.READY, Status.FALSE, Reason.PROVISIONING, _why(observed, broker) or "the pod is starting"
        )
    return Wanted(Condition.READY, Status.FALSE, Reason.POD_NOT_READY, _why(observed, broker) or "the pod is not ready")


def _is_new(observed: plan.Observed, facts: Facts, now_ms: int) -> bool:
    if observed.stateful_set is None or facts.acted:
        return True
    created = conditions.parse_ms(observed.stateful_set["metadata"].get("creationTimestamp"))
    return created is not None and now_ms - created < PROVISIONING_MS


def _why(observed: plan.Observed, broker: EffectiveBroker) -> str:
    """What is known about a pod that is not ready."""
    if broker.spec.tls.enabled and observed.tls is None:
        return f"Secret {n.TLS} is missing; create it with tls.crt, tls.key and ca.crt"
    _, said = pods.last_words(observed.pod)
    if said:
        return said
    if observed.serves:
        return "the broker has not responded to the operator yet"
    if observed.pod is not None:
        return pods.waits_for(observed.pod)
    if observed.stateful_set is None:
        return ""
    phase = ((observed.claim or {}).get("status") or {}).get("phase", "absent")
    return f"the pod does not exist and volume claim {n.CLAIM} is {phase}; see kubectl describe statefulset {n.NAME}"


def _smaller(observed: plan.Observed, broker: EffectiveBroker) -> str:
    if observed.claim is None or broker.spec.storage.size is None:
        return ""
    has = plan.requested(observed.claim)
    if drift.quantity(broker.spec.storage.size) < drift.quantity(has):
        return f"spec.storage.size is {broker.spec.storage.size}, but the volume has {has}; volumes do not shrink"
    return ""


def _progress(
    observed: plan.Observed, broker: EffectiveBroker, facts: Facts, ready: Wanted, now_ms: int
) -> tuple[Wanted, Wanted]:
    """Reconciling and Stalled, never both True."""
    if facts.stalled is not None:
        message = Wanted(Condition.STALLED, Status.TRUE, facts.stalled.reason, facts.stalled.message)
        return conditions.reconciling(yes=False, reason=Reason.DONE), message
    return _reconciling(observed, broker, facts, ready, now_ms), conditions.not_stalled()


def _reconciling(observed: plan.Observed, broker: EffectiveBroker, facts: Facts, ready: Wanted, now_ms: int) -> Wanted:
    if ready.status is Status.FALSE and not broker.spec.suspend:
        since = _unready_since(observed.broker, now_ms)
        if now_ms - since > DEADLINE_MS:
            return conditions.reconciling(yes=False, reason=Reason.DEADLINE_EXCEEDED, message=ready.message)
        return conditions.reconciling(yes=True, reason=Reason.PROGRESSING, message=ready.message)
    if plan.is_resizing(observed):
        return conditions.reconciling(yes=True, reason=Reason.RESIZING, message="the volume is being expanded")
    if facts.acted or not pods.is_settled(observed.stateful_set):
        return conditions.reconciling(yes=True, reason=Reason.PROGRESSING, message="a rollout is in progress")
    if facts.rotating:
        return conditions.reconciling(
            yes=True, reason=Reason.PROGRESSING, message="the broker has not read the new token yet"
        )
    return conditions.reconciling(yes=False, reason=Reason.DONE)


def _unready_since(broker: model.Resource, now_ms: int) -> int:
    ready = conditions.find(broker.status, Condition.READY)
    if ready.get("status") != Status.FALSE:
        return now_ms
    return conditions.parse_ms(ready.get("lastTransitionTime")) or now_ms


def _facts(observed: plan.Observed, broker: EffectiveBroker, facts: Facts) -> dict[str, Any]:
    claim = observed.claim or {}
    requested = ((claim.get("spec") or {}).get("resources") or {}).get("requests", {}).get("storage", broker.size)
    capacity = plan.capacity(claim)
    storage = {"requested": requested} | ({"capacity": capacity} if capacity else {})
    host = n.Names(observed.broker.key.namespace, observed.broker.uid).host
    found: dict[str, Any] = {
        "endpoint": f"{host}:{n.GRPC_PORT}",
        "binding": {"name": n.BINDING},
        "image": broker.image,
        "storage": storage,
    }
    return found | ({"version": facts.version} if facts.version else {})
