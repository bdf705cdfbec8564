"""Decides when to send a JobScheduler, FlowTemplate or Queue to the broker, and computes its
status.
"""

from collections.abc import Collection, Mapping
from typing import Any, Final

import msgspec

from anvilmq_manifests import inline, pitfalls, workspaces
from anvilmq_manifests.definitions import spec_hash
from anvilmq_manifests.specs import ManifestError, TemplateSpec
from anvilmq_operator import conditions, definitions, model
from anvilmq_operator.conditions import DesiredCondition
from anvilmq_operator.plan import blockers, deadlines, diagnoses, view
from anvilmq_operator.plan.schedulers import run_health
from anvilmq_operator.plan.view import BrokerState, BrokerView, TemplateView
from anvilmq_operator.reasons import STALLED, Condition, Reason, Status
from anvilmq_proto.v1 import scheduler_service_pb2, system_service_pb2, types_pb2

_LASTING_OUTAGE_MS: Final = 60_000


class Stored(msgspec.Struct, frozen=True):
    """The broker's state for a definition. Times are in Unix milliseconds, or 0 if unset."""

    uid: str
    spec_hash: str
    last_tick_ms: int = 0
    next_tick_ms: int = 0
    last_job_id: str = ""
    last_flow_id: str = ""
    problem_reason: str = ""
    problem_message: str = ""
    health: types_pb2.RunHealth | None = None
    """None unless this is a scheduler and the broker is new enough to report results."""
    blocker: diagnoses.Diagnosis | None = None
    """The cause that blocks the scheduler's latest run. Only a resync looks this up."""
    slot_wait: str = ""
    """The latest run's place in line for a concurrency slot. Only a resync looks this up."""
    hazard: diagnoses.Diagnosis | None = None
    """A refused pod or an active CronJob, either of which threatens the scheduler's next run."""
    warnings: tuple[str, ...] | None = None
    """The warnings about a template, if the broker has just checked it."""
    uncounted_runs: int = 0
    outdated_runs: int | None = None
    """The number of runs on older revisions of a template, if the broker has just stored it."""
    last_run: dict[str, str] | None = None
    """The status of a template's last run. Only a resync looks this up."""
    is_restored: bool = False


def stored_of(
    definition: scheduler_service_pb2.Scheduler | system_service_pb2.Definition,
    pooled: Collection[str] = (),
) -> Stored:
    """Extract the stored state from a broker response. The queues in `pooled` do not count as
    lacking a worker.
    """
    if definition.health.unserved_queue in pooled:
        definition.health.unserved_queue = ""
    return Stored(
        uid=definition.owner.uid,
        spec_hash=definition.owner.spec_hash,
        is_restored=definition.owner.restored,
        last_tick_ms=definition.last_tick_at_ms,
        next_tick_ms=definition.next_tick_at_ms,
        last_job_id=definition.last_job_id,
        last_flow_id=definition.last_flow_id,
        problem_reason=definition.problem_reason,
        problem_message=definition.problem_message,
        health=definition.health if definition.HasField("health") else None,
        last_run=run_health.last_run(definition.last_run)
        if isinstance(definition, system_service_pb2.Definition)
        else None,
    )


def schedule_fields(stored: Stored) -> dict[str, Any]:
    """Return the status fields that change with every scheduled run. Unset fields are None."""
    return {
        "lastScheduleTime": run_health.optional_time(stored.last_tick_ms),
        "nextScheduleTime": run_health.optional_time(stored.next_tick_ms),
        "lastJobId": stored.last_job_id or None,
        "lastFlowId": stored.last_flow_id or None,
        **run_health.status_fields(stored.health),
    }


SCHEDULE_FIELDS: Final = tuple(schedule_fields(Stored(uid="", spec_hash="")))
"""The names of those fields. Writes that change only them are rate-limited."""


class DefinitionAction(msgspec.Struct, frozen=True):
    """The next action for a definition.

    Attributes:
        send: Send the definition to the broker, and derive the status from the response.
        status: Status to write, or None to leave it unchanged.
        needs_broker: Schedule creation of a default Broker.
    """

    send: bool = False
    status: dict[str, Any] | None = None
    needs_broker: bool = False


class Rejection(msgspec.Struct, frozen=True):
    """Identifies a permanently rejected request, so that it is not sent again."""

    uid: str
    generation: int
    adopts: bool
    broker_version: str


