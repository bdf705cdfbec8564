"""Writes a Broker's status, and schedules its next reconciliation."""

from typing import Any, Final

from anvilmq_operator import conditions, model
from anvilmq_operator.clients import replicas
from anvilmq_operator.controllers.brokers import actions, broker_events, checks
from anvilmq_operator.controllers.brokers.reconciliation import Reconciliation
from anvilmq_operator.controllers.context import RESYNC, Context
from anvilmq_operator.controllers.upgrades.turns import UpgradeStage
from anvilmq_operator.plan import pods, view
from anvilmq_operator.plan.brokers import broker as plan
from anvilmq_operator.plan.brokers import broker_status, quota_outage
from anvilmq_operator.plan.brokers.broker_status import Outcome
from anvilmq_operator.plan.definitions import definition
from anvilmq_operator.plan.diagnoses import Diagnosis
from anvilmq_operator.plan.view import BrokerState
from anvilmq_operator.reasons import Condition, Reason

DELETION_RECHECK_S: Final = 2.0
"""Initial delay before checking whether the garbage collector has removed old objects."""
MIGRATION_POLL_S: Final = 2.0
"""Polling interval while the broker is stopped for a migration."""
_RETRIED_STALLS: Final = (Reason.MIGRATION_FAILED, Reason.REQUEST_DENIED, Reason.TOKENS_INVALID)
"""Problems that are fixed outside the Broker, in objects that the operator does not watch."""


async def write(
    ctx: Context,
    resource: model.Resource,
    status: dict[str, Any],
    *,
    quota_outage_ms: int | None = None,
) -> None:
    """Add the records of upgrades and `reason` to a status, and write it if it has changed.

    Pools give way to the broker only while each write confirms the outage. A Broker that is paused
    or invalid therefore cannot keep them small.
    """
    ctx.note_quota_outage(resource.key.namespace, quota_outage_ms)
    status = broker_status.with_reason(ctx.upgrades.with_records(resource, status))
    if not definition.same(status, resource.status, times=True):
        await ctx.write_status(resource, status)


async def report(
    state: Reconciliation, observed: plan.Observed, upgrade: UpgradeStage, *, acted: bool
) -> None:
    """Check the broker's health, and write the Broker's status.

    Each check records its problem in `state.stalled`. If Kubernetes has refused to create the
    broker's pod, this also triggers a retry. `acted` is whether the last pass of `broker._run`
    changed any object.
    """
    state.ctx.upgrades.note_workload(observed)
    checks.detect_stall(state, observed)
    await actions.retry_pod_creation(state, observed)
    # A suspended broker can look ready for some seconds. Calling it would delay the Reachable
    # condition, whose time tells the pools which workers may have a job.
    should_respond = observed.serves and not broker_status.is_suspended(observed, state.broker)
    # The version is empty if the broker is not called, or does not respond.
    version = await state.fetch_version() if should_respond else ""
    checks.check_version(state, version)
    # Say in the status what a pending change is waiting for: an upgrade of the broker, or the
    # backup that precedes an upgrade.
    wait_message = checks.replace_stall_with_upgrade_wait(state)
    if not wait_message and upgrade.is_backing_up:
        wait_message = upgrade.condition.message
    storage = None
    if version and state.broker.spec.backup is not None:
        storage = await state.fetch_storage()  # The response has the state of the backups.
    # Only a Broker on PostgreSQL has a Deployment, whose replicas each report their state.
    reports = await replicas.reports(observed.replicas) if observed.deployment else ()
    info = state.info if version else None
    if info is not None:
        state.ctx.upgrades.note_schema(observed, info.schema_version)
    database = state.restorer.identify(state.resource, observed, info)
    outcome = Outcome(
        version=version,
        acted=acted,
        stalled=state.stalled,
        rotating=state.rotating,
        storage=storage,
        connection_error=state.connection_error,
        reports=reports,
        restore_held_at_ms=state.restorer.reported_hold_ms(info),
        served_database=database,
        restore=state.restorer.restore,
        certificates=tuple(info.certificates) if info else (),
        failing_calls=tuple(info.failing_calls) if info else (),
        up_to_date=upgrade.condition,
        awaited=wait_message,
        paused_queues=await state.fetch_paused_queues() if version else None,
        lacks_resources=_lacks_resources(state),
    )
    now = state.ctx.clock.wall_ms()
    status = broker_status.status(observed, state.broker, outcome, now)
    await _finish(state, observed, status, outcome)


