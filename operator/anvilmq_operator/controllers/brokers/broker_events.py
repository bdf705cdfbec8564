"""Posts Events for changes to a Broker's volume, connections, leader, store, data and image."""

from collections.abc import Mapping
from typing import Any

from anvilmq_manifests import quantities
from anvilmq_manifests.restore_requests import Phase
from anvilmq_operator import commands, conditions, model
from anvilmq_operator.clients.events import Events
from anvilmq_operator.plan.brokers import migration
from anvilmq_operator.reasons import Condition, Reason, Status


async def post_changes(events: Events, broker: model.Resource, status: Mapping[str, Any]) -> None:
    """Post an Event for each notable change from the Broker's previous status to the new one."""
    await _post_resize(events, broker, status)
    await _post_unreachable(events, broker, status)
    await _post_new_leader(events, broker, status)
    await _post_database_change(events, broker, status)
    await _post_migration_change(events, broker, status)
    await _post_data_change(events, broker, status)
    await post_restore(events, broker, status)


async def _post_resize(events: Events, broker: model.Resource, status: Mapping[str, Any]) -> None:
    """Post an Event if the volume is larger in the new `status` than in the Broker's old one."""
    old_size = broker.status.get("storage", {}).get("capacity")
    size = status.get("storage", {}).get("capacity")
    if old_size and size and quantities.parse(size) > quantities.parse(old_size):
        await events.post(broker, "Resized", f"the volume was expanded to {size}")


async def _post_unreachable(
    events: Events, broker: model.Resource, status: Mapping[str, Any]
) -> None:
    """Post a warning if the broker has just become unreachable, except during an upgrade."""
    is_restarting = conditions.reason_of(status, Condition.UP_TO_DATE) == Reason.UPGRADING
    was_reachable = conditions.is_true(broker.status, Condition.REACHABLE)
    if was_reachable and not is_restarting:
        reachable = conditions.find(status, Condition.REACHABLE)
        if reachable["status"] == Status.FALSE:
            await events.post(broker, Reason.UNREACHABLE, reachable["message"], warning=True)


async def _post_new_leader(
    events: Events, broker: model.Resource, status: Mapping[str, Any]
) -> None:
    """Post an Event if the replicas have elected a leader. Each election starts a new epoch."""
    if "leader" in status and status["epoch"] != broker.status.get("epoch"):
        await events.post(
            broker, "LeaderElected", f"{status['leader']} is the leader in epoch {status['epoch']}"
        )


async def _post_database_change(
    events: Events, broker: model.Resource, status: Mapping[str, Any]
) -> None:
    """Post an Event if the DatabaseAvailable condition has a new reason, and is True or False."""
    old_database = conditions.find(broker.status, Condition.DATABASE_AVAILABLE)
    database = conditions.find(status, Condition.DATABASE_AVAILABLE)
    if database and database["reason"] != old_database.get("reason"):
        if database["status"] == Status.FALSE:
            await events.post(broker, "DatabaseUnavailable", database["message"], warning=True)
        elif database["status"] == Status.TRUE:
            await events.post(broker, "DatabaseAvailable", "the broker is connected to PostgreSQL")


async def _post_migration_change(
    events: Events, broker: model.Resource, status: Mapping[str, Any]
) -> None:
    """Post an Event if a migration of the data to another store has just started or ended."""
    is_migrating = migration.is_reported(status)
    was_migrating = migration.is_reported(broker.status)
    if is_migrating and not was_migrating:
        target = status["migration"]["target"]
        await events.post(broker, "MigrationStarted", f"moving the data to the {target} store")
    elif was_migrating and not is_migrating:
        has_reached_target = status["store"] == broker.status["migration"]["target"]
        reason = "MigrationCompleted" if has_reached_target else "MigrationCancelled"
        await events.post(broker, reason, f"the data is in the {status['store']} store")


async def _post_data_change(
    events: Events, broker: model.Resource, status: Mapping[str, Any]
) -> None:
    """Post an Event if the broker's data has just been lost, put at risk or restored."""
    before = conditions.find(broker.status, Condition.DATA_INTACT)
    after = conditions.find(status, Condition.DATA_INTACT)
    previous, message = (
        commands.with_namespace(condition.get("message", ""), broker.key.namespace)
        for condition in (before, after)
    )
    if message and message != previous:
        is_problem = after["status"] == Status.FALSE
        await events.post(broker, after["reason"], message, warning=is_problem)


async def post_restore(events: Events, broker: model.Resource, status: Mapping[str, Any]) -> None:
    """Post an Event if a requested restore has just started or ended."""
    before, after = broker.status.get("restore", {}), status.get("restore")
    if after is None or (after["id"], after["phase"]) == (before.get("id"), before.get("phase")):
        return
    phase = after["phase"]
    if phase == Phase.VERIFYING:
        await events.post(broker, "RestoreStarted", f"restoring {after['backup']}")
    elif phase in (Phase.COMPLETED, Phase.REFUSED, Phase.FAILED):
        is_problem = phase != Phase.COMPLETED
        await events.post(broker, f"Restore{phase}", after["message"], warning=is_problem)


async def post_upgrade(
    events: Events, broker: model.Resource, status: Mapping[str, Any], *, has_backups: bool
) -> None:
    """Post an Event if the upgrade has just failed, and one if the backup before an image change
    has just ended.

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