def decide(
    resource: model.Resource,
    broker: BrokerView,
    template: TemplateView | None,
    stored: Stored | None,
    rejected: Rejection | None,
    now_ms: int,
    *,
    drifted: bool = False,
) -> DefinitionAction:
    """Choose the next action for a definition.

    Args:
        template: The referenced template, for a scheduler that runs flows.
        stored: The broker's state from a resync, if available.
        rejected: The most recent permanent rejection, if any.
        drifted: Whether the broker's copy is missing or differs from the applied spec.
    """
    if resource.deleting:
        return DefinitionAction()
    if resource.is_paused:
        return DefinitionAction(status=view.paused_status(resource, now_ms))
    # `missing_cause` is set if the Broker does not exist and cannot be created. There is then no
    # Broker status to show the problem, so the definition must stop being Ready to show it.
    synced = is_applied(resource) and not broker.missing_cause
    # Send an applied definition again only if the broker's copy differs.
    if synced and not drifted:
        return DefinitionAction(status=_synced_status(resource, stored, now_ms))
    obstacle = _obstacle(resource, broker, template)
    if obstacle is not None:
        # An applied definition stays Ready during an outage. The Broker's status reports the
        # outage.
        status = None if synced else waiting(resource, *obstacle, now_ms)
        return DefinitionAction(status=status, needs_broker=broker.state is BrokerState.MISSING)
    if too_old := _too_old(resource, broker):
        return DefinitionAction(status=failed(resource, too_old, now_ms))
    is_same_as_rejected_request = rejected == rejection(resource, broker)
    if is_same_as_rejected_request and _is_stalled(resource):
        # Sending it again would not help, and the status already shows the rejection.
        return DefinitionAction()
    return DefinitionAction(send=True)


def is_applied(resource: model.Resource) -> bool:
    """Return whether the status shows that the broker has stored the current generation."""
    ready = conditions.find(resource.status, Condition.READY)
    return (
        resource.status.get("appliedHash") == spec_hash(resource.key.name, resource.spec)
        and ready.get("observedGeneration") == resource.generation
        and ready.get("reason") in (Reason.APPLIED, Reason.COMPLETED)
    )


def is_changed(resource: model.Resource) -> bool:
    """Return whether the spec is new, or differs from the one that was last applied."""
    return resource.status.get("appliedHash") != spec_hash(resource.key.name, resource.spec)


def check_references(resource: model.Resource) -> diagnoses.Diagnosis | None:
    """Reject a new or changed spec in which a reference would stay as text."""
    if not is_changed(resource):
        return None
    try:
        pitfalls.check(resource.key.kind, resource.spec)
    except ManifestError as error:
        return diagnoses.Diagnosis(Reason.INVALID_SPEC, f"spec.{error}")
    except msgspec.ValidationError:
        pass  # Converting the spec reports this, with its field.
    return None


def rejection(resource: model.Resource, broker: BrokerView) -> Rejection:
    """Build the record of a permanent rejection."""
    return Rejection(resource.uid, resource.generation, resource.adopts, broker.version)


def uses_templates(resource: model.Resource) -> bool:
    """Return whether a resource refers to a FlowTemplate, so that an edit of that template can make
    it invalid.

    That is true of a JobScheduler that runs a flow, and of a FlowTemplate that has a nested
    template.
    """
    if resource.key.kind == model.FLOW_TEMPLATE:
        return bool(workspaces.outline(resource.spec).nested)
    return resource.key.kind == model.JOB_SCHEDULER and "flow" in resource.spec


def needs_own_edit(resource: model.Resource, diagnosis: diagnoses.Diagnosis) -> bool:
    """Return whether only an edit of this definition can fix its rejection.

    That is not so for a name conflict, or for a definition that refers to a template. Editing the
    conflicting resource or the template may fix those.
    """
    return diagnosis.reason is not Reason.NAME_CONFLICT and not uses_templates(resource)


def applied(resource: model.Resource, stored: Stored, now_ms: int) -> dict[str, Any]:
    """Build the status of a definition that the broker has stored."""
    problem = diagnoses.from_problem(stored.problem_reason, stored.problem_message)
    if problem is not None:
        status = with_condition(
            resource, failed(resource, problem, now_ms), view.suspended(resource), now_ms
        )
        return _with_hash(resource, status, stored, now_ms)
    finished = not stored.next_tick_ms and _can_complete(resource.spec)
    return _with_hash(resource, _ready(resource, now_ms, finished=finished), stored, now_ms)


def failed(resource: model.Resource, diagnosis: diagnoses.Diagnosis, now_ms: int) -> dict[str, Any]:
    """Build the status of a definition that the broker rejected or cannot run."""
    if diagnosis.needs_user_action:
        desired = conditions.stalled(Condition.READY, diagnosis.reason, diagnosis.message)
        return _with_readiness(resource, (*desired, view.still_suspended(resource)), now_ms)
    return waiting(resource, diagnosis.reason, diagnosis.message, now_ms)


