"""Keeps a new JobScheduler from firing beside the CronJob that it was imported from."""

from anvilmq_operator import conditions, model
from anvilmq_operator.clients import kube
from anvilmq_operator.controllers.context import CRONJOBS, Context
from anvilmq_operator.errors import KubeError
from anvilmq_operator.plan.diagnoses import Diagnosis
from anvilmq_operator.reasons import Condition, Reason


async def obstacle(ctx: Context, scheduler: model.Resource) -> Diagnosis | None:
    """Return why a scheduler must wait for a CronJob, or None if it need not. Raises KubeError."""
    key = scheduler.key
    if not _would_become_active(scheduler):
        return None
    if key.name not in await _active_names(ctx, key.namespace, f"metadata.name={key.name}"):
        return None
    ctx.queue.add(model.Key(CRONJOBS, key.namespace, ""), ctx.settings.poll_seconds)
    message = (
        f"waiting until CronJob {key.name} is suspended or deleted, so that its work does not run "
        "twice; if the two are unrelated, rename one of them"
    )
    return Diagnosis(Reason.CRON_JOB_ACTIVE, message)


async def refresh(ctx: Context, namespace: str) -> None:
    """List the active CronJobs, and queue the schedulers whose wait is over. Raises KubeError."""
    schedulers = list(ctx.registry.of(namespace, model.JOB_SCHEDULER))
    if not schedulers:
        return
    active = ctx.registry.active_cronjobs[namespace] = await _active_names(ctx, namespace)
    for entry in schedulers:
        if entry.reason != Reason.CRON_JOB_ACTIVE:
            continue
        if entry.key.name in active:
            ctx.queue.add(model.Key(CRONJOBS, namespace, ""), ctx.settings.poll_seconds)
        else:
            ctx.queue.add(entry.key)


def _would_become_active(scheduler: model.Resource) -> bool:
    """Return whether applying the spec would let the scheduler fire for the first time."""
    status = scheduler.status
    if scheduler.spec.get("suspend") or "lastScheduleTime" in status:
        return False
    was_suspended = conditions.reason_of(status, Condition.SUSPENDED) == Reason.SPEC_SUSPENDED
    return "appliedHash" not in status or was_suspended


async def _active_names(ctx: Context, namespace: str, selector: str = "") -> set[str]:
    try:
        with kube.broker_lane():
            cronjobs = ctx.kube.list("CronJob", namespace, field_selector=selector)
            return {
                one["metadata"]["name"] async for one in cronjobs if not one["spec"].get("suspend")
            }
    except KubeError as error:
        if error.is_forbidden:
            return set()  # The operator works without permission to read CronJobs.
        raise
