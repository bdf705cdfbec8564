"""Messages for storage information, backups, compaction and maintenance mode.

They are all sent as queries, because the engine must handle them between transactions.
"""

from typing import Final

import msgspec

LABEL_PATTERN: Final = r"[A-Za-z0-9._-]{1,63}"
BACKUP_FILE_PATTERN: Final = r"[A-Za-z0-9._-]{1,252}\.db"


class RestoreOrigin(msgspec.Struct, frozen=True):
    """The fields of the RestoreOrigin message. A restored database stores them as JSON."""

    restored_at_ms: int
    backup: str
    backup_at_ms: int


class GetStorageInfo(msgspec.Struct, frozen=True, array_like=True, tag=500):
    """Get disk usage, row counts and the state of backups. Returns StorageInfo."""

    skip_counts: bool = False
    first_receipt: tuple[int, str, str] = (0, "", "")


class StorageInfo(msgspec.Struct, frozen=True, array_like=True, tag=501):
    """The fields of GetStorageInfoResponse."""

    job_count: int = 0
    receipt_count: int = 0
    event_count: int = 0
    database_bytes: int = 0
    wal_bytes: int = 0
    reclaimable_bytes: int = 0
    disk_free_bytes: int = 0
    last_backup_at_ms: int = 0
    last_backup_path: str = ""
    last_backup_error: str = ""
    next_backup_at_ms: int = 0
    operation: str = ""
    operation_step: str = ""
    operation_done_bytes: int = 0
    operation_total_bytes: int = 0
    lost_writes_at_ms: int = 0
    lost_transactions: int = 0
    next_receipt: tuple[int, str, str] | None = None
    """If set, more receipts remain. Pass it as `first_receipt` to count them."""
    replaced_databases: tuple[str, ...] = ()
    replaced_database_bytes: dict[str, int] = {}
    disk_full: bool = False
    waiting_dead_letters: int = 0
    old_failure_bytes: int = 0
    deleted_failure_count: int = 0
    first_deleted_failure_at_ms: int = 0
    deleted_failure_queues: tuple[str, ...] = ()


class CreateBackup(msgspec.Struct, frozen=True, array_like=True, tag=502):
    """Write a backup to the configured location. Returns CreatedBackup once verified and stored."""

    label: str = ""


class CreatedBackup(msgspec.Struct, frozen=True, array_like=True, tag=503):
    """The fields of CreateBackupResponse."""

    path: str
    size_bytes: int
    sha256: str
    location: str


class ListBackups(msgspec.Struct, frozen=True, array_like=True, tag=507):
    """List the backups in the configured location. Returns BackupList."""


class VerifyBackup(msgspec.Struct, frozen=True, array_like=True, tag=508):
    """Check that a backup could be restored. Returns a BackupList with only that backup."""

    path: str


class StoredBackup(msgspec.Struct, frozen=True, array_like=True):
    """The fields of the Backup message."""

    path: str
    created_at_ms: int
    size_bytes: int = 0
    job_count: int = 0
    schema_version: int = 0


class BackupList(msgspec.Struct, frozen=True, array_like=True, tag=509):
    """The fields of ListBackupsResponse."""

    backups: list[StoredBackup]
    location: str
    unrestored_backup: str = ""
    own_backup: StoredBackup | None = None
    """This database's newest backup. It is not part of the response."""
    competing_backup: str = ""


class CompactStorage(msgspec.Struct, frozen=True, array_like=True, tag=504):
    """Rewrite the database without its unused pages. Returns CompactedStorage."""


class CompactedStorage(msgspec.Struct, frozen=True, array_like=True, tag=505):
    """The disk space that a compaction released."""

    freed_bytes: int


class SetMaintenance(msgspec.Struct, frozen=True, array_like=True, tag=506):
    """Turn maintenance mode on or off. Returns Done."""

    enabled: bool
    reason: str = ""


BackupInspection = ListBackups | VerifyBackup
FileQuery = CreateBackup | CompactStorage | BackupInspection
"""The queries that run in a child process."""
StorageQuery = GetStorageInfo | SetMaintenance | FileQuery
StorageResult = StorageInfo | CreatedBackup | CompactedStorage | BackupList
