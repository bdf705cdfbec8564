"""Controller for FlowRun resources."""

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

FINALIZE_TIMEOUT_MS: Final = 600_000
"""Maximum time that deletion waits for an unresponsive broker."""
FIRST_WAIT_S: Final = 5.0
MAX_WAIT_S: Final = 60.0


async def reconcile(ctx: Context, key: model.Key, resource: model.Resource | None) -> None:
    """Submit, update or expire a FlowRun. If `resource` is None, read it from the API server."""
    polled = ctx.registry.flows.pop(key, None)
    # After polling the broker, fetch the FlowRun again, because the copy from the watch event may be stale.
    current = resource if resource is not None and polled is None else await observe.resource(ctx.kube, key)
    if current is None:
        ctx.registry.forget(key)
        return
    ctx.remember(current)
    if current.deleting:
        return
    if polled is not None and polled.id == plan.flow_id(current) and not plan.is_finished(current):
        now = ctx.clock.wall_ms()
        status = plan.waiting(current, polled.error, now) if polled.error else plan.polled(current, polled.summary, now)
        await _write(ctx, current, status)
        return
    broker = await ctx.broker(key.namespace)
    template = await ctx.template(key.namespace, current.spec["templateRef"]["name"])
    step = plan.decide(current, broker, template, ctx.clock.wall_ms())
    if step.needs_broker:
        ctx.needs_broker(key.namespace)
    if step.status is not None:
        written = await _write(ctx, current, step.status)
        current = msgspec.structs.replace(current, status=step.status)
        if not written:
            return
    if step.submit:
        await _submit(ctx, current)
    elif step.expires_ms is not None:
        await _expire(ctx, current, step.expires_ms)


async def finalize(ctx: Context, resource: model.Resource) -> None:
    """Cancel a deleted FlowRun's flow, retrying until FINALIZE_TIMEOUT_MS after the deletion."""
    deadline = (conditions.parse_ms(resource.deleted) or ctx.clock.wall_ms()) + FINALIZE_TIMEOUT_MS
    wait_s, reported = FIRST_WAIT_S, False
    while True:
        try:
            # The flow may have been submitted after this event was sent.
            live = await observe.resource(ctx.kube, resource.key)
            if live is None or live.uid != resource.uid:
                return
            resource = live
            if await _can_skip_cancellation(ctx, resource) or await _try_cancel(ctx, resource):
                return
            cause = "cannot cancel the flow because the broker is not responding"
        except KubeError as error:
            cause = str(error)
        if ctx.clock.wall_ms() >= deadline:
            message = "the flow was not cancelled because the broker did not respond for 10 minutes"
            await ctx.events.post(resource, "BrokerUnavailable", message, warning=True)
            return
        if not reported:
            reported = True
            await _report_deleting(ctx, resource, cause)
        await ctx.clock.sleep(wait_s * random.uniform(0.8, 1.2))
        wait_s = min(wait_s * 2, MAX_WAIT_S)


async def cancel_once(ctx: Context, resource: model.Resource) -> None:
    """Try once to cancel the flow of a FlowRun that was deleted without a finalizer."""
    if not await _can_skip_cancellation(ctx, resource):
        await _try_cancel(ctx, resource)


async def _can_skip_cancellation(ctx: Context, resource: model.Resource) -> bool:
    """Return whether there is no flow to cancel, or no running broker to cancel it."""
    if not plan.needs_cancellation(resource):
        return True
    if not plan.flow_id(resource) and "submitTime" not in resource.status:
        return True
    namespace = resource.key.namespace
    if not await observe.namespace_is_active(ctx.kube, namespace):
        return True
    broker = await ctx.broker(namespace)
    return broker.state in (BrokerState.MISSING, BrokerState.SUSPENDED)


async def _try_cancel(ctx: Context, resource: model.Resource) -> bool:
    """Try to cancel the flow. Return True if it was cancelled or does not exist."""
    try:
        flow_id = plan.flow_id(resource) or await _run(ctx, resource)
        request = definitions.cancel_request(flow_id, resource.key)
        await ctx.brokers.call(resource.key.namespace, "CancelFlow", lambda admin: admin.cancel_flow(request))
    except errors.NotFound:
        return True
    except (errors.AnvilError, model.Malformed) as error:
        # A permanently rejected run never created a flow.
        return isinstance(error, model.Malformed) or _is_rejection(error)
    return True


def _is_rejection(error: errors.AnvilError) -> bool:
    transient = (Reason.BROKER_NOT_READY, Reason.BROKER_DENIED)
    return verdicts.from_error(error).reason not in transient


async def _report_deleting(ctx: Context, resource: model.Resource, cause: str) -> None:
    status = plan.deleting(resource, cause, ctx.clock.wall_ms())
    try:
        await _write(ctx, resource, status)
    except KubeError as error:
        ctx.log.info("status_not_written", name=resource.key.name, error=str(error))


async def _submit(ctx: Context, resource: model.Resource) -> None:
    """Submit the flow and record the outcome in the status."""
    try:
        flow_id = await _run(ctx, resource)
    except model.Malformed as error:
        status = plan.rejected(resource, Verdict(Reason.INVALID_SPEC, str(error)), ctx.clock.wall_ms())
    except errors.AnvilError as error:
        verdict = verdicts.from_error(error)
        if verdict.reason in (Reason.BROKER_NOT_READY, Reason.TEMPLATE_NOT_READY):
            ctx.retry_resync(resource.key.namespace)
        status = plan.rejected(resource, verdict, ctx.clock.wall_ms())
    else:
        ctx.reset_resync_backoff(resource.key.namespace)
        status = plan.submitted(resource, flow_id, ctx.clock.wall_ms())
    await _write(ctx, resource, status)


async def _run(ctx: Context, resource: model.Resource) -> str:
    """Start the flow and return its ID. The UID is the idempotency key, so a retry returns the same flow."""
    request = definitions.run_request(resource, str(resource.status.get("templateHash", "")))
    response = await ctx.brokers.call(
        resource.key.namespace, "RunFlowTemplate", lambda admin: admin.run_flow_template(request)
    )
    return str(response.flow_id)


async def _expire(ctx: Context, resource: model.Resource, expires_ms: int) -> None:
    left_ms = expires_ms - ctx.clock.wall_ms()
    if left_ms > 0:
        ctx.queue.add(resource.key, left_ms / 1_000)
    elif plan.is_kept_in_git(resource):
        message = (
            "the FlowRun is kept because Argo CD would recreate it and run it again; remove it from Git to delete it"
        )
        await ctx.events.post(resource, "TTLIgnored", message)
    else:
        await ctx.kube.delete(resource.key.kind, resource.key.namespace, resource.key.name, resource.uid)


async def _write(ctx: Context, resource: model.Resource, status: dict[str, Any]) -> bool:
    if definition.same(status, resource.status, times=True):
        return True
    written = await ctx.write_status(resource, status)
    if written and plan.is_finished(msgspec.structs.replace(resource, status=status)):
        # Status writes do not trigger reconciliation, so requeue the run to start its TTL timer.
        ctx.queue.add(resource.key)
    return written
