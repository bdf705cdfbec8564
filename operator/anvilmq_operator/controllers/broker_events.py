"""Posts Events for changes to a Broker's volume, connections, leader, store and image."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from anvilmq_operator import conditions, model
from anvilmq_operator.clients.events import Events
from anvilmq_operator.plan import drift, migration
from anvilmq_operator.reasons import Condition, Reason, Status


async def post_changes(events: Events, broker: model.Resource, status: Mapping[str, Any]) -> None:
    """Compare the new status with the Broker's previous one, and post an Event for each notable change."""
    previous = broker.status
    old_size = previous.get("storage", {}).get("capacity")
    size = status.get("storage", {}).get("capacity")
    if old_size and size and drift.quantity(size) > drift.quantity(old_size):
        await events.post(broker, "Resized", f"the volume was expanded to {size}")

    is_restarting = conditions.reason_of(status, Condition.UP_TO_DATE) == Reason.UPGRADING
    if conditions.is_true(previous, Condition.REACHABLE) and not is_restarting:
        reachable = conditions.find(status, Condition.REACHABLE)
        if reachable["status"] == Status.FALSE:
            await events.post(broker, Reason.UNREACHABLE, reachable["message"], warning=True)

    if "leader" in status and status["epoch"] != previous.get("epoch"):
        await events.post(
            broker, "LeaderElected", f"{status['leader']} is the leader in epoch {status['epoch']}"
        )

    old_database = conditions.find(previous, Condition.DATABASE_AVAILABLE)
    database = conditions.find(status, Condition.DATABASE_AVAILABLE)
    if database and database["reason"] != old_database.get("reason"):
        if database["status"] == Status.FALSE:
            await events.post(broker, "DatabaseUnavailable", database["message"], warning=True)
        elif database["status"] == Status.TRUE:
            await events.post(broker, "DatabaseAvailable", "the broker is connected to PostgreSQL")

    if migration.is_reported(status) and not migration.is_reported(previous):
        await events.post(
            broker,
            "MigrationStarted",
            f"moving the data to the {status['migration']['target']} store",
        )
    elif migration.is_reported(previous) and not migration.is_reported(status):
        reason = (
            "MigrationCompleted"
            if status["store"] == previous["migration"]["target"]
            else "MigrationCancelled"
        )
        await events.post(broker, reason, f"the data is in the {status['store']} store")


async def post_upgrade(
    events: Events, broker: model.Resource, status: Mapping[str, Any], *, has_backups: bool
) -> None:
    """Post an Event if the upgrade has just failed, and one if the backup before an image change has just ended.

    `status` is the new status, and `broker.status` is the previous one.
    """
    condition = conditions.find(status, Condition.UP_TO_DATE)
    had_failed = conditions.reason_of(broker.status, Condition.UP_TO_DATE) == Reason.UPGRADE_FAILED
    if condition["reason"] == Reason.UPGRADE_FAILED and not had_failed:
        await events.post(broker, Reason.UPGRADE_FAILED, condition["message"], warning=True)

    change = next(iter(status.get("imageChanges", ())), None)  # The newest change is first.
    if change is None or not has_backups:
        return
    # "applied" means that the workload has the new image, so the backup ended earlier and has had
    # its Event.
    is_already_reported = "applied" in change or change in broker.status.get("imageChanges", ())
    if is_already_reported:
        return
    # "backup" names the finished backup, and "message" says why there is none. A backup in progress
    # has neither.
    if "backup" in change:
        await events.post(
            broker, "BackedUp", f"made the backup {change['backup']} before changing the image"
        )
    elif "message" in change:
        await events.post(
            broker, "NotBackedUp", f"changing the image although {change['message']}", warning=True
        )
