"""Controller for JobScheduler, FlowTemplate and Queue resources."""

from typing import Any, Final

from anvilmq import errors
from anvilmq.admin import Admin
from anvilmq_operator import definitions, model
from anvilmq_operator.clients import observe
from anvilmq_operator.controllers.context import HANDLERS, Context
from anvilmq_operator.controllers.definitions.base import Kind
from anvilmq_operator.controllers.definitions.kinds import KINDS
from anvilmq_operator.controllers.pools.managed_pool import OWNER_KINDS, PoolTaken
from anvilmq_operator.controllers.registry import Removal, has_drifted
from anvilmq_operator.errors import KubeError
from anvilmq_operator.plan.definitions import definition as plan
from anvilmq_operator.plan.diagnoses import Diagnosis
from anvilmq_operator.plan.view import BrokerState
from anvilmq_operator.reasons import Reason
from anvilmq_pods.handlers import MANAGED_POOL
from anvilmq_proto.v1 import (
    system_service_pb2,
    types_pb2,
)

MAX_REMOVAL_ATTEMPTS: Final = 4
"""After this many failed attempts to remove a definition, it is left for the periodic resync."""


async def reconcile(ctx: Context, key: model.Key, resource: model.Resource | None) -> None:
    """Sync a definition to the broker and update its status. If `resource` is None, read it from
    the API server.
    """
    listed = key in ctx.registry.stored
    stored = ctx.registry.stored.pop(key, None)
    current = resource or await observe.resource(ctx.kube, key)
    if current is None:
        ctx.registry.forget(key)
        return
    ctx.remember(current)
    entry = ctx.registry.entries[key]
    broker = await ctx.broker(key.namespace)
    template = None
    if (flow := current.spec.get("flow")) is not None:
        template = await ctx.template(key.namespace, flow["templateRef"]["name"])
    if key not in ctx.registry.entries:
        return  # The resource was deleted during those reads, which queued its clean-up.
    drifted = listed and has_drifted(entry, stored)
    if drifted:
        ctx.telemetry.drift.labels(key.kind, "upsert").inc()
    rejected = ctx.registry.rejected.get(key)
    now = ctx.clock.wall_ms()
    is_outdated = ctx.registry.may_be_outdated(key)
    step = plan.decide(
        current, broker, template, stored, rejected, now, drifted=drifted or is_outdated
    )
    if step.needs_broker:
        ctx.needs_broker(key.namespace)
    kind = KINDS[key.kind](ctx, current, broker)
    status = await kind.complete_status(await _send(kind) if step.send else step.status, stored)
    if status is None and plan.is_applied(current):
        status = dict(current.status)
    if status is not None and not current.is_paused:
        status = plan.with_outage(current, broker, status, ctx.clock.wall_ms())
    if status is not None and not plan.same(status, current.status, times=listed or step.send):
        await ctx.write_status(current, status)


async def remove(ctx: Context, key: model.Key) -> None:
    """Clean up the broker's copy of a deleted resource, scheduling a retry on failure."""
    removal = ctx.registry.removals[key]
    resource = removal.resource
    broker = await ctx.broker(resource.key.namespace)
    message = "the broker is unavailable; cleanup will resume when it recovers"
    if broker.state is BrokerState.READY:
        try:
            await delete_or_release(
                ctx,
                resource.key,
                definitions.stored_name(resource),
                definitions.owner(resource, ctx.settings.manager),
            )
        except errors.AnvilError as error:
            ctx.log.info(
                "removal_failed", kind=resource.key.kind, name=resource.key.name, error=str(error)
            )
            if isinstance(error, errors.TemplateInUse):
                message = (
                    "a scheduler still uses the template, so the broker keeps it; "
                    "apply the template again, or delete or edit that scheduler"
                )
        else:
            ctx.registry.removals.pop(key, None)
            # A renamed resource may have arrived before its definition was free.
            for entry in ctx.registry.of(resource.key.namespace, resource.key.kind):
                if entry.reason == Reason.NAME_CONFLICT:
                    ctx.queue.add(entry.key)
            if plan.has_handlers(resource):
                ctx.queue.add(model.Key(HANDLERS, resource.key.namespace, ""))
            return
    tries = removal.tries + 1
    if tries < MAX_REMOVAL_ATTEMPTS and broker.state is not BrokerState.MISSING:
        ctx.registry.removals[key] = Removal(resource, tries)
        ctx.queue.add(key, 2.0**tries)
        return
    ctx.registry.removals.pop(key, None)
    if broker.state is not BrokerState.MISSING:
        await ctx.events.post(resource, "DeferredToSweep", message, warning=True)


async def delete_or_release(
    ctx: Context, key: model.Key, name: str, owner: types_pb2.Owner
) -> None:
    """Delete the definition from the broker, if it exists. Raises AnvilError.

    If the deletion policy is Retain, keep the definition and only clear its owner.
    """
    namespace = key.namespace
    if owner.retain:
        release = system_service_pb2.ReleaseDefinitionRequest(
            type=definitions.TYPES[key.kind], name=name, owner=owner
        )
        await ctx.brokers.call(namespace, Admin.release_definition, release)
        if key.kind == model.QUEUE:
            # The Broker's status names the queue if it stays paused.
            ctx.registry.without_orphaned_pauses.discard(namespace)
            ctx.queue.add(model.broker_key(namespace))
    else:
        await KINDS[key.kind].delete(ctx, namespace, name, owner)
        if key.kind == model.FLOW_TEMPLATE:
            ctx.queue_dependents(key)


