"""Notices that a broker serves a different database, and builds the DataIntact condition."""

from collections.abc import Mapping
from typing import Any

import msgspec
from msgspec.structs import replace

from anvilmq_common import time_text
from anvilmq_manifests.restore_requests import Phase
from anvilmq_operator import conditions, model
from anvilmq_operator.conditions import DesiredCondition
from anvilmq_operator.plan import pods
from anvilmq_operator.plan.brokers.broker import Manifest, Observed
from anvilmq_operator.plan.brokers.restore import Restore
from anvilmq_operator.reasons import Condition, Reason, Status
from anvilmq_operator.render import backup
from anvilmq_operator.render import names as n
from anvilmq_proto.v1.system_service_pb2 import GetServerInfoResponse


class Database(msgspec.Struct, frozen=True, rename="camel", omit_defaults=True):
    """The value of `status.database`.

    Attributes:
        reason: The reason for the DataIntact condition. A problem stays until it is acknowledged.
        checking: Whether the backup location has yet to be searched for another database's backups.
    """

    id: str
    reason: Reason
    message: str = ""
    checking: bool = False

    @property
    def has_problem(self) -> bool:
        return self.reason in (Reason.DATABASE_REPLACED, Reason.BACKUP_NOT_RESTORED)


def from_status(status: Mapping[str, Any]) -> Database | None:
    """Return the database that the broker last served, if that is known."""
    database: Database | None = msgspec.convert(status.get("database"), Database | None)
    return database


def identify(
    broker: model.Resource,
    info: GetServerInfoResponse,
    restore: Restore | None,
    *,
    has_backups: bool,
) -> Database | None:
    """Return the record of the database that a broker has just described."""
    known = from_status(broker.status)
    if not info.store_id or (known is not None and known.id == info.store_id):
        return known
    origin = info.restore_origin
    is_requested = restore is not None and is_result_of(restore, info)
    if restore is not None and is_requested and restore.is_of_replaced_database:
        return Database(info.store_id, Reason.RESTORED, f"returned to {restore.backup}")
    if info.HasField("restore_origin"):
        message = (
            f"restored at {conditions.rfc3339(origin.restored_at_ms)} from "
            f"{origin.backup or 'a backup'}, which was "
            f"{time_text.short(max(0, origin.restored_at_ms - origin.backup_at_ms))} old"
        )
        return Database(info.store_id, Reason.RESTORED, message)
    if restore is not None and is_requested:
        return Database(info.store_id, Reason.RESTORED, f"restored from {restore.backup}")
    if known is None:
        # A broker that has responded before is not new.
        is_new = "version" not in broker.status
        return Database(info.store_id, Reason.UNCHANGED, checking=is_new and has_backups)
    message = (
        f"the database was replaced without a restore at {conditions.rfc3339(info.started_at_ms)}"
    )
    return Database(info.store_id, Reason.DATABASE_REPLACED, f"{message}, so jobs may be lost")


def is_result_of(restore: Restore, info: GetServerInfoResponse) -> bool:
    """Return whether a broker that has just started serves the data that `restore` installed."""
    if restore.phase is not Phase.STARTING:
        return False
    return restore.is_of_replaced_database or info.restore_origin.backup == restore.backup


def is_restore_late(database: Database, observed: Observed, spec: model.BrokerSpec) -> bool:
    """Return whether `restoreFrom: auto` is about to reach a broker that has started empty.

    It is also late if the Broker's own location has changed, as when a wrong bucket is corrected.
    A change of `restoreSource` does not count, because a broker lists only its own location.
    """
    if spec.backup is None or not spec.backup.with_defaults().is_auto:
        return False
    if observed.stateful_set is None or database.reason is not Reason.UNCHANGED:
        return False
    live = _variables(observed.stateful_set)
    # The default that comes with an upgrade is no sign that anyone expected a restore.
    if spec.backup.is_auto and backup.ALLOW_EMPTY not in live:
        return True
    if live.get(backup.LOCATION) != backup.effective_location(spec):
        return True
    # Every claim is mounted at the same path.
    live_claim = _claim_name(_volumes(observed.stateful_set), backup.VOLUME)
    return live_claim != _claim_name(backup.volumes(spec.backup), backup.VOLUME)


