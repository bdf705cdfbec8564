"""Summaries of the Broker and FlowTemplate that a resource needs, and shared status helpers."""

from collections.abc import Collection
from enum import StrEnum
from typing import Any, Final

import msgspec

from anvilmq.rpc.connection import versions
from anvilmq_manifests.restore_requests import Phase
from anvilmq_operator import conditions, model
from anvilmq_operator.conditions import DesiredCondition
from anvilmq_operator.plan.diagnoses import Diagnosis
from anvilmq_operator.plan.runs import missing_records
from anvilmq_operator.reasons import NEEDS_NEWER_BROKER, STALLED, Condition, Reason, Status

_HOOK_ANNOTATIONS: Final = ("argocd.argoproj.io/hook", "helm.sh/hook")


class BrokerState(StrEnum):
    """Availability of a namespace's broker."""

    MISSING = "missing"
    SUSPENDED = "suspended"
    NOT_READY = "not_ready"
    READY = "ready"


class BrokerView(msgspec.Struct, frozen=True):
    """Summary of a Broker."""

    state: BrokerState
    uid: str = ""
    version: str = ""
    missing_cause: str = ""
    """Why a missing Broker cannot be created automatically, if that is known."""
    lost_node: str = ""
    """The unresponsive node that holds the broker's volume, if any."""
    awaits_upgrade: bool = False
    """Whether the operator is going to give it a newer image."""
    data_problem: str = ""
    """The reason of the DataIntact condition, if that is False."""
    database_id: str = ""
    """The ID of the database that it last served, if that is known."""
    is_on_hold: bool = False
    """Whether a restore has put it on hold, so that no scheduler fires."""
    unavailable_since_ms: int | None = None
    """Since when it has been unready or unreachable, if it is."""
    is_restoring: bool = False
    """Whether a requested restore is waiting for it to start, or to get the definitions."""
    missing_records: Diagnosis | None = None
    """Why its database may lack the records of FlowRuns that have already run."""

    def outage_ms(self, now_ms: int) -> int:
        """Return for how long the broker has been unavailable, or 0 if it is available."""
        return 0 if self.unavailable_since_ms is None else now_ms - self.unavailable_since_ms


class TemplateView(msgspec.Struct, frozen=True):
    """Summary of a FlowTemplate. `hash` identifies the applied spec, and is empty if the template
    is not ready.
    """

    name: str
    exists: bool = False
    hash: str = ""
    version: str = ""
    """The version in the spec, which has not been applied unless `hash` is set."""
    is_stuck: bool = False
    """Whether the spec cannot be applied although the broker is available."""
    is_early_hook: bool = False
    needs_newer_broker: bool = False
    slots: tuple[str, str] | None = None
    """Identifies the slots that its runs compete for, if it has a concurrency limit."""
    awaits_nested: bool = False
    """Whether the broker lacked a template that it nests when it was last sent."""
    applying_nested: str = ""
    """The name of a template that it nests, at any depth, and that is being applied."""

    @property
    def is_undecided(self) -> bool:
        """Whether its spec has yet to be accepted or rejected, which happens as soon as the broker
        is available.
        """
        return self.exists and not (self.hash or self.is_stuck or self.needs_newer_broker)

    @property
    def problem(self) -> str:
        """Complete the sentence "The template ..." for one that exists but has not been applied."""
        return "needs a newer broker" if self.needs_newer_broker else "is not ready"


