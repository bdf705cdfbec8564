"""Keeps `status.imageChanges`, which records the backup before each change of a Broker's image."""

from typing import Final

import msgspec

from anvilmq_manifests.restore_requests import Phase
from anvilmq_operator import conditions, model
from anvilmq_operator.plan import pods, rollout
from anvilmq_operator.plan.brokers.broker import Observed
from anvilmq_operator.reasons import Condition, Reason
from anvilmq_operator.render import backup

LABEL: Final = "before-upgrade"
MAX_CHANGES: Final = 4
RESTART_MS: Final = 120_000
"""A broker that has been unready for less than this is expected back."""
_MAX_MESSAGE: Final = 1_024


class ImageChange(msgspec.Struct, frozen=True, rename="camel", omit_defaults=True):
    """One change of the image. Once it can be applied, it has either a `backup` or a `message`."""

    previous_image: str
    image: str
    time: str
    backup: str = ""
    message: str = ""
    backup_failed: bool = False
    applied: bool = False

    @property
    def is_pending(self) -> bool:
        """Whether the change is waiting for its backup."""
        return not (self.backup or self.message)

    def without_backup(self, cause: str) -> ImageChange:
        """Record why the change goes ahead without a backup."""
        return msgspec.structs.replace(
            self, message=f"there is no backup, because {cause}"[:_MAX_MESSAGE]
        )

    def with_failed_backup(self, cause: str) -> ImageChange:
        """Like `without_backup`, for a backup that was requested but not made."""
        return msgspec.structs.replace(self.without_backup(cause), backup_failed=True)


Changes = tuple[ImageChange, ...]
"""The latest changes, newest first."""


class Schema(msgspec.Struct, frozen=True):
    """An entry of `status.schemas`: the schema version that the broker reported with an image."""

    image: str
    version: int


def with_schema(schemas: tuple[Schema, ...], latest: Schema) -> tuple[Schema, ...]:
    """Return the schemas of the broker's latest images, newest first."""
    earlier = [schema for schema in schemas if schema.image != latest.image]
    return (latest, *earlier[:MAX_CHANGES])


def is_database_refused(observed: Observed) -> bool:
    """Return whether the workload's current image has found the database too new."""
    pod, workload = observed.pod, observed.workload
    if pod is None or workload is None or pods.is_deleting(pod):
        return False
    is_seen = workload.get("status", {}).get("observedGeneration") == workload["metadata"].get(
        "generation"
    )
    is_current = is_seen and not pods.is_stuck(pod, observed.stateful_set)
    reason, _ = pods.termination_reason(pod)
    return is_current and reason is Reason.DOWNGRADE_REFUSED


def image_before(changes: Changes, image: str) -> str:
    """Return the image that the broker had before `image`, or has returned to, or else ""."""
    for change in changes:
        if change.image == image:
            return change.previous_image
        if change.previous_image == image:
            return change.image
    return ""


def current_image(observed: Observed) -> str:
    """Return the image that the broker has been given, or an empty string if the Broker is new."""
    if observed.workload is not None:
        return rollout.requested_image(observed.workload)
    # The workload is also missing during a migration or the expansion of a volume.
    return str(observed.broker.status.get("image", ""))


def updated(
    changes: Changes, observed: Observed, spec: model.BrokerSpec, image: str, now_ms: int
) -> Changes:
    """Return the history of image changes, newest first, for a Broker that should now have `image`.

    If the Broker still has another image, the first entry is the change to `image`. If the Broker
    cannot be backed up before that change, the entry also records the reason.
    """
    current = current_image(observed)
    changes = with_applied(changes, current)
    # Unapplied changes are left out of the history, so a change that is withdrawn and repeated gets
    # a fresh backup.
    earlier = tuple(change for change in changes if change.applied)
    if current in ("", image):
        return earlier  # The Broker is new, or already has the image.
    if _starts_with_unapplied_change(changes, current, image):
        # This change is already recorded, so keep waiting for its backup even if the broker has
        # gone down since. Only an outage at the time of a new change skips the backup.
        change = changes[0]
        cause = _lasting_obstacle(observed, spec)
    else:
        change = ImageChange(current, image, conditions.rfc3339(now_ms))
        cause = _lasting_obstacle(observed, spec) or _outage(observed)
    if change.is_pending and cause:
        change = change.without_backup(cause)
    return (change, *_drop_one_if_full(earlier))