def waiting(resource: model.Resource, reason: Reason, message: str, now_ms: int) -> dict[str, Any]:
    """Build the status of a definition that is waiting for its broker or template."""
    ready = DesiredCondition(Condition.READY, Status.FALSE, reason, message)
    suspended = view.still_suspended(resource)
    if reason is Reason.BROKER_SUSPENDED and suspended.status is Status.FALSE:
        suspended = conditions.suspended(Reason.BROKER_SUSPENDED)
    if reason is Reason.BROKER_SUSPENDED:
        progress = conditions.waiting(ready)  # A suspension has no deadline.
    else:
        progress = deadlines.waiting(resource, ready, now_ms)
    return _with_readiness(resource, (*progress, suspended), now_ms)


def outage_message(broker: BrokerView, now_ms: int) -> str:
    """Return the Ready message of an applied definition, which names a lasting outage or a hold.

    An ordinary restart is shorter, and so does not rewrite the status of every definition.
    """
    if broker.state is BrokerState.NOT_READY and broker.outage_ms(now_ms) >= _LASTING_OUTAGE_MS:
        return "nothing runs, because the namespace's Broker is not ready"
    if broker.is_on_hold:
        return blockers.RESTORE_HELD
    return ""


def with_outage(
    resource: model.Resource, broker: BrokerView, status: dict[str, Any], now_ms: int
) -> dict[str, Any]:
    """Return the status with the current `outage_message`, if the definition is ready."""
    ready = conditions.find(status, Condition.READY)
    if ready.get("status") != Status.TRUE:
        return status
    message = outage_message(broker, now_ms)
    desired = DesiredCondition(Condition.READY, Status.TRUE, Reason(ready["reason"]), message)
    status = with_condition(resource, status, desired, now_ms)
    return run_health.with_problem(status) if resource.key.kind == model.JOB_SCHEDULER else status


def same(status: Mapping[str, Any], before: Mapping[str, Any], *, times: bool) -> bool:
    """Return whether two statuses are equal. SCHEDULE_FIELDS are compared only with `times`."""
    ignored = ("kopf",) if times else ("kopf", *SCHEDULE_FIELDS)
    return {k: v for k, v in status.items() if k not in ignored} == {
        k: v for k, v in before.items() if k not in ignored
    }


def _can_complete(spec: Mapping[str, Any]) -> bool:
    """Return whether a schedule without a next run is complete, rather than suspended or manual."""
    if spec.get("suspend") or spec.get("schedule", "").strip().lower() == "@manual":
        return False
    return bool(spec.get("endTime") or spec.get("limit"))


def _is_stalled(resource: model.Resource) -> bool:
    ready = conditions.find(resource.status, Condition.READY)
    return ready.get("observedGeneration") == resource.generation and ready.get("reason") in STALLED


def _synced_status(resource: model.Resource, stored: Stored | None, now_ms: int) -> dict[str, Any]:
    if stored is not None:
        return applied(resource, stored, now_ms)
    finished = conditions.reason_of(resource.status, Condition.READY) == Reason.COMPLETED
    return _ready(resource, now_ms, finished=finished)


def _ready(resource: model.Resource, now_ms: int, *, finished: bool) -> dict[str, Any]:
    """Build a Ready status. `finished` means that the schedule has no future runs."""
    ready = DesiredCondition(
        Condition.READY, Status.TRUE, Reason.COMPLETED if finished else Reason.APPLIED
    )
    return _with_readiness(resource, (*conditions.settled(ready), view.suspended(resource)), now_ms)


def _obstacle(
    resource: model.Resource, broker: BrokerView, template: TemplateView | None
) -> tuple[Reason, str] | None:
    return view.broker_obstacle(broker) or (
        view.template_obstacle(template)
        if template is not None and not _too_old(resource, broker)
        else None
    )


def _too_old(resource: model.Resource, broker: BrokerView) -> diagnoses.Diagnosis | None:
    return view.too_old(broker, definitions.new_fields(resource))


def _with_hash(
    resource: model.Resource, status: dict[str, Any], stored: Stored, now_ms: int
) -> dict[str, Any]:
    """Add the applied hash to a status, and the details of its kind: a template's summary, or a
    scheduler's runs.
    """
    status["appliedHash"] = stored.spec_hash
    if resource.key.kind != model.FLOW_TEMPLATE:
        return with_runs(resource, status, stored, now_ms)
    if stored.outdated_runs is not None:
        status = with_run_counts(status, stored.outdated_runs, stored.uncounted_runs)
    status = status | _template_summary(resource)
    if stored.warnings is None:
        # The broker has not checked the template this time, so any earlier warnings stay.
        return status
    status.pop("warnings", None)
    # If the template has a `when` condition, write `warnings` even if the list is empty, to show
    # that the broker has checked it.
    if stored.warnings or _has_conditions(resource):
        status["warnings"] = list(stored.warnings)
    return status