def _lacks_resources(state: Reconciliation) -> bool:
    registry = state.ctx.registry
    is_default = model.IMPLICIT in state.resource.labels
    return is_default and registry.is_listed and not registry.wants_broker(state.namespace)


async def report_blocked(state: Reconciliation, blocker: plan.Blocked) -> None:
    """Report that an existing object keeps the operator from creating one of the Broker's.

    If the object is someone else's, the Broker is marked as stalled. Otherwise, the object is
    being deleted, so check again soon. Either way, other Brokers may be upgraded first.
    """
    now = state.ctx.clock.wall_ms()
    state.ctx.upgrades.set_blocked(state.namespace)
    if blocker.conflict:
        diagnosis = Diagnosis(Reason.NAME_CONFLICT, blocker.message)
        await write(
            state.ctx, state.resource, broker_status.stalled(state.resource, diagnosis, now)
        )
        return
    _requeue_with_backoff(state, DELETION_RECHECK_S)
    # Do not report a ready Broker as provisioning. A Broker stays ready during a volume
    # expansion, which recreates the StatefulSet but keeps the pod.
    if view.broker_view(state.resource).state is not BrokerState.READY:
        await write(
            state.ctx,
            state.resource,
            broker_status.provisioning(state.resource, blocker.message, now),
        )


async def _finish(
    state: Reconciliation, observed: plan.Observed, status: dict[str, Any], outcome: Outcome
) -> None:
    """Write the status, post Events, and requeue the Broker if it has not converged."""
    outage_ms = quota_outage.start_ms(observed, status)
    await write(state.ctx, state.resource, status, quota_outage_ms=outage_ms)
    await broker_events.post_changes(state.ctx.events, state.resource, status)
    upgrade_reason = conditions.reason_of(status, Condition.UP_TO_DATE)
    if state.previous_upgrade_reason and upgrade_reason != state.previous_upgrade_reason:
        # Recheck the namespace's resources, which may be waiting for the upgrade. A change of
        # readiness normally triggers that, but the Broker stays ready during a rolling upgrade.
        state.ctx.queue.add(model.Key(RESYNC, state.namespace, ""))
    _requeue_if_unfinished(state, observed, status, outcome)


def _requeue_if_unfinished(
    state: Reconciliation, observed: plan.Observed, status: dict[str, Any], outcome: Outcome
) -> None:
    """Schedule another reconciliation if the Broker has a problem or is still changing."""
    if conditions.reason_of(status, Condition.READY) == Reason.MIGRATING:
        state.ctx.queue.add(state.resource.key, MIGRATION_POLL_S)
    has_ready_pod = observed.serves
    # Only the replicas of a Broker on PostgreSQL send reports, and elect a leader.
    has_no_leader = has_ready_pod and outcome.reports and "leader" not in status
    awaits_outside_fix = conditions.reason_of(status, Condition.STALLED) in _RETRIED_STALLS
    is_unreachable = has_ready_pod and not outcome.version
    has_changed_objects = outcome.acted
    if has_changed_objects or is_unreachable or has_no_leader or awaits_outside_fix:
        # Back off, because another controller that undoes our changes could cause a constant
        # stream of writes.
        _requeue_with_backoff(state, state.ctx.settings.poll_seconds)
        return
    state.ctx.broker_backoff.forget(state.namespace)
    if _needs_polling(observed, status, outcome):
        state.ctx.queue.add(state.resource.key, state.ctx.settings.poll_seconds)


def _requeue_with_backoff(state: Reconciliation, first_s: float) -> None:
    state.ctx.queue.add(
        state.resource.key, state.ctx.broker_backoff.next_s(state.namespace, first_s)
    )


def _needs_polling(observed: plan.Observed, status: dict[str, Any], outcome: Outcome) -> bool:
    """Return whether the Broker is in a temporary state whose end no watch would report.

    The operator does not watch pods, claims, Events or the broker's own state.
    """
    is_starting = not observed.serves and conditions.is_true(status, Condition.RECONCILING)
    reason = conditions.reason_of(status, Condition.RECONCILING)
    is_changing = reason in (Reason.MIGRATING, Reason.ROLLING_OUT)
    awaits_new_token = outcome.rotating
    is_paused_by_restore = outcome.restore_held_at_ms != 0
    awaits_quota = quota_outage.start_ms(observed, status) is not None
    if is_starting or awaits_quota or is_changing or awaits_new_token or is_paused_by_restore:
        return True
    # A terminating replica may be the leader, in which case another one will be elected.
    return any(pods.is_deleting(replica) for replica in observed.replicas)