async def _send(kind: Kind) -> dict[str, Any] | None:
    """Send the definition to the broker. Return the new status, or None to keep the old one.

    The definition is also marked as sent in `registry.sent`. Without that mark, a definition that
    uses templates would be sent again at every resync, for the broker to validate it against them.
    """
    key = kind.resource.key
    sent = kind.ctx.registry.sent
    # Add the mark before the call. If a template changes during the call, `queue_dependents`
    # removes the mark, so the definition is sent again.
    sent.add(key)
    status = None
    try:
        status = await _upsert(kind)
    finally:
        if status is None:
            # The broker may not have received this version.
            sent.discard(key)
    return status


async def _upsert(kind: Kind) -> dict[str, Any] | None:
    """Validate a definition's pod and HTTP handlers, store it in the broker, and give the handlers
    to the runner.

    Return the resulting status, whether it reports success or failure, or None to leave the status
    unchanged.
    """
    ctx = kind.ctx
    resource = kind.resource
    now = ctx.clock.wall_ms()
    try:
        invalid, denial = await ctx.managed_pools.check(resource)
        invalid = invalid or plan.check_references(resource)
        if (problem := invalid or await kind.obstacle()) is not None:
            return _handle_apply_failure(kind, problem)
        # `denial` says why an admission policy refused a dry run of a handler's pod. Only warn,
        # because the policy can change.
        if denial:
            await ctx.events.post(resource, Reason.REQUEST_DENIED, denial, warning=True)
        # The `adopt` annotation lets the resource take over an unowned definition of the same name.
        # Data that was restored from another namespace still names its old owner, so clear that.
        if resource.adopts:
            await _release_from_other_namespace(ctx, resource)
        stored, outcome = await kind.upsert()
    except KubeError as error:
        if not (error.is_denied or error.is_too_large):
            raise
        return plan.failed(resource, Diagnosis(Reason.REQUEST_DENIED, error.message), now)
    except model.Malformed as error:
        return plan.failed(resource, Diagnosis(Reason.INVALID_SPEC, str(error)), now)
    except errors.AnvilError as error:
        return _handle_apply_failure(kind, kind.diagnosis(error))
    ctx.reset_resync_backoff(resource.key.namespace)
    if outcome == types_pb2.UPSERT_OUTCOME_STALE_GENERATION:
        return None  # The broker already has a newer generation.
    ctx.registry.rejected.pop(resource.key, None)
    if (problem := await _publish_handlers(ctx, resource)) is not None:
        return plan.failed(resource, problem, now)
    # A hazard is a problem that threatens a scheduler's next run, such as a refused pod. The status
    # reports it.
    return plan.applied(
        resource, ctx.registry.with_hazard(resource.key, stored), ctx.clock.wall_ms()
    )


async def _publish_handlers(ctx: Context, resource: model.Resource) -> Diagnosis | None:
    """Give the resource's handlers to the runner, so they apply to every run once it is Ready."""
    namespace = resource.key.namespace
    if resource.key.kind not in OWNER_KINDS or not ctx.managed_pools.is_used(namespace):
        return None
    try:
        await ctx.managed_pools.publish(resource)
    except PoolTaken as error:
        return Diagnosis(Reason.NAME_CONFLICT, str(error))
    except KubeError as error:
        if error.is_too_large:
            remedy = "move this resource to another namespace, or its handlers to a WorkerPool of your own"
            return Diagnosis(
                Reason.REQUEST_DENIED,
                f"WorkerPool {MANAGED_POOL} is full; {remedy} ({error.message})",
            )
        if not (error.is_denied or error.is_invalid):
            raise
        return Diagnosis(
            Reason.REQUEST_DENIED, f"cannot update WorkerPool {MANAGED_POOL}: {error.message}"
        )
    # A pool from an earlier import must stop serving the resource's queue.
    for entry in ctx.registry.of(namespace, model.WORKER_POOL):
        ctx.queue.add(entry.key, 1.0)
    return None


async def _release_from_other_namespace(ctx: Context, resource: model.Resource) -> None:
    """Let the resource adopt a definition whose owner is in the restored data's old namespace."""
    key, name = resource.key, definitions.stored_name(resource)
    if "appliedHash" in resource.status:
        return
    for stored in await ctx.brokers.definitions(key.namespace, owner_kind=key.kind):
        if stored.name == name and stored.owner.namespace != key.namespace:
            stored.owner.retain = True
            await delete_or_release(ctx, key, name, stored.owner)


def _handle_apply_failure(kind: Kind, diagnosis: Diagnosis) -> dict[str, Any] | None:
    """Handle a definition that could not be stored. Return its new status, or None to leave the
    status unchanged.
    """
    ctx = kind.ctx
    resource = kind.resource
    now = ctx.clock.wall_ms()
    if diagnosis.needs_user_action:
        # Remember the rejection if only an edit of this resource can fix it, so that resyncs do not
        # keep sending the same spec.
        if plan.needs_own_edit(resource, diagnosis):
            ctx.registry.rejected[resource.key] = plan.rejection(resource, kind.broker)
        return plan.failed(resource, diagnosis, now)
    # The failure is temporary, as when the broker is down.
    if diagnosis.reason in kind.resync_reasons:
        # Many resources can be waiting for the same cause, so retry them all with one resync.
        ctx.retry_resync(resource.key.namespace)
    # A nested template that does not exist is not an outage, so report it even if the definition
    # was applied before.
    is_template_not_ready = diagnosis.reason is Reason.TEMPLATE_NOT_READY
    if is_template_not_ready and ctx.registry.lacks_inner_template(resource.key):
        return plan.failed(resource, diagnosis, now)
    # A definition that is already applied stays Ready during a broker outage.
    return None if plan.is_applied(resource) else plan.failed(resource, diagnosis, now)