def _starts_with_unapplied_change(changes: Changes, previous_image: str, image: str) -> bool:
    """Return whether the newest entry is an unapplied change from `previous_image` to `image`."""
    if not changes:
        return False
    newest = changes[0]
    has_same_images = newest.previous_image == previous_image and newest.image == image
    return has_same_images and not newest.applied


def _drop_one_if_full(changes: Changes) -> Changes:
    """Drop one change from a full history: the oldest that has no backup, or else the oldest of
    all.

    Changes with a backup are kept longest. After a failed upgrade, each rollback or new attempt
    adds an entry, which could otherwise push out the record of the backup from before the upgrade.
    """
    if len(changes) < MAX_CHANGES:
        return changes
    without_backup = [index for index, change in enumerate(changes) if not change.backup]
    # The oldest change has the highest index.
    dropped = max(without_backup, default=len(changes) - 1)
    return changes[:dropped] + changes[dropped + 1 :]


def has_new_volume(changes: Changes, observed: Observed) -> bool:
    """Return whether the broker's volume was replaced or restored after its latest image change."""
    if not changes:
        return False
    times = [observed.claim["metadata"]["creationTimestamp"]] if observed.claim else []
    restore = observed.broker.status.get("restore", {})
    if restore.get("phase") in (Phase.STARTING, Phase.BACKING_UP, Phase.COMPLETED):
        times.append(restore["time"])
    # These are RFC 3339 times in UTC, which sort as text.
    return any(time > changes[0].time for time in times)


def with_applied(changes: Changes, current: str) -> Changes:
    """Mark the newest change as applied if the workload's `current` image is its image and it
    awaits no backup.
    """
    if not changes or changes[0].image != current or changes[0].is_pending:
        return changes
    return (msgspec.structs.replace(changes[0], applied=True), *changes[1:])


def is_restarting(observed: Observed, spec: model.BrokerSpec, now_ms: int) -> bool:
    """Return whether the broker is down but expected back soon, as after a drain, so that a backup
    can wait for it.
    """
    status = observed.broker.status
    if observed.serves or _lasting_obstacle(observed, spec):
        return False
    if "version" not in status or conditions.is_true(status, Condition.STALLED):
        return False  # It has never responded, or it needs the user's help.
    if conditions.is_true(status, Condition.READY):
        return True  # It has only just stopped, and the status does not show that yet.
    unready_ms = (
        conditions.parse_ms(conditions.find(status, Condition.READY).get("lastTransitionTime")) or 0
    )
    return now_ms - unready_ms < RESTART_MS


def has_backup_location(observed: Observed, spec: model.BrokerSpec) -> bool:
    """Return whether the StatefulSet's pod template has the backup location from `spec.backup`.

    The broker reads where to store backups from an environment variable. That can be outdated,
    because one edit of the Broker can change both the location and the image.
    """
    if observed.stateful_set is None:
        return False
    expected = {"name": backup.LOCATION, "value": backup.effective_location(spec)}
    containers = observed.stateful_set["spec"]["template"]["spec"]["containers"]
    return any(expected in container.get("env", ()) for container in containers)


def can_back_up(observed: Observed, spec: model.BrokerSpec) -> bool:
    """Return whether the backup that precedes a change of the image can start now."""
    # A backup of this database would hide those of an earlier one from a pending check.
    is_checking = observed.broker.status.get("database", {}).get("checking")
    return uses_backup_location(observed, spec) and not is_checking


def uses_backup_location(observed: Observed, spec: model.BrokerSpec) -> bool:
    """Return whether the running pod has the location in `spec.backup`.

    The StatefulSet must have settled (finished its rollout), or the pod could still have an earlier
    location.
    """
    return (
        has_backup_location(observed, spec)
        and observed.serves
        and pods.is_settled(observed.stateful_set)
    )


def _lasting_obstacle(observed: Observed, spec: model.BrokerSpec) -> str:
    """Return why the operator cannot back up this Broker however long it waits, or ""."""
    if observed.deployment is not None:
        return "the data is in PostgreSQL"  # Only such a broker runs as a Deployment.
    if spec.backup is None:
        return "spec.backup is not set"
    if spec.suspend:
        return "the Broker is suspended"
    if spec.backup.with_defaults().is_auto and "restoreHoldTime" in observed.broker.status:
        return "the broker is on hold after a restore"
    return ""


def _outage(observed: Observed) -> str:
    """Return the reason for skipping a backup if the broker is down or unreachable, or else ""."""
    is_unreachable = (
        conditions.reason_of(observed.broker.status, Condition.REACHABLE) == Reason.UNREACHABLE
    )
    return "the broker was not responding" if is_unreachable or not observed.serves else ""
