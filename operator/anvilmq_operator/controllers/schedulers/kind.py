"""The reconciliation steps that apply only to JobSchedulers."""

from typing import Any, Final

from anvilmq import errors
from anvilmq.admin import Admin
from anvilmq_manifests import pitfalls
from anvilmq_operator import conditions, definitions, model
from anvilmq_operator.controllers.context import Context
from anvilmq_operator.controllers.definitions.base import Kind
from anvilmq_operator.controllers.schedulers import cronjobs, tick_warnings, triggers
from anvilmq_operator.plan import view
from anvilmq_operator.plan.definitions import definition as plan
from anvilmq_operator.plan.diagnoses import Diagnosis
from anvilmq_operator.reasons import Condition, Reason
from anvilmq_proto.v1 import scheduler_service_pb2 as pb
from anvilmq_proto.v1 import types_pb2

MAX_WARNINGS: Final = 16


class SchedulerKind(Kind):
    resync_reasons = (*Kind.resync_reasons, Reason.DEPENDENCY_CYCLE)

    def __init__(self, ctx: Context, resource: model.Resource, broker: view.BrokerView) -> None:
        super().__init__(ctx, resource, broker)
        self._entry = ctx.registry.entries.get(resource.key)

    async def obstacle(self) -> Diagnosis | None:
        return await cronjobs.obstacle(self.ctx, self.resource)

    async def upsert(self) -> tuple[plan.Stored, types_pb2.UpsertOutcome]:
        ctx = self.ctx
        request = definitions.scheduler_request(self.resource, ctx.settings.manager)
        # An unchanged resource stays Ready, even if its broker has lost it.
        request.reject_mistakes = plan.is_changed(self.resource)
        try:
            response = await ctx.brokers.call(self.namespace, Admin.upsert_scheduler, request)
        except errors.InvalidArgument as error:
            if self.diagnosis(error).reason is Reason.DEPENDENCY_CYCLE:
                ctx.registry.in_cycles.add(self.resource.key)
            raise
        await tick_warnings.post(ctx, self.resource, response.warnings)
        if response.outcome == types_pb2.UPSERT_OUTCOME_UPDATED:
            _retry_cycles(ctx, self.namespace)
        return plan.stored_of(
            response.scheduler, ctx.registry.pooled_queues(self.namespace)
        ), response.outcome

    @staticmethod
    async def delete(ctx: Context, namespace: str, name: str, owner: types_pb2.Owner) -> None:
        request = pb.DeleteSchedulerRequest(name=name, owner=owner, allow_missing=True)
        await ctx.brokers.call(namespace, Admin.delete_scheduler, request)
        _retry_cycles(ctx, namespace)

    async def complete_status(
        self, status: dict[str, Any] | None, stored: plan.Stored | None
    ) -> dict[str, Any] | None:
        if self.resource.is_paused:
            return status
        status = await self._with_runs(status, stored)
        status = await self._with_restored_copy_suspended(status, stored)
        return await triggers.start_requested_run(self.ctx, self.resource, status)

    async def _with_restored_copy_suspended(
        self, status: dict[str, Any] | None, stored: plan.Stored | None
    ) -> dict[str, Any] | None:
        """Pass on the suspension of a resource that could not be applied, and return its status."""
        resource = self.resource
        if not resource.spec.get("suspend") or self.broker.state is not view.BrokerState.READY:
            return status
        if status is None:
            may_have_restored_copy = stored is not None and stored.is_restored
        else:
            may_have_restored_copy = not conditions.is_true(status, Condition.READY)
        if not may_have_restored_copy or not await _suspend_restored_copy(self.ctx, resource):
            return status
        if status is None:
            return None
        now = self.ctx.clock.wall_ms()
        return plan.with_condition(resource, status, view.suspended(resource), now)

    async def _with_runs(
        self, status: dict[str, Any] | None, stored: plan.Stored | None
    ) -> dict[str, Any] | None:
        """Return the scheduler's status with details of its schedule and runs.

        `status` is None if this reconciliation has not changed it so far, and a result of None
        means that there is nothing to write. `stored` is the broker's copy of the scheduler, if a
        resync has just fetched it.
        """
        resource = self.resource
        now = self.ctx.clock.wall_ms()
        if self.broker.state is not view.BrokerState.READY:
            if not plan.is_applied(resource):
                return status
            # The broker cannot report on the runs, so show the outage and any overdue run instead.
            return plan.during_outage(resource, self.broker, status or dict(resource.status), now)
        if status is not None:
            # The spec was just accepted or rejected. Describe its schedule if it was accepted, and
            # otherwise report on the previous version, which the broker keeps running.
            return await _describe_or_fall_back(self.ctx, resource, status)
        if stored is None or stored.uid != resource.uid:
            return None
        was_edit_rejected = self._entry and self._entry.is_stalled
        if was_edit_rejected:
            # The broker still runs the previous version, so keep reporting those runs.
            return plan.with_runs(resource, dict(resource.status), stored, now)
        return None


def _retry_cycles(ctx: Context, namespace: str) -> None:
    """Queue the schedulers that closed a cycle, because one commit can reverse a dependency."""
    for key in [key for key in ctx.registry.in_cycles if key.namespace == namespace]:
        ctx.registry.in_cycles.remove(key)
        ctx.queue.add(key)


