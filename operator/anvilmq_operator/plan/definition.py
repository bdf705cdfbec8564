"""JobScheduler and FlowTemplate: whether to send it to the broker, and what its status says."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

import msgspec

from anvilmq.manifests.specs import TemplateSpec
from anvilmq_operator import conditions, definitions, model
from anvilmq_operator.conditions import Wanted
from anvilmq_operator.plan import verdicts, view
from anvilmq_operator.plan.view import BrokerState, BrokerView, TemplateView
from anvilmq_operator.reasons import STALLED, Condition, Reason, Status
from anvilmq_proto.v1 import scheduler_service_pb2, system_service_pb2

FEATURES: Final = {model.JOB_SCHEDULER: "schedulers", model.FLOW_TEMPLATE: "templates"}
"""Kind → the ability of the broker that it needs."""
TIMES: Final = ("lastScheduleTime", "nextScheduleTime", "lastJobId", "lastFlowId")
"""Fields of a status that change with every tick: they alone are no reason to write at once."""


class Stored(msgspec.Struct, frozen=True):
    """What the broker holds of a definition. Times in Unix ms, 0 = none."""

    uid: str
    generation: int
    spec_hash: str
    last_tick_ms: int = 0
    next_tick_ms: int = 0
    last_job_id: str = ""
    last_flow_id: str = ""
    problem_reason: str = ""
    problem_message: str = ""


def stored_of(it: scheduler_service_pb2.Scheduler | system_service_pb2.Definition) -> Stored:
    """What the broker's answer, or its listing, says of a definition."""
    return Stored(
        uid=it.owner.uid,
        generation=it.owner.generation,
        spec_hash=it.owner.spec_hash,
        last_tick_ms=it.last_tick_at_ms,
        next_tick_ms=it.next_tick_at_ms,
        last_job_id=it.last_job_id,
        last_flow_id=it.last_flow_id,
        problem_reason=it.problem_reason,
        problem_message=it.problem_message,
    )


def times_of(stored: Stored) -> tuple[str, ...]:
    """In the order of TIMES, as a status has them; "" for none."""
    return (
        conditions.rfc3339(stored.last_tick_ms) if stored.last_tick_ms else "",
        conditions.rfc3339(stored.next_tick_ms) if stored.next_tick_ms else "",
        stored.last_job_id,
        stored.last_flow_id,
    )


class Step(msgspec.Struct, frozen=True):
    """What to do. send: the definition to the broker, which decides the status. status: to be; None = leave it."""

    send: bool = False
    status: dict[str, Any] | None = None
    needs_broker: bool = False


class Refusal(msgspec.Struct, frozen=True):
    """What was refused for good: the same again would be refused again."""

    uid: str
    generation: int
    adopts: bool
    broker_version: str


def decide(
    resource: model.Resource,
    broker: BrokerView,
    template: TemplateView | None,
    stored: Stored | None,
    refused: Refusal | None,
    now_ms: int,
    *,
    drifted: bool = False,
) -> Step:
    """The next step for a definition that exists.

    template: of a scheduler that runs flows. stored: what the broker listed, None = not asked. refused: the last
    refusal for good. drifted: the broker does not hold what the status says.
    """
    if resource.deleting:
        return Step()
    if resource.is_paused:
        return Step(status=view.paused_status(resource, now_ms))
    held = holds(resource)
    if held and not drifted:
        return Step(status=_held(resource, stored, now_ms))
    obstacle = _obstacle(resource, broker, template)
    if obstacle is not None:
        # What the broker holds already is not called unready for an outage: the Broker itself tells of that.
        status = None if held else waiting(resource, *obstacle, now_ms)
        return Step(status=status, needs_broker=broker.state is BrokerState.MISSING)
    if feature := _missing_feature(resource, broker):
        return Step(status=failed(resource, _too_old(feature, broker), now_ms))
    if refused == refusal(resource, broker) and _is_stalled(resource):
        return Step()
    return Step(send=True)


def holds(resource: model.Resource) -> bool:
    """Whether the status says that the broker durably holds this very generation."""
    ready = conditions.find(resource.status, Condition.READY)
    return (
        resource.status.get("appliedHash") == definitions.spec_hash(resource.key.name, resource.spec)
        and ready.get("observedGeneration") == resource.generation
        and ready.get("reason") in (Reason.APPLIED, Reason.COMPLETED)
    )


def refusal(resource: model.Resource, broker: BrokerView) -> Refusal:
    """What to remember of a refusal for good."""
    return Refusal(resource.uid, resource.generation, resource.adopts, broker.version)


