"""JobScheduler and FlowTemplate: compare with the broker, send what differs, say how it stands; and take away."""

from __future__ import annotations

from typing import Any, Final

from anvilmq import errors
from anvilmq.manifests.specs import TemplateSpec
from anvilmq_operator import definitions, model
from anvilmq_operator.clients import observe
from anvilmq_operator.controllers.context import Context
from anvilmq_operator.controllers.registry import Removal, has_drifted
from anvilmq_operator.plan import definition as plan
from anvilmq_operator.plan import verdicts
from anvilmq_operator.plan.definition import Stored
from anvilmq_operator.plan.verdicts import Verdict
from anvilmq_operator.plan.view import BrokerState, BrokerView
from anvilmq_operator.reasons import Reason
from anvilmq_proto.v1 import (
    flow_template_service_pb2,
    scheduler_service_pb2,
    system_service_pb2,
    types_pb2,
)

REMOVAL_TRIES: Final = 4
"""Calls for a definition whose resource is gone; after that the sweep takes it."""


async def reconcile(ctx: Context, key: model.Key, resource: model.Resource | None) -> None:
    """Make the broker hold a definition. resource: as the event brought it, None = read it. Raises KubeError."""
    listed = key in ctx.registry.stored
    stored = ctx.registry.stored.pop(key, None)
    found = resource or await observe.resource(ctx.kube, key)
    if found is None:
        ctx.registry.forget(key)
        return
    ctx.see(found)
    entry = ctx.registry.entries[key]
    broker = await ctx.broker(key.namespace)
    template = None
    if (flow := found.spec.get("flow")) is not None:
        template = await ctx.template(key.namespace, flow["templateRef"]["name"])
    drifted = listed and has_drifted(entry, stored)
    if drifted:
        ctx.telemetry.drift.labels(key.kind, "upsert").inc()
    refused = ctx.registry.refused.get(key)
    now = ctx.clock.wall_ms()
    step = plan.decide(found, broker, template, stored, refused, now, drifted=drifted)
    if step.needs_broker:
        ctx.needs_broker(key.namespace)
    status = await _send(ctx, found, broker) if step.send else step.status
    if status is not None and not plan.same(status, found.status, times=listed or step.send):
        await ctx.write_status(found, status)


async def remove(ctx: Context, key: model.Key) -> None:
    """Take the definition of a resource that is gone out of the broker, or its owner off it. Raises KubeError."""
    removal = ctx.registry.removals.get(key)
    if removal is None:
        return
    resource = removal.resource
    broker = await ctx.broker(resource.key.namespace)
    if broker.state is BrokerState.READY:
        try:
            await take_away(
                ctx, resource.key.namespace, resource.key, definitions.owner(resource, ctx.settings.manager)
            )
        except errors.AnvilError as error:
            ctx.log.info("removal_failed", kind=resource.key.kind, name=resource.key.name, error=str(error))
        else:
            ctx.registry.removals.pop(key, None)
            return
    tries = removal.tries + 1
    if tries < REMOVAL_TRIES and broker.state is not BrokerState.MISSING:
        ctx.registry.removals[key] = Removal(resource, tries)
        ctx.queue.add(key, 2.0**tries)
        return
    ctx.registry.removals.pop(key, None)
    if broker.state is not BrokerState.MISSING:
        await ctx.events.post(
            resource, "DeferredToSweep", "the broker is unavailable; cleanup will resume when it recovers", warning=True
        )


async def take_away(ctx: Context, namespace: str, key: model.Key, owner: types_pb2.Owner) -> None:
    """Delete the definition of that owner, or release it if it is to be retained. Absent = done. Raises AnvilError."""
    if owner.retain:
        release = system_service_pb2.ReleaseDefinitionRequest(
            type=definitions.TYPES[key.kind], name=key.name, owner=owner
        )
        await ctx.brokers.call(namespace, "ReleaseDefinition", lambda admin: admin.release_definition(release))
    elif key.kind == model.JOB_SCHEDULER:
        scheduler = scheduler_service_pb2.DeleteSchedulerRequest(name=key.name, owner=owner, allow_missing=True)
        await ctx.brokers.call(namespace, "DeleteScheduler", lambda admin: admin.delete_scheduler(scheduler))
    else:
        template = flow_template_service_pb2.DeleteFlowTemplateRequest(name=key.name, owner=owner, allow_missing=True)
        await ctx.brokers.call(namespace, "DeleteFlowTemplate", lambda admin: admin.delete_flow_template(template))


async def _send(ctx: Context, resource: model.Resource, broker: BrokerView) -> dict[str, Any] | None:
    """The status that the broker's answer gives; None = leave it."""
    now = ctx.clock.wall_ms()
    try:
        stored = await _upsert(ctx, resource)
    except model.Malformed as error:
        return plan.failed(resource, Verdict(Reason.INVALID_SPEC, str(error)), now)
    except errors.AnvilError as error:
        return _refused(ctx, resource, broker, _verdict(resource, error))
    ctx.answered(resource.key.namespace)
    if stored is None:
        return None
    ctx.registry.refused.pop(resource.key, None)
    return plan.applied(resource, stored, ctx.clock.wall_ms())


def _verdict(resource: model.Resource, error: errors.AnvilError) -> Verdict:
    """What an error means; of a template, with the name of the node that it is about: the broker counts children."""
    verdict = verdicts.of_error(error)
    if resource.key.kind != model.FLOW_TEMPLATE or not isinstance(error, errors.CallError):
        return verdict
    node = definitions.node_at_fault(model.parse(resource.spec, TemplateSpec).nodes, error.fields)
    return Verdict(verdict.reason, f"node {node}: {verdict.message}") if node else verdict


def _refused(ctx: Context, resource: model.Resource, broker: BrokerView, verdict: Verdict) -> dict[str, Any] | None:
    now = ctx.clock.wall_ms()
    if verdict.is_final:
        ctx.registry.refused[resource.key] = plan.refusal(resource, broker)
        return plan.failed(resource, verdict, now)
    if verdict.reason is Reason.BROKER_NOT_READY:
        # One look at the namespace's broker for all that wait, not one for each of them.
        ctx.retry_round(resource.key.namespace)
    # What the broker holds already is not called unready for an outage.
    return None if plan.holds(resource) else plan.failed(resource, verdict, now)


async def _upsert(ctx: Context, resource: model.Resource) -> Stored | None:
    """What the broker holds now; None when it knows a later generation. Raises AnvilError, model.Malformed."""
    manager, namespace = ctx.settings.manager, resource.key.namespace
    if resource.key.kind == model.JOB_SCHEDULER:
        request = definitions.scheduler_request(resource, manager)
        answer = await ctx.brokers.call(namespace, "UpsertScheduler", lambda admin: admin.upsert_scheduler(request))
        stored = plan.stored_of(answer.scheduler)
        outcome = answer.outcome
    else:
        template = definitions.template_request(resource, manager)
        done = await ctx.brokers.call(
            namespace, "UpsertFlowTemplate", lambda admin: admin.upsert_flow_template(template)
        )
        stored = Stored(done.template.owner.uid, done.template.owner.generation, done.template.owner.spec_hash)
        outcome = done.outcome
    return None if outcome == types_pb2.UPSERT_OUTCOME_STALE_GENERATION else stored