def is_source_late(
    database: Database | None, before: Manifest, after: Manifest, spec: model.BrokerSpec
) -> bool:
    """Return whether a new `restoreSource` has just reached a broker that may have data."""
    if spec.backup is None or spec.backup.restore_source is None:
        return False
    earlier = _variables(before)
    could_start_empty = backup.RESTORE_FROM not in earlier or backup.ALLOW_EMPTY in earlier
    may_have_data = database is not None or could_start_empty
    return may_have_data and _source(before) != _source(after)


def _source(stateful_set: Manifest) -> tuple[str | None, str | None]:
    """Return the path that an empty volume is restored from, and the claim of `restoreSource`."""
    path = _variables(stateful_set).get(backup.RESTORE_FROM)
    return path, _claim_name(_volumes(stateful_set), backup.SOURCE_VOLUME)


def _variables(stateful_set: Manifest) -> dict[str, str | None]:
    return {
        variable["name"]: variable.get("value")
        for container in stateful_set["spec"]["template"]["spec"]["containers"]
        for variable in container.get("env") or ()
    }


def _volumes(stateful_set: Manifest) -> list[dict[str, Any]]:
    return stateful_set["spec"]["template"]["spec"].get("volumes") or []


def _claim_name(volumes: list[dict[str, Any]], volume_name: str) -> str | None:
    for volume in volumes:
        if volume["name"] == volume_name:
            claim_name: str | None = volume.get("persistentVolumeClaim", {}).get("claimName")
            return claim_name
    return None


def after_check(database: Database, unrestored_backup: str) -> Database:
    """Record the result of the search for another database's backups."""
    if not unrestored_backup:
        return replace(database, checking=False)
    message = (
        f"the broker started empty, but its backup location has {unrestored_backup} "
        "from another database"
    )
    return Database(database.id, Reason.BACKUP_NOT_RESTORED, message)


def acknowledged(database: Database | None, broker: model.Resource) -> Database | None:
    """Clear the database's problem if the Broker's annotation names this database."""
    named_id = broker.annotations.get(model.ACKNOWLEDGE_DATABASE)
    if database is not None and database.has_problem and named_id == database.id:
        return Database(database.id, Reason.UNCHANGED)
    return database


def is_volume_deleting(observed: Observed) -> bool:
    """Return whether only the broker's pod keeps its volume from being deleted."""
    workload = observed.stateful_set
    is_mounted = workload is not None and bool(workload["spec"].get("replicas"))
    return is_mounted and observed.claim is not None and pods.is_deleting(observed.claim)


def condition(database: Database | None, observed: Observed | None = None) -> DesiredCondition:
    """Build the DataIntact condition."""
    if observed is not None and is_volume_deleting(observed):
        message = (
            f"volume claim {n.CLAIM} is being deleted, so its data is lost when the pod next "
            "stops; back it up to another location now"
        )
        return DesiredCondition(
            Condition.DATA_INTACT, Status.FALSE, Reason.VOLUME_DELETING, message
        )
    if database is None:
        return DesiredCondition(Condition.DATA_INTACT, Status.UNKNOWN, Reason.NOT_SERVING)
    if not database.has_problem:
        return DesiredCondition(
            Condition.DATA_INTACT, Status.TRUE, database.reason, database.message
        )
    remedy = (
        "restore a backup, or accept this database with `kubectl annotate --overwrite "
        f"brokers.anvilmq.io default {model.ACKNOWLEDGE_DATABASE}={database.id}`"
    )
    return DesiredCondition(
        Condition.DATA_INTACT, Status.FALSE, database.reason, f"{database.message}; {remedy}"
    )


def unchanged_condition(broker: model.Resource) -> DesiredCondition:
    """Repeat the condition of a Broker whose objects could not be examined."""
    previous = conditions.find(broker.status, Condition.DATA_INTACT)
    if not previous:
        return condition(None)
    return DesiredCondition(
        Condition.DATA_INTACT,
        Status(previous["status"]),
        Reason(previous["reason"]),
        previous["message"],
    )