async def _describe_or_fall_back(
    ctx: Context, resource: model.Resource, status: dict[str, Any]
) -> dict[str, Any]:
    """Return the final status of a scheduler whose spec was just accepted or rejected.

    An accepted spec gets the schedule's description and warnings. After a rejected edit, the broker
    keeps running the previous version, so the status reports that version's runs. `spec.suspend` is
    still applied to the previous version, so that the user can pause it. If the broker is
    unreachable or has no previous version, the status is returned unchanged.
    """
    if conditions.is_true(status, Condition.READY):
        return await _describe(ctx, resource, status)
    reason = conditions.reason_of(status, Condition.READY)
    unreachable = reason in (Reason.BROKER_NOT_READY, Reason.BROKER_DENIED)
    has_previous_version = "appliedHash" in status
    if unreachable or not has_previous_version:
        return status
    if reason == Reason.CRON_JOB_ACTIVE:
        return status  # The previous version must stay suspended too.
    return await _sync_previous(ctx, resource, status)


async def _describe(
    ctx: Context, resource: model.Resource, status: dict[str, Any]
) -> dict[str, Any]:
    """Return the status with the broker's description of the schedule, and the current warnings."""
    operator_warnings = _operator_warnings(ctx, resource)
    # Always refresh a status that has warnings, because a warning can expire without an edit. An
    # example is the warning about an upcoming daylight saving change.
    has_warnings = "warnings" in status or bool(operator_warnings)
    is_current = plan.is_applied(resource) and "description" in status and not has_warnings
    if is_current:
        return status
    if "description" in ctx.statuses.undeclared(resource.key.kind):
        return status  # The installed CRD is outdated, and would drop the field.
    schedule = definitions.scheduler_request(resource, ctx.settings.manager).scheduler.spec.schedule
    bare_status = {
        name: value for name, value in status.items() if name not in ("description", "warnings")
    }
    try:
        preview = await ctx.preview(resource.key.namespace, schedule)
    except errors.AnvilError as error:
        ctx.log.info("broker_silent", namespace=resource.key.namespace, error=str(error))
        # The old description and warnings are still right only if the spec has not changed.
        return status if plan.is_applied(resource) else bare_status
    new_status = dict(bare_status)
    new_status["description"] = preview.description[: conditions.MAX_MESSAGE]
    warnings = [*preview.warnings, *operator_warnings]
    if warnings:
        new_status["warnings"] = [
            warning[: conditions.MAX_MESSAGE] for warning in warnings[:MAX_WARNINGS]
        ]
    return new_status


def _operator_warnings(ctx: Context, resource: model.Resource) -> list[str]:
    """Return the warnings about a scheduler's pod's dry run and its spec."""
    warnings = []
    pod_warning = ctx.registry.dry_run(resource.key).warning
    if pod_warning:
        warnings.append(pod_warning)
    templates = ctx.registry.outlines[resource.key.namespace]
    return [*warnings, *pitfalls.warnings(model.JOB_SCHEDULER, resource.spec, templates)]


async def _sync_previous(
    ctx: Context, resource: model.Resource, status: dict[str, Any]
) -> dict[str, Any]:
    """Apply `spec.suspend` to the scheduler's previous generation, and return the updated status.

    After an edit is rejected, the broker keeps running the previous generation, and the user must
    still be able to pause it. The status gets that generation's number and runs. It is returned
    unchanged if the broker has no earlier generation of this resource.
    """
    namespace = resource.key.namespace
    suspend = bool(resource.spec.get("suspend"))
    get = pb.GetSchedulerRequest(name=resource.key.name)
    try:
        get_response = await ctx.brokers.call(namespace, Admin.get_scheduler, get)
        stored = get_response.scheduler
        if stored.owner.uid != resource.uid or stored.owner.generation >= resource.generation:
            return status
        if stored.spec.suspended != suspend or stored.owner.restored:
            stored.spec.suspended = suspend
            upsert = pb.UpsertSchedulerRequest(scheduler=stored)
            response = await ctx.brokers.call(namespace, Admin.upsert_scheduler, upsert)
            await tick_warnings.post(ctx, resource, response.warnings)
            stored = response.scheduler
    except errors.NotFound, errors.InvalidArgument:
        # The previous generation is gone or has become invalid too, so it cannot create runs.
        return status
    state = "suspended" if suspend else "still running"
    status = _with_message_suffix(status, f" (generation {stored.owner.generation} is {state})")
    now = ctx.clock.wall_ms()
    status = plan.with_condition(resource, status, view.suspended(resource), now)
    return plan.with_runs(resource, status, plan.stored_of(stored), now)


async def _suspend_restored_copy(ctx: Context, resource: model.Resource) -> bool:
    """Suspend a resource's restored copy, and return whether it has one that is now suspended.

    A copy that only waited would later catch up on the ticks of the suspension (rule 8.9).
    """
    key = resource.key
    get = pb.GetSchedulerRequest(name=key.name)
    try:
        get_response = await ctx.brokers.call(key.namespace, Admin.get_scheduler, get)
        stored = get_response.scheduler
        owner = stored.owner
        if not owner.restored or model.Key(owner.kind, owner.namespace, owner.name) != key:
            return False
        if not stored.spec.suspended:
            stored.spec.suspended = True
            upsert = pb.UpsertSchedulerRequest(scheduler=stored)
            response = await ctx.brokers.call(key.namespace, Admin.upsert_scheduler, upsert)
            await tick_warnings.post(ctx, resource, response.warnings)
    except errors.NotFound:
        return False
    except errors.AnvilError as error:
        # The status must still say why the resource was not applied. The next resync tries again.
        ctx.log.info("broker_silent", namespace=key.namespace, error=str(error))
        return False
    return True


def _with_message_suffix(status: dict[str, Any], suffix: str) -> dict[str, Any]:
    """Return the status with `suffix` added to its non-empty Ready and Stalled messages."""
    updated = []
    for condition in status["conditions"]:
        if condition["type"] in (Condition.READY, Condition.STALLED) and condition["message"]:
            updated.append(condition | {"message": condition["message"] + suffix})
        else:
            updated.append(condition)
    return status | {"conditions": updated}
