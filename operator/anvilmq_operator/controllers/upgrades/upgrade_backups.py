"""Backs up a broker before its image changes.

Each backup is a separate item in the operator's work queue, so it does not delay
reconciliations.
"""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from msgspec.structs import replace

from anvilmq import errors
from anvilmq.admin import Admin
from anvilmq_operator import conditions, model
from anvilmq_operator.clients.rpc import Brokers
from anvilmq_operator.clock import Clock
from anvilmq_operator.plan.upgrades.image_changes import LABEL, ImageChange
from anvilmq_operator.settings import Settings
from anvilmq_proto.v1.system_service_pb2 import CreateBackupRequest, GetStorageInfoRequest

BACKUP: Final = "Backup"
"""The value of `Key.kind` for a backup. The key's name is the new image."""
_FAILURES: Final = ("STORAGE_FULL", "STORAGE_OPERATION_FAILED", "STORE_UNSUPPORTED")


@dataclass
class _Backup:
    """A requested backup. `change` gets its result, and `deadline_ms` uses the monotonic clock."""

    change: ImageChange
    deadline_ms: float
    is_calling: bool = False

    def is_for(self, pending: ImageChange) -> bool:
        """Return whether this backup was requested for `pending`, whatever its outcome since."""
        return replace(self.change, backup="", message="", backup_failed=False) == pending


class UpgradeBackups:
    """Makes one backup for each pending change of an image."""

    def __init__(
        self, settings: Settings, brokers: Brokers, clock: Clock, queue: Callable[[model.Key], None]
    ) -> None:
        self._timeout_s = settings.upgrade_timeout_seconds
        self._brokers = brokers
        self._clock = clock
        self._queue = queue
        self._backups: dict[str, _Backup] = {}

    def poll(self, namespace: str, change: ImageChange, *, can_start: bool) -> ImageChange:
        """Request the backup for an image change that has no outcome yet, and return the change.

        After a success, the result has the file name in `backup`. After a failure or a timeout, it
        has a `message`.

        Args:
            can_start: Whether the broker can be called now. The time limit runs even if it cannot.
        """
        now_ms = self._clock.monotonic_ms()
        request = self._backups.get(namespace)
        if request is None or not request.is_for(change):
            # The deadline is kept only in memory, so the operator's own downtime does not count
            # toward it.
            request = _Backup(change, now_ms + self._timeout_s * 1_000)
            self._backups[namespace] = request
        if not request.change.is_pending:
            return request.change  # This copy has the outcome.
        if now_ms >= request.deadline_ms:
            return change.with_failed_backup(
                f"it did not finish within {self._timeout_s:g} seconds"
            )
        if can_start and not request.is_calling:
            self._queue(model.Key(BACKUP, namespace, change.image))
        return change

    def fail(self, namespace: str, cause: str) -> None:
        """Give up a pending backup, and queue the Broker so that its image changes without one."""
        backup = self._backups.get(namespace)
        if backup is not None and backup.change.is_pending:
            backup.change = backup.change.with_failed_backup(cause)
            self._queue(model.broker_key(namespace))

    def forget(self, namespace: str) -> None:
        """Discard the record of a namespace's backup. A call in progress is not cancelled."""
        self._backups.pop(namespace, None)

    async def run(self, key: model.Key) -> None:
        """Try to make the backup that `poll` has queued. `key.name` is the new image.

        If the broker is busy or unreachable, the next `poll` tries again. After a success or a
        permanent failure, the Broker is queued so that its image can change.
        """
        backup = self._backups.get(key.namespace)
        if backup is None or backup.change.image != key.name or not backup.change.is_pending:
            return  # The request has been dropped, replaced or completed since it was queued.
        backup.is_calling = True
        try:
            name = await self._find_earlier(key.namespace, backup.change)
            if not name:
                name = await self._create(key.namespace)
            backup.change = replace(backup.change, backup=name)
        except errors.AnvilError as error:
            if not is_final(error):
                return
            backup.change = backup.change.with_failed_backup(f"it failed: {error}")
        finally:
            backup.is_calling = False
        self._queue(model.broker_key(key.namespace))

    async def _find_earlier(self, namespace: str, change: ImageChange) -> str:
        """Return the path of a backup that was already made for this change, or "" if there is
        none.

        There can be one if the response to an earlier CreateBackup call was lost.
        """
        request = GetStorageInfoRequest(skip_counts=True)
        info = await self._brokers.call(namespace, Admin.get_storage_info, request)
        is_recent = info.last_backup_at_ms >= (conditions.parse_ms(change.time) or 0)
        return (
            info.last_backup_path
            if is_recent and info.last_backup_path.endswith(f"-{LABEL}.db")
            else ""
        )

    async def _create(self, namespace: str) -> str:
        """Make a backup and return its path, truncated for the Broker's status."""
        request = CreateBackupRequest(label=LABEL)
        response = await self._brokers.run(
            namespace,
            "CreateBackup",
            lambda admin: admin.create_backup(request, timeout_s=self._timeout_s),
        )
        return str(response.path)[:255]


def is_final(error: errors.AnvilError) -> bool:
    """Return whether the error means that repeating a call about backups would not help."""
    if isinstance(error, errors.Unimplemented | errors.PermissionDenied):
        return True
    return isinstance(error, errors.CallError) and error.reason in _FAILURES
