"""Lists and checks the backups in a running broker's location, without changing them."""

from pathlib import Path
from typing import Final

from anvilmq_broker.backup import snapshot, verify
from anvilmq_broker.backup.errors import NoSpace, reporting
from anvilmq_broker.backup.locations.urls import open_location
from anvilmq_broker.backup.manifest import Listed, Manifest, competing_backup, time_in_name
from anvilmq_broker.backup.progress import ignore
from anvilmq_broker.domain.messages.storage import BackupList, StoredBackup
from anvilmq_broker.store.db.libsql import volume

MAX_LISTED: Final = 2_000


def list_backups(url: str, store_id: str, started_ms: int = 0) -> BackupList:
    """List a location's newest backups.

    `store_id` is the ID in this database's manifests, and `started_ms` is when its broker started.
    """
    with reporting(f"list the backups in {url}"):
        location = open_location(url)
        if location.directory is not None and not location.directory.exists():
            return BackupList([], url)  # The first backup creates the directory.
        listed = location.backups()
    backups = [_describe(name, manifest) for _, name, manifest in listed[:MAX_LISTED]]
    return BackupList(
        backups,
        url,
        _unrestored_backup(listed, store_id),
        _own_backup(listed, store_id),
        competing_backup(listed, store_id, started_ms),
    )


def verify_for_restore(data_dir: Path, url: str, file_name: str) -> BackupList:
    """Check a backup, and the space to restore it beside the database. Raises BackupError."""
    with reporting(f"verify {url.rstrip('/')}/{file_name}"):
        location = open_location(url)
        manifest = location.read_manifest(file_name.removesuffix(".db"))
        _require_space(data_dir, manifest)
        with snapshot.staging_directory(data_dir / volume.DOWNLOADS) as scratch:
            verify.check_backup(location, manifest, ignore, scratch)
    return BackupList([_describe(manifest.name, manifest)], url)


def _require_space(data_dir: Path, manifest: Manifest) -> None:
    free, total = volume.space(data_dir)
    # Below the floor, the restored broker would reject new jobs.
    needed = manifest.size_bytes + volume.floor_bytes(total)
    if free < needed:
        raise NoSpace(
            f"restoring {manifest.name}.db beside the current database needs "
            f"{(needed >> 20) + 1} MiB of disk space, but only {free >> 20} MiB is free; "
            "free some space or expand the volume"
        )


def _describe(name: str, manifest: Manifest | None) -> StoredBackup:
    if manifest is None:
        return StoredBackup(f"{name}.db", time_in_name(name))
    return StoredBackup(
        f"{name}.db",
        manifest.created_at_ms,
        manifest.size_bytes,
        manifest.job_count,
        manifest.schema_version,
    )


def _own_backup(newest_first: list[Listed], store_id: str) -> StoredBackup | None:
    for _, name, manifest in newest_first:
        if manifest is not None and manifest.store_id == store_id:
            return _describe(name, manifest)
    return None


def _unrestored_backup(newest_first: list[Listed], store_id: str) -> str:
    """Return another database's newest backup, unless this database has a backup with jobs."""
    foreign = []
    for _, name, manifest in newest_first:
        if manifest is None or manifest.store_id != store_id:
            foreign.append(f"{name}.db")
        elif manifest.job_count:
            return ""
    return foreign[0] if foreign else ""
