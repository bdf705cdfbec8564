"""Finds the problems that stall a Broker."""

from anvilmq import errors
from anvilmq.rpc.connection import versions
from anvilmq_operator.controllers.brokers.reconciliation import Reconciliation
from anvilmq_operator.plan import pods, rollout
from anvilmq_operator.plan.brokers import broker as plan
from anvilmq_operator.plan.brokers import migration
from anvilmq_operator.plan.diagnoses import Diagnosis
from anvilmq_operator.reasons import Reason
from anvilmq_proto.v1.scheduler_service_pb2 import Schedule


async def rejects_backup_settings(state: Reconciliation, observed: plan.Observed) -> bool:
    """Return whether the running broker rejects the schedule of `spec.backup`.

    This is checked before the pod is replaced, because a new pod could not start with it.
    """
    spec = state.broker.spec
    if spec.suspend or not (spec.backup and observed.stateful_set and observed.serves):
        return False
    if rollout.requested_image(observed.stateful_set) != state.broker.image:
        # Skip the check during an upgrade, because the new image may accept syntax that the old
        # one rejects.
        return False
    try:
        if spec.backup.cron:
            await state.ctx.preview(state.namespace, Schedule(cron=spec.backup.cron))
    except errors.InvalidArgument as error:
        detail = error.message.removeprefix("schedule.cron: ")
        state.stalled = Diagnosis(Reason.INVALID_SCHEDULE, f"spec.backup.schedule: {detail}")
    except errors.AnvilError as error:
        state.ctx.log.info("broker_silent", namespace=state.namespace, error=str(error))
    return state.stalled is not None


def detect_stall(state: Reconciliation, observed: plan.Observed) -> None:
    """Detect storage mismatches and startup failures that require the user to edit the Broker."""
    if state.stalled is not None:
        return
    if migration.is_needed(observed, state.broker):
        state.stalled = migration.obstacle(observed, state.broker)
        return
    if difference := plan.mismatch(observed, state.broker):
        state.stalled = Diagnosis(
            Reason.STORAGE_CLASS_MISMATCH,
            f"{difference}; an existing volume cannot be changed, so update the spec",
        )
        return
    restore = state.restorer.restore
    if restore is not None and restore.stops_broker:
        return  # The pod's last failure concerns the database that is being replaced.
    reason, message = pods.termination_reason(observed.pod)
    if reason is not None and not pods.is_stuck(observed.pod, observed.stateful_set):
        state.stalled = Diagnosis(reason, message)


def check_version(state: Reconciliation, version: str) -> None:
    """Report a broker that is older than the previous release."""
    if problem := versions.problem(version):
        state.stalled = state.stalled or Diagnosis(
            Reason.BROKER_TOO_OLD, f"{problem}; set a newer spec.image, or remove the field"
        )


def replace_stall_with_upgrade_wait(state: Reconciliation) -> str:
    """Turn a "broker too old" error into a wait, if the broker will soon be upgraded.

    If an upgrade is coming, clear the error from `state.stalled` and return a message for the
    status. Otherwise, return "".
    """
    is_too_old = state.stalled is not None and state.stalled.reason is Reason.BROKER_TOO_OLD
    # Brokers whose image is too old are upgraded before the others.
    state.ctx.upgrades.set_too_old(state.namespace, is_too_old=is_too_old)
    if not (is_too_old and state.ctx.upgrades.is_coming(state.namespace)):
        return ""
    state.stalled = None
    return "the broker is too old for this operator, so its upgrade comes next"