def applied(resource: model.Resource, stored: Stored, now_ms: int) -> dict[str, Any]:
    """The status of a definition that the broker holds as `stored`."""
    problem = verdicts.of_problem(stored.problem_reason, stored.problem_message)
    if problem is not None:
        return _with_hash(resource, failed(resource, problem, now_ms), stored)
    suspended = bool(resource.spec.get("suspend"))
    ended = resource.key.kind == model.JOB_SCHEDULER and not stored.next_tick_ms and not suspended
    return _with_hash(resource, _ready(resource, now_ms, ended=ended), stored)


def failed(resource: model.Resource, verdict: verdicts.Verdict, now_ms: int) -> dict[str, Any]:
    """The status after a refusal, or a problem."""
    if verdict.is_final:
        wanted = conditions.stalled(Condition.READY, verdict.reason, verdict.message)
        return view.with_conditions(resource, (*wanted, view.suspended(resource)), now_ms)
    return waiting(resource, verdict.reason, verdict.message, now_ms)


def waiting(resource: model.Resource, reason: Reason, message: str, now_ms: int) -> dict[str, Any]:
    """The status of a definition that is sent as soon as something else is there."""
    ready = Wanted(Condition.READY, Status.FALSE, reason, message)
    suspended = view.suspended(resource)
    if reason is Reason.BROKER_SUSPENDED and suspended.status is Status.FALSE:
        suspended = conditions.suspended(Reason.BROKER_SUSPENDED)
    return view.with_conditions(resource, (*conditions.waiting(ready), suspended), now_ms)


def same(status: Mapping[str, Any], before: Mapping[str, Any], *, times: bool) -> bool:
    """Whether there is nothing to write. times: whether a change of the times alone is worth it."""
    left_out = ("kopf",) if times else ("kopf", *TIMES)
    return {k: v for k, v in status.items() if k not in left_out} == {
        k: v for k, v in before.items() if k not in left_out
    }


def _is_stalled(resource: model.Resource) -> bool:
    """Whether the status says of this very generation that only an edit helps."""
    ready = conditions.find(resource.status, Condition.READY)
    return ready.get("observedGeneration") == resource.generation and ready.get("reason") in STALLED


def _held(resource: model.Resource, stored: Stored | None, now_ms: int) -> dict[str, Any]:
    if stored is not None:
        return applied(resource, stored, now_ms)
    ended = conditions.reason_of(resource.status, Condition.READY) == Reason.COMPLETED
    return _ready(resource, now_ms, ended=ended)


def _ready(resource: model.Resource, now_ms: int, *, ended: bool) -> dict[str, Any]:
    """The status of what the broker holds. ended: there is no tick to come."""
    ready = Wanted(Condition.READY, Status.TRUE, Reason.COMPLETED if ended else Reason.APPLIED)
    return view.with_conditions(resource, (*conditions.settled(ready), view.suspended(resource)), now_ms)


def _obstacle(resource: model.Resource, broker: BrokerView, template: TemplateView | None) -> tuple[Reason, str] | None:
    return view.broker_obstacle(broker) or (
        view.template_obstacle(template) if template is not None and not _missing_feature(resource, broker) else None
    )


def _missing_feature(resource: model.Resource, broker: BrokerView) -> str:
    needed = [FEATURES[resource.key.kind]]
    if "flow" in resource.spec:
        needed.append("templates")
    return next((each for each in needed if broker.lacks(each)), "")


def _too_old(feature: str, broker: BrokerView) -> verdicts.Verdict:
    return verdicts.Verdict(
        Reason.BROKER_TOO_OLD,
        f"broker version {broker.version} does not support {feature}; set a newer spec.image on the Broker",
    )


def _with_hash(resource: model.Resource, status: dict[str, Any], stored: Stored) -> dict[str, Any]:
    status["appliedHash"] = stored.spec_hash
    if resource.key.kind == model.FLOW_TEMPLATE:
        return status | _shape(resource)
    times = zip(TIMES, times_of(stored), strict=True)
    return {k: v for k, v in status.items() if k not in TIMES} | {k: v for k, v in times if v}


def _shape(resource: model.Resource) -> dict[str, Any]:
    spec = model.parse(resource.spec, TemplateSpec)
    return {
        "nodeCount": len(spec.nodes),
        "depth": definitions.tree_height(spec.nodes),
        "queues": sorted({node.job.queue for node in spec.nodes}),
    }
