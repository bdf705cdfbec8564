"""Advances a Broker's restore and upgrade, which decide its image and defaults."""

import msgspec

from anvilmq_operator import model
from anvilmq_operator.clients import observe
from anvilmq_operator.conditions import DesiredCondition
from anvilmq_operator.controllers.brokers import broker_events
from anvilmq_operator.controllers.brokers.reconciliation import Reconciliation, effective
from anvilmq_operator.controllers.brokers.restores import Restorer
from anvilmq_operator.controllers.upgrades.turns import UpgradeStage
from anvilmq_operator.plan import view
from anvilmq_operator.plan.brokers import broker as plan
from anvilmq_operator.plan.upgrades import image_changes
from anvilmq_operator.reasons import Condition, Reason, Status


async def prepare(
    state: Reconciliation, observed: plan.Observed
) -> tuple[plan.Observed, UpgradeStage]:
    """Advance the restore and the upgrade, which decide what the Broker's objects should be.

    Each of them can write the Broker's status, so the observation is returned updated.
    """
    ctx = state.ctx
    observed = await _use_defaults(state, ctx.upgrades.applied_defaults(observed), observed)
    state.restorer = Restorer(ctx, state.resource, state.broker, state.with_image)
    await state.restorer.advance(observed)
    state.resource = state.restorer.resource
    observed = msgspec.structs.replace(observed, broker=state.resource)
    step = await _choose_image(state, observed)
    observed = await _use_defaults(state, step.defaults, observed)
    state.broker = state.with_image(step.image)
    observed = msgspec.structs.replace(observed, broker=state.resource)
    return observed, step


async def _use_defaults(
    state: Reconciliation, defaults: model.BrokerDefaults, observed: plan.Observed
) -> plan.Observed:
    """Render the Broker from these defaults, and return the observation that goes with them."""
    if defaults == state.broker.defaults:
        return observed
    spec = model.broker_spec(state.resource.spec, defaults, state.namespace)
    state.broker = effective(state.ctx, spec, defaults)
    return await observe.with_spec(state.ctx.kube, observed, spec)


async def _choose_image(state: Reconciliation, observed: plan.Observed) -> UpgradeStage:
    """Advance the Broker's upgrade, and return the image and the defaults that it should have.

    Brokers are upgraded to a new default image a few at a time, so each waits for its "turn". A
    turn succeeds when the restarted broker responds.
    """
    ctx = state.ctx
    current = image_changes.current_image(observed)
    obstacle = state.restorer.keeps_image(observed)
    has_old_defaults = state.broker.defaults != ctx.settings.broker_defaults
    if obstacle and (has_old_defaults or current not in ("", state.broker.image)):
        ctx.upgrades.set_blocked(state.namespace)
        waiting = DesiredCondition(
            Condition.UP_TO_DATE, Status.FALSE, Reason.AWAITING_TURN, obstacle
        )
        return UpgradeStage(current, state.broker.defaults, waiting, is_backing_up=False)
    new_broker_responds = False
    needs_response = ctx.upgrades.awaits_result(state.namespace) or ctx.upgrades.lacks_schema(
        state.namespace
    )
    if needs_response and observed.is_rolled_out:
        new_broker_responds = bool(await state.fetch_version())
        if state.info is not None:
            ctx.upgrades.note_schema(observed, state.info.schema_version)
    step = ctx.upgrades.advance(observed, state.broker.spec, is_running=new_broker_responds)
    # Poll, because no watch event reports the end of the pre-upgrade backup or of a turn.
    if step.is_backing_up or ctx.upgrades.is_in_turn(state.namespace):
        ctx.queue.add(state.resource.key, ctx.settings.poll_seconds)
    await _save_upgrade(state, step)
    return step


async def _save_upgrade(state: Reconciliation, step: UpgradeStage) -> None:
    """Save the upgrade's progress in the status, and post its Events.

    `ctx.upgrades` keeps the progress in memory, and `with_records` copies it into a status.
    Call this before changing the workload, so that a restarted operator can resume the upgrade.
    """
    ctx = state.ctx
    before = state.resource
    is_already_saved = ctx.upgrades.with_records(before, dict(before.status)) == before.status
    if is_already_saved:
        return
    # `seen=False` leaves observedGeneration unchanged, because the spec has not been acted on
    # yet.
    status = view.with_conditions(before, (step.condition,), ctx.clock.wall_ms(), seen=False)
    status = ctx.upgrades.with_records(before, status)
    await ctx.write_status(before, status)
    state.resource = msgspec.structs.replace(before, status=status)
    # Post no Events if the installed CRD is outdated. The API server may then drop the saved
    # progress, so every reconciliation would see it as new and repeat the Events.
    is_crd_outdated = bool(ctx.statuses.undeclared(model.BROKER))
    if not is_crd_outdated:
        await broker_events.post_upgrade(
            ctx.events, before, status, has_backups=bool(state.broker.spec.backup)
        )
