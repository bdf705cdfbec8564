"""Creates a Broker in a namespace that needs one, unless that would replace a user's settings."""

from typing import Final

from anvilmq_operator import conditions, model
from anvilmq_operator.clients import kube, observe
from anvilmq_operator.controllers.context import Context
from anvilmq_operator.errors import KubeError
from anvilmq_operator.plan.runs import policy
from anvilmq_operator.plan.runs.run import recreated_by
from anvilmq_operator.render import names as n
from anvilmq_operator.render import tokens

_REBUILD_DELAYS: Final = 6
"""The number of ordinary delays for which a FlowRun from Git waits for the Broker of its sync."""
_DISABLED: Final = (
    "the namespace has no Broker, and default Brokers are turned off; create a Broker named default"
)
_WAS_CONFIGURED: Final = (
    "the namespace's Broker was deleted, and a default Broker would not have its settings; apply the Broker again, "
    "or apply one with an empty spec to accept the defaults"
)


async def ensure(ctx: Context, namespace: str) -> None:
    """Create a default Broker if one is still needed, or report why not. Raises KubeError."""
    if not ctx.registry.wants_broker(namespace):
        return
    with kube.broker_lane():
        if not await observe.namespace_is_active(ctx.kube, namespace):
            return
        resource = await observe.resource(ctx.kube, model.broker_key(namespace))
        if resource is not None:
            ctx.remember(resource)
            return
        if await _may_be_rebuilding(ctx, namespace):
            ctx.needs_broker(namespace)
            return
        missing_cause = await _create(ctx, namespace)
    if missing_cause and ctx.registry.require_broker(namespace, missing_cause):
        for entry in ctx.registry.of(namespace):
            ctx.queue.add(entry.key)


async def _may_be_rebuilding(ctx: Context, namespace: str) -> bool:
    """Return whether a sync may still bring a Broker whose backup would prevent a repeat."""
    settings = ctx.settings
    if not settings.implicit_brokers or settings.broker_defaults.backup:
        return False
    created_ms = []
    async for body in ctx.kube.list(model.FLOW_RUN, namespace):
        run = model.resource(model.FLOW_RUN, body)
        if recreated_by(run) or policy.keeps_outcome(run):
            created_ms.append(conditions.parse_ms(run.created) or 0)
    wait_ms = _REBUILD_DELAYS * settings.implicit_broker_seconds * 1_000
    return bool(created_ms) and abs(ctx.clock.wall_ms() - min(created_ms)) < wait_ms


async def _create(ctx: Context, namespace: str) -> str:
    """Return the reason if the Broker cannot be created."""
    if not ctx.settings.implicit_brokers:
        return _DISABLED
    has_backups = bool(ctx.settings.broker_defaults.backup)
    # It has no spec, so that a user's later server-side apply has no field conflicts.
    manifest = {
        "apiVersion": model.API_VERSION,
        "kind": model.BROKER,
        "metadata": {
            "name": model.BROKER_NAME,
            "namespace": namespace,
            "labels": {**ctx.settings.broker_defaults.common_labels, model.IMPLICIT: "true"},
            "annotations": {} if has_backups else {model.CREATED_WITHOUT_BACKUPS: "true"},
        },
    }
    try:
        if tokens.is_from_configured_broker(await ctx.kube.find("Secret", namespace, n.ADMIN)):
            return _WAS_CONFIGURED
        await ctx.kube.create(model.BROKER, manifest)
    except KubeError as error:
        if error.is_denied:
            return f"cannot create a default Broker: {error.message}"
        if not error.is_conflict:
            raise
    ctx.log.info("broker_made", namespace=namespace)
    return ""
