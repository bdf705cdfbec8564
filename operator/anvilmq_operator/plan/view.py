"""What a definition or a run must know of the Broker and of the template it needs."""

from __future__ import annotations

from enum import StrEnum
from typing import Any

import msgspec

from anvilmq_operator import conditions, model
from anvilmq_operator.conditions import Wanted
from anvilmq_operator.reasons import Condition, Reason, Status


class BrokerState(StrEnum):
    """Whether a namespace's broker can be asked for anything."""

    MISSING = "missing"
    SUSPENDED = "suspended"
    NOT_READY = "not_ready"
    READY = "ready"


class BrokerView(msgspec.Struct, frozen=True):
    """A Broker as others see it. features: what it told us last, None before it told us anything."""

    state: BrokerState
    uid: str = ""
    version: str = ""
    features: frozenset[str] | None = None

    def lacks(self, feature: str) -> bool:
        """Whether it said that it cannot do that."""
        return self.features is not None and feature not in self.features


class TemplateView(msgspec.Struct, frozen=True):
    """A FlowTemplate as its users see it. hash: of the generation that the broker holds; "" when not ready."""

    name: str
    exists: bool = False
    hash: str = ""


def broker_view(broker: model.Resource, features: frozenset[str] | None) -> BrokerView:
    """The view that a Broker's own status gives."""
    version = str(broker.status.get("version", ""))
    if broker.deleting:
        state = BrokerState.MISSING
    elif broker.spec.get("suspend"):
        state = BrokerState.SUSPENDED
    elif conditions.is_true(broker.status, Condition.READY):
        state = BrokerState.READY
    else:
        state = BrokerState.NOT_READY
    return BrokerView(state, broker.uid, version, features)


def template_view(template: model.Resource) -> TemplateView:
    """The view that a FlowTemplate's own status gives."""
    ready = conditions.find(template.status, Condition.READY)
    held = ready.get("status") == Status.TRUE and ready.get("observedGeneration") == template.generation
    applied = str(template.status.get("appliedHash", "")) if held and not template.deleting else ""
    return TemplateView(template.key.name, exists=not template.deleting, hash=applied)


def broker_obstacle(view: BrokerView) -> tuple[Reason, str] | None:
    """Why the broker cannot be asked now; None when it can."""
    match view.state:
        case BrokerState.MISSING:
            return (
                Reason.BROKER_MISSING,
                "the namespace has no Broker; the operator will create one unless the namespace is terminating",
            )
        case BrokerState.SUSPENDED:
            return Reason.BROKER_SUSPENDED, "the Broker is suspended; set its spec.suspend to false to resume"
        case BrokerState.NOT_READY:
            return Reason.BROKER_NOT_READY, "the Broker is not ready; see kubectl describe broker default"
    return None


def template_obstacle(view: TemplateView) -> tuple[Reason, str] | None:
    """Why the template cannot be run now; None when it can."""
    if view.hash:
        return None
    if not view.exists:
        return Reason.TEMPLATE_NOT_READY, f"FlowTemplate {view.name} does not exist"
    return Reason.TEMPLATE_NOT_READY, f"FlowTemplate {view.name} is not ready; see kubectl describe flowtemplate"


def suspended(resource: model.Resource) -> Wanted:
    """The condition Suspended as the spec alone decides it."""
    return conditions.suspended(Reason.SPEC_SUSPENDED if resource.spec.get("suspend") else Reason.ACTIVE)


def paused_status(resource: model.Resource, now_ms: int) -> dict[str, Any]:
    """The status as it stands, with a word that nothing is done about it."""
    note = conditions.reconciling(
        yes=False,
        reason=Reason.PAUSED,
        message=f"reconciliation is paused; remove the {model.PAUSE} annotation to resume",
    )
    return with_conditions(resource, (note,), now_ms, seen=False)


def with_conditions(
    resource: model.Resource, wanted: tuple[Wanted, ...], now_ms: int, *, seen: bool = True
) -> dict[str, Any]:
    """The resource's status with these conditions in it. seen: this generation has been looked at."""
    status = {name: value for name, value in resource.status.items() if name != "kopf"}
    previous = status.get("conditions") or []
    status["conditions"] = conditions.merge(previous, wanted, resource.generation, now_ms)
    if seen:
        status["observedGeneration"] = resource.generation
    return status
