"""Posts Events for changes to a Broker's volume, connections, leader and store."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from anvilmq_operator import conditions, model
from anvilmq_operator.clients.events import Events
from anvilmq_operator.plan import drift
from anvilmq_operator.plan.migration import Phase
from anvilmq_operator.reasons import Condition, Reason, Status


async def post_changes(events: Events, broker: model.Resource, status: Mapping[str, Any]) -> None:
    """Compare the new status with the Broker's previous one, and post an Event for each notable change."""
    previous = broker.status
    old_size, size = (item.get("storage", {}).get("capacity") for item in (previous, status))
    if old_size and size and drift.quantity(size) > drift.quantity(old_size):
        await events.post(broker, "Resized", f"the volume was expanded to {size}")

    if conditions.is_true(previous, Condition.REACHABLE):
        reachable = conditions.find(status, Condition.REACHABLE)
        if reachable["status"] == Status.FALSE:
            await events.post(broker, Reason.UNREACHABLE, reachable["message"], warning=True)

    if "leader" in status and status["epoch"] != previous.get("epoch"):
        await events.post(broker, "LeaderElected", f"{status['leader']} is the leader in epoch {status['epoch']}")

    old_database, database = (conditions.find(item, Condition.DATABASE_AVAILABLE) for item in (previous, status))
    if database and database["reason"] != old_database.get("reason"):
        if database["status"] == Status.FALSE:
            await events.post(broker, "DatabaseUnavailable", database["message"], warning=True)
        elif database["status"] == Status.TRUE:
            await events.post(broker, "DatabaseAvailable", "the broker is connected to PostgreSQL")

    if _is_migrating(status) and not _is_migrating(previous):
        await events.post(broker, "MigrationStarted", f"moving the data to the {status['migration']['target']} store")
    elif _is_migrating(previous) and not _is_migrating(status):
        reason = "MigrationCompleted" if status["store"] == previous["migration"]["target"] else "MigrationCancelled"
        await events.post(broker, reason, f"the data is in the {status['store']} store")


def _is_migrating(status: Mapping[str, Any]) -> bool:
    return "migration" in status and status["migration"]["phase"] != Phase.COMPLETED
