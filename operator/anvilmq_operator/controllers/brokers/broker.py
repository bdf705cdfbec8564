"""Controller for Broker resources."""

from typing import Final

from anvilmq_operator import model
from anvilmq_operator.clients import kube, observe
from anvilmq_operator.controllers.brokers import actions, checks, preparation, reporting
from anvilmq_operator.controllers.brokers.reconciliation import Reconciliation
from anvilmq_operator.controllers.context import Context
from anvilmq_operator.errors import KubeError
from anvilmq_operator.plan import view
from anvilmq_operator.plan.brokers import broker as plan
from anvilmq_operator.plan.brokers import broker_status
from anvilmq_operator.plan.diagnoses import Diagnosis
from anvilmq_operator.plan.upgrades import image_changes
from anvilmq_operator.reasons import Reason

MAX_PASSES: Final = 3
"""Maximum number of observe-and-apply passes per reconciliation. The next one does the rest."""


async def reconcile(ctx: Context, key: model.Key) -> None:
    """Create or update the Broker's objects and write its status. Raises KubeError or AnvilError.

    When the operator's default image changes, Brokers are upgraded a few at a time. If this Broker
    cannot be reconciled, `set_blocked` lets the other Brokers be upgraded without waiting for it.
    """
    # Use the lane of API requests that is reserved for Brokers, which other kinds cannot fill.
    with kube.broker_lane():
        resource = await observe.resource(ctx.kube, key)
        if resource is None:
            await handle_deleted(ctx, key.namespace)
            return
        ctx.remember(resource)
        if resource.deleting or not await observe.namespace_is_active(ctx.kube, key.namespace):
            ctx.upgrades.set_blocked(key.namespace)
            return
        if resource.is_paused:
            await reporting.write(ctx, resource, view.paused_status(resource, ctx.clock.wall_ms()))
            return
        try:
            spec = model.broker_spec(resource.spec, ctx.settings.broker_defaults, key.namespace)
        except model.Malformed as error:
            ctx.upgrades.set_blocked(key.namespace)
            diagnosis = Diagnosis(Reason.INVALID_SPEC, str(error))
            await reporting.write(
                ctx, resource, broker_status.stalled(resource, diagnosis, ctx.clock.wall_ms())
            )
            return
        try:
            await _run(Reconciliation(ctx, resource, spec))
        except KubeError as error:
            if error.is_denied:
                ctx.upgrades.set_blocked(key.namespace)
                diagnosis = Diagnosis(Reason.REQUEST_DENIED, error.message)
                await reporting.write(
                    ctx, resource, broker_status.stalled(resource, diagnosis, ctx.clock.wall_ms())
                )
            raise


async def handle_deleted(ctx: Context, namespace: str) -> None:
    """Clear a deleted Broker's cached state, and schedule a replacement if one is still needed."""
    ctx.registry.forget_broker(namespace)
    ctx.upgrades.forget(namespace)
    ctx.slow_calls.forget(namespace)
    ctx.expansion_rejected.pop(namespace, None)
    ctx.applied.pop(namespace, None)
    ctx.note_quota_outage(namespace, None)
    ctx.broker_backoff.forget(namespace)
    await ctx.brokers.forget(namespace)
    if ctx.registry.wants_broker(namespace):
        ctx.needs_broker(namespace)


async def _run(state: Reconciliation) -> None:
    """Bring the Broker's objects in line with its spec, then report the result in its status."""
    observed = None
    upgrade = None  # The image to use and the state of its upgrade, as the first pass decides.
    acted = False
    # Each pass reads the objects and changes them. The loop ends early when a pass changes
    # nothing.
    for _ in range(MAX_PASSES):
        observed = await observe.broker(state.ctx.kube, state.resource, state.broker.spec)
        if (blocker := plan.blocked(observed)) is not None:
            await reporting.report_blocked(state, blocker)
            return
        if upgrade is None:
            observed, upgrade = await preparation.prepare(state, observed)
        # Change nothing while the pre-upgrade backup runs, because a pod restart would abort
        # it. However, if the pod does not have the backup location from `spec.backup` yet,
        # continue, because the pod needs that update to make the backup.
        spec = state.broker.spec
        if upgrade.is_backing_up and image_changes.has_backup_location(observed, spec):
            break
        # Ask the running broker to validate `spec.backup`, on the first pass only. If it is
        # invalid, change nothing, because a new pod could not start with it.
        is_first_pass = not acted
        if is_first_pass and await checks.rejects_backup_settings(state, observed):
            if upgrade.is_backing_up:
                state.ctx.upgrades.backups.fail(
                    state.namespace, "the previous image rejects spec.backup"
                )
            break
        acted = await actions.act(state, observed)
        if not acted:
            break
    assert observed is not None
    assert upgrade is not None
    await reporting.report(state, observed, upgrade, acted=acted)