def broker_view(broker: model.Resource) -> BrokerView:
    """Summarize a Broker from its spec and status."""
    version = str(broker.status.get("version", ""))
    if broker.deleting:
        state = BrokerState.MISSING
    elif broker.spec.get("suspend") and not _failed_to_suspend(broker):
        state = BrokerState.SUSPENDED
    elif conditions.is_true(broker.status, Condition.READY):
        state = BrokerState.READY
    else:
        state = BrokerState.NOT_READY
    is_lost = conditions.reason_of(broker.status, Condition.READY) == Reason.NODE_NOT_READY
    lost_node = broker.status.get("lostNode", "") if is_lost else ""
    data = conditions.find(broker.status, Condition.DATA_INTACT)
    data_problem = data["reason"] if data.get("status") == Status.FALSE else ""
    return BrokerView(
        state,
        broker.uid,
        version,
        lost_node=lost_node,
        data_problem=data_problem,
        database_id=broker.status.get("database", {}).get("id", ""),
        is_on_hold="restoreHoldTime" in broker.status,
        unavailable_since_ms=_unavailable_since_ms(broker),
        is_restoring=broker.status.get("restore", {}).get("phase") == Phase.STARTING,
        missing_records=missing_records.cause(broker),
    )


def _unavailable_since_ms(broker: model.Resource) -> int | None:
    for name in (Condition.READY, Condition.REACHABLE):
        condition = conditions.find(broker.status, name)
        if condition.get("status") == Status.FALSE:
            return conditions.parse_ms(condition.get("lastTransitionTime"))
    return None


def lost_node_remedy(node: str) -> str:
    """Explain how to release the broker's volume. Only a person can confirm that the node no longer
    writes to it.
    """
    return (
        f"the broker's node {node} is not responding; confirm that its machine is powered off, or data can be "
        f"corrupted, then run `kubectl taint node {node} node.kubernetes.io/out-of-service=nodeshutdown:NoExecute`"
    )


def _failed_to_suspend(broker: model.Resource) -> bool:
    condition = conditions.find(broker.status, Condition.SUSPENDED)
    return (condition.get("status"), condition.get("observedGeneration")) == (
        Status.FALSE,
        broker.generation,
    )


def template_view(template: model.Resource) -> TemplateView:
    """Summarize a FlowTemplate for the resources that depend on it.

    A Ready condition that describes an earlier generation of the spec is ignored. `hash` is empty
    until the broker has accepted the current spec. `is_early_hook` means that Helm or Argo CD
    applies the template before the rest of its release.
    """
    ready = conditions.find(template.status, Condition.READY)
    is_current = ready.get("observedGeneration") == template.generation
    is_applied = is_current and ready.get("status") == Status.TRUE and not template.deleting
    applied_hash = str(template.status.get("appliedHash", "")) if is_applied else ""
    lacks_nested_template = is_current and ready["reason"] == Reason.TEMPLATE_NOT_READY
    is_stalled = is_current and ready["reason"] in STALLED
    return TemplateView(
        template.key.name,
        exists=not template.deleting,
        hash=applied_hash,
        version=template.spec.get("version", ""),
        is_stuck=template.is_paused or lacks_nested_template or is_stalled,
        is_early_hook=is_early_hook(template),
        needs_newer_broker=is_current and ready["reason"] in NEEDS_NEWER_BROKER,
        slots=_concurrency_limit_key(template),
        awaits_nested=lacks_nested_template and not template.is_paused,
    )


def _concurrency_limit_key(template: model.Resource) -> tuple[str, str] | None:
    """Return a key that identifies the template's concurrency limit, or None if it has none.

    Templates that give their limits the same name share one limit, and so have the same key.
    """
    concurrency = template.spec.get("concurrency")
    if concurrency is None:
        return None
    if shared_name := concurrency.get("name"):
        return "shared", shared_name
    return "own", template.key.name


def is_hook(resource: model.Resource) -> bool:
    """Return whether the resource is a hook of Argo CD or Helm."""
    return any(name in resource.annotations for name in _HOOK_ANNOTATIONS)


def is_early_hook(resource: model.Resource) -> bool:
    """Return whether Argo CD or Helm applies the resource before the ordinary resources of its
    release.
    """
    hooks = ",".join(resource.annotations.get(name, "") for name in _HOOK_ANNOTATIONS)
    return any(
        hook.strip() in ("PreSync", "pre-install", "pre-upgrade") for hook in hooks.split(",")
    )


