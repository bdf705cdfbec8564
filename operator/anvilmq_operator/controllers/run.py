"""FlowRun: start its flow once, follow it to its end, and cancel it when the resource is deleted."""

from __future__ import annotations

import random
from typing import Any, Final

import msgspec

from anvilmq import errors
from anvilmq_operator import conditions, definitions, model
from anvilmq_operator.clients import observe
from anvilmq_operator.controllers.context import Context
from anvilmq_operator.errors import KubeError
from anvilmq_operator.plan import definition, verdicts
from anvilmq_operator.plan import run as plan
from anvilmq_operator.plan.verdicts import Verdict
from anvilmq_operator.plan.view import BrokerState
from anvilmq_operator.reasons import Reason

LET_GO_MS: Final = 600_000
"""How long a deletion waits for a broker that does not answer."""
FIRST_WAIT_S: Final = 5.0
LAST_WAIT_S: Final = 60.0


async def reconcile(ctx: Context, key: model.Key, resource: model.Resource | None) -> None:
    """Take a run one step further. resource: as the event brought it, None = read it. Raises KubeError."""
    followed = ctx.registry.flows.pop(key, None)
    # What was looked up may be about an object that an event no longer shows as it is.
    found = resource if resource is not None and followed is None else await observe.resource(ctx.kube, key)
    if found is None:
        ctx.registry.forget(key)
        return
    ctx.see(found)
    if found.deleting:
        return
    if followed is not None and followed.id == plan.flow_id(found) and not plan.is_ended(found):
        await _write(ctx, found, plan.followed(found, followed.summary, ctx.clock.wall_ms()))
        return
    broker = await ctx.broker(key.namespace)
    template = await ctx.template(key.namespace, found.spec["templateRef"]["name"])
    step = plan.decide(found, broker, template, ctx.clock.wall_ms())
    if step.needs_broker:
        ctx.needs_broker(key.namespace)
    if step.status is not None:
        written = await _write(ctx, found, step.status)
        found = msgspec.structs.replace(found, status=step.status)
        if not written:
            return
    if step.submit:
        await _submit(ctx, found)
    elif step.expires_ms is not None:
        await _expire(ctx, found, step.expires_ms)


async def let_go(ctx: Context, resource: model.Resource) -> None:
    """Cancel the flow of a run that is being deleted. Returns when the object may go: at once, or within 600 s."""
    deadline = (conditions.parse_ms(resource.deleted) or ctx.clock.wall_ms()) + LET_GO_MS
    wait_s, told = FIRST_WAIT_S, False
    while True:
        try:
            # The event may be older than the start of the flow.
            live = await observe.resource(ctx.kube, resource.key)
            if live is None or live.uid != resource.uid:
                return
            resource = live
            if await _is_free(ctx, resource) or await _cancelled(ctx, resource):
                return
            why = "cannot cancel the flow because the broker is not responding"
        except KubeError as error:
            why = str(error)
        if ctx.clock.wall_ms() >= deadline:
            message = "the flow was not cancelled because the broker did not respond for 10 minutes"
            await ctx.events.post(resource, "BrokerUnavailable", message, warning=True)
            return
        if not told:
            told = True
            await _tell(ctx, resource, why)
        await ctx.clock.sleep(wait_s * random.uniform(0.8, 1.2))
        wait_s = min(wait_s * 2, LAST_WAIT_S)


async def cancel_once(ctx: Context, resource: model.Resource) -> None:
    """Best effort, where no finalizer may be held: the object is gone already. Raises KubeError."""
    if not await _is_free(ctx, resource):
        await _cancelled(ctx, resource)


async def _is_free(ctx: Context, resource: model.Resource) -> bool:
    """Whether there is nothing to cancel, or nobody who could. Raises KubeError."""
    if not plan.holds_on(resource):
        return True
    if not plan.flow_id(resource) and "submitTime" not in resource.status:
        return True
    namespace = resource.key.namespace
    if not await observe.namespace_lives(ctx.kube, namespace):
        return True
    broker = await ctx.broker(namespace)
    return broker.state in (BrokerState.MISSING, BrokerState.SUSPENDED)


async def _cancelled(ctx: Context, resource: model.Resource) -> bool:
    """Whether the flow is cancelled, or there is none."""
    try:
        flow_id = plan.flow_id(resource) or await _run(ctx, resource)
        request = definitions.cancel_request(flow_id, resource.key)
        await ctx.brokers.call(resource.key.namespace, "CancelFlow", lambda admin: admin.cancel_flow(request))
    except errors.NotFound:
        return True
    except (errors.AnvilError, model.Malformed) as error:
        # What was refused for good was never started.
        return isinstance(error, model.Malformed) or _is_refusal(error)
    return True


def _is_refusal(error: errors.AnvilError) -> bool:
    waits = (Reason.BROKER_NOT_READY, Reason.BROKER_DENIED)
    return verdicts.of_error(error).reason not in waits


async def _tell(ctx: Context, resource: model.Resource, why: str) -> None:
    status = plan.deleting(resource, why, ctx.clock.wall_ms())
    try:
        await _write(ctx, resource, status)
    except KubeError as error:
        ctx.log.info("status_not_written", name=resource.key.name, error=str(error))


async def _submit(ctx: Context, resource: model.Resource) -> None:
    """Start the flow, or learn the id of the one that was started. Raises KubeError."""
    try:
        flow_id = await _run(ctx, resource)
    except model.Malformed as error:
        status = plan.refused(resource, Verdict(Reason.INVALID_SPEC, str(error)), ctx.clock.wall_ms())
    except errors.AnvilError as error:
        verdict = verdicts.of_error(error)
        if verdict.reason in (Reason.BROKER_NOT_READY, Reason.TEMPLATE_NOT_READY):
            ctx.retry_round(resource.key.namespace)
        status = plan.refused(resource, verdict, ctx.clock.wall_ms())
    else:
        ctx.answered(resource.key.namespace)
        status = plan.submitted(resource, flow_id, ctx.clock.wall_ms())
    await _write(ctx, resource, status)


async def _run(ctx: Context, resource: model.Resource) -> str:
    """The id of the run's flow: the uid is the key, so a repeat finds the first one. Raises AnvilError, Malformed."""
    request = definitions.run_request(resource, str(resource.status.get("templateHash", "")))
    answer = await ctx.brokers.call(
        resource.key.namespace, "RunFlowTemplate", lambda admin: admin.run_flow_template(request)
    )
    return str(answer.flow_id)


async def _expire(ctx: Context, resource: model.Resource, expires_ms: int) -> None:
    left_ms = expires_ms - ctx.clock.wall_ms()
    if left_ms > 0:
        ctx.queue.add(resource.key, left_ms / 1_000)
    else:
        await ctx.kube.delete(resource.key.kind, resource.key.namespace, resource.key.name, resource.uid)


async def _write(ctx: Context, resource: model.Resource, status: dict[str, Any]) -> bool:
    if definition.same(status, resource.status, times=True):
        return True
    written = await ctx.write_status(resource, status)
    if written and plan.is_ended(msgspec.structs.replace(resource, status=status)):
        # No handler is called for a status: this is where its time to live begins.
        ctx.queue.add(resource.key)
    return written