def runs_healthy(stored: Stored, health: types_pb2.RunHealth) -> DesiredCondition:
    """Build a scheduler's RunsHealthy condition."""
    is_flow = bool(stored.last_flow_id)
    return run_health.condition(
        health, stored.blocker, stored.hazard, stored.slot_wait, is_flow=is_flow
    )


def with_runs(
    resource: model.Resource, status: dict[str, Any], stored: Stored, now_ms: int
) -> dict[str, Any]:
    """Return the status with the times and results of the scheduler's runs."""
    if stored.health is not None:
        overdue = run_health.overdue(stored.health.overdue_at_ms, is_overdue=stored.health.overdue)
        health = runs_healthy(stored, stored.health)
        status = _with_health(resource, status, health, now_ms)
        status = with_condition(resource, status, overdue, now_ms)
    # A broker on a new volume does not know of the last success.
    kept = {
        k: v for k, v in status.items() if k not in SCHEDULE_FIELDS or k == "lastSuccessfulTime"
    }
    fields = schedule_fields(stored)
    return kept | {name: value for name, value in fields.items() if value is not None}


def during_outage(
    resource: model.Resource, broker: BrokerView, status: dict[str, Any], now_ms: int
) -> dict[str, Any]:
    """Return a scheduler's status while its broker cannot report on the runs."""
    was_shown = conditions.reason_of(status, Condition.RUNS_HEALTHY) == Reason.BROKER_NOT_READY
    if outage := run_health.outage(broker.lost_node, is_shown=was_shown or has_handlers(resource)):
        status = _with_health(resource, status, outage, now_ms)
    overdue_ms = conditions.parse_ms(status.get("overdueTime"))
    if overdue_ms is not None and overdue_ms <= now_ms and not resource.spec.get("suspend"):
        status = with_condition(
            resource, status, run_health.overdue(overdue_ms, is_overdue=True), now_ms
        )
    return status


def _has_conditions(resource: model.Resource) -> bool:
    return any("when" in step for step in resource.spec.get("steps") or ())


def pins_runs(resource: model.Resource) -> bool:
    """Return whether the runs of a FlowTemplate keep the definitions that they started with."""
    is_template = resource.key.kind == model.FLOW_TEMPLATE
    return is_template and resource.spec.get("updatePolicy") != "AllRuns"


def with_run_counts(status: dict[str, Any], outdated: int, uncounted: int) -> dict[str, Any]:
    """Return a template's status with new counts of its runs. A count of zero is left out.

    `outdated` runs use older revisions. `uncounted` runs began before the template's current
    concurrency limit was set, so the limit does not count them.
    """
    counts = {"outdatedRuns": outdated, "uncountedRuns": uncounted}
    others = {key: value for key, value in status.items() if key not in counts}
    return others | {key: count for key, count in counts.items() if count}


def has_handlers(resource: model.Resource) -> bool:
    """Return whether a JobScheduler or FlowTemplate contains a pod or an HTTP request."""
    return any(inline.handlers(resource.key.kind, resource.key.name, resource.spec))


def _with_health(
    resource: model.Resource, status: dict[str, Any], health: DesiredCondition, now_ms: int
) -> dict[str, Any]:
    return run_health.with_problem(with_condition(resource, status, health, now_ms))


def _with_readiness(
    resource: model.Resource, desired: tuple[DesiredCondition, ...], now_ms: int
) -> dict[str, Any]:
    status = view.with_conditions(resource, desired, now_ms)
    return run_health.with_problem(status) if resource.key.kind == model.JOB_SCHEDULER else status


def with_condition(
    resource: model.Resource, status: dict[str, Any], desired: DesiredCondition, now_ms: int
) -> dict[str, Any]:
    """Return a new status of the resource with one condition replaced or appended."""
    updated, *_ = conditions.merge(
        resource.status.get("conditions") or (), [desired], resource.generation, now_ms
    )
    by_type = {item["type"]: item for item in (*status["conditions"], updated)}
    return status | {"conditions": list(by_type.values())}


def _template_summary(resource: model.Resource) -> dict[str, Any]:
    """Return the status fields that give a template's size and queues.

    A template has either `steps`, which form a graph, or `nodes`, which form a tree.
    """
    spec = model.parse(resource.spec, TemplateSpec)
    if spec.steps:
        own_queue, _ = inline.step_target(resource.key.name, "")
        queues = {step.job.queue or own_queue for step in spec.steps_by_field.values() if step.job}
        return {"nodeCount": len(spec.steps_by_field), "queues": sorted(queues)}
    return {
        "nodeCount": len(spec.nodes),
        "depth": definitions.tree_height(spec.nodes),
        "queues": sorted({node.job.queue for node in spec.nodes}),
    }