def broker_obstacle(view: BrokerView) -> tuple[Reason, str] | None:
    """Return the reason and message if the broker is unavailable, or None."""
    match view.state:
        case BrokerState.MISSING if view.missing_cause:
            return Reason.BROKER_REQUIRED, view.missing_cause
        case BrokerState.MISSING:
            return (
                Reason.BROKER_MISSING,
                "the namespace has no Broker; the operator will create one unless the namespace is terminating",
            )
        case BrokerState.SUSPENDED:
            return (
                Reason.BROKER_SUSPENDED,
                "the Broker is suspended; set its spec.suspend to false to resume",
            )
        case BrokerState.NOT_READY if view.lost_node:
            return Reason.BROKER_NOT_READY, lost_node_remedy(view.lost_node)
        case BrokerState.NOT_READY:
            return (
                Reason.BROKER_NOT_READY,
                "the Broker is not ready; see `kubectl describe brokers.anvilmq.io default`",
            )
    return None


def too_old(broker: BrokerView, new_fields: Collection[str] = ()) -> Diagnosis | None:
    """Return why the broker is too old for a request with these new fields, or None."""
    problem = versions.problem(broker.version, new_fields)
    if not problem:
        return None
    diagnosis = Diagnosis(Reason.BROKER_TOO_OLD, f"{problem}; set a newer spec.image on the Broker")
    return unless_upgrading(diagnosis, broker)


def unless_upgrading(diagnosis: Diagnosis, broker: BrokerView) -> Diagnosis:
    """Turn BrokerTooOld into a wait if the broker is about to be upgraded."""
    if diagnosis.reason is Reason.BROKER_TOO_OLD and broker.awaits_upgrade:
        return Diagnosis(
            Reason.BROKER_UPGRADING, "this needs a newer broker, so the broker's upgrade comes next"
        )
    return diagnosis


def template_obstacle(view: TemplateView) -> tuple[Reason, str] | None:
    """Return the reason and message if the template cannot be run, or None."""
    if view.hash:
        return None
    if not view.exists:
        return Reason.TEMPLATE_NOT_READY, f"FlowTemplate {view.name} does not exist"
    return (
        Reason.TEMPLATE_NOT_READY,
        f"FlowTemplate {view.name} {view.problem}; see `kubectl describe flowtemplate {view.name}`",
    )


def suspended(resource: model.Resource) -> DesiredCondition:
    """Build the Suspended condition of a resource whose spec applies. A Queue uses spec.paused."""
    is_suspended = resource.spec.get("suspend") or resource.spec.get("paused")
    return conditions.suspended(Reason.SPEC_SUSPENDED if is_suspended else Reason.ACTIVE)


def still_suspended(resource: model.Resource) -> DesiredCondition:
    """Build the Suspended condition of a resource whose latest spec has not taken effect."""
    was_suspended = (
        conditions.reason_of(resource.status, Condition.SUSPENDED) == Reason.SPEC_SUSPENDED
    )
    return conditions.suspended(Reason.SPEC_SUSPENDED if was_suspended else Reason.ACTIVE)


def paused_status(
    resource: model.Resource, now_ms: int, *, is_unfinished: bool = False
) -> dict[str, Any]:
    """Return the current status, marked as paused."""
    note = conditions.reconciling(
        active=is_unfinished,
        reason=Reason.PAUSED,
        message=f"reconciliation is paused; remove the {model.PAUSE} annotation to resume",
    )
    return with_conditions(resource, (note,), now_ms, seen=False)


def with_conditions(
    resource: model.Resource,
    desired: tuple[DesiredCondition, ...],
    now_ms: int,
    *,
    seen: bool = True,
) -> dict[str, Any]:
    """Return a copy of the status with the conditions merged in. If `seen` is true, update
    observedGeneration.
    """
    status = {name: value for name, value in resource.status.items() if name != "kopf"}
    previous = status.get("conditions") or []
    status["conditions"] = conditions.merge(previous, desired, resource.generation, now_ms)
    if seen:
        status["observedGeneration"] = resource.generation
    return status
