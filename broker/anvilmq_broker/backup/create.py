"""Creates backups and deletes the oldest scheduled ones."""

import hashlib
import socket
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import msgspec

from anvilmq_broker.backup import history, journal, snapshot
from anvilmq_broker.backup.errors import BackupError, reporting
from anvilmq_broker.backup.locations.base import Location
from anvilmq_broker.backup.locations.urls import open_location
from anvilmq_broker.backup.manifest import Listed, Manifest, backup_name
from anvilmq_broker.backup.progress import OnProgress, ignore
from anvilmq_broker.store.db.libsql import volume


def create_backup(
    data_dir: Path,
    url: str,
    *,
    now_ms: int,
    label: str = "",
    store_id: str = "",
    last_sequence: int | None = None,
    scheduled: bool = False,
    on_progress: OnProgress = ignore,
    on_listing: Callable[[list[Listed]], None] | None = None,
) -> Manifest:
    """Back up a database, which may be in use, to a directory or S3 prefix.

    `store_id` identifies the database, so that retention deletes only that database's backups.
    `last_sequence` is the sequence number of the last backup made from `data_dir`. `on_listing`
    receives the location's earlier backups, newest first. Raises BackupError on failure.
    """
    with (
        reporting(f"back up to {url}"),
        snapshot.staging_directory(staging_path(data_dir, url)) as staging,
    ):
        location = open_location(url)
        name = backup_name(now_ms, label)
        journal.delete_orphans(data_dir, location)
        existing = location.backups()
        if on_listing is not None:
            on_listing(existing)
        if any(backup.name == name for backup in existing):
            raise BackupError(f"{url} already contains {name}; try again")
        sequences_of_database = [
            backup.sequence
            for backup in existing
            if backup.manifest and backup.manifest.store_id == store_id
        ]
        # If this database has a later backup than `data_dir` knows of, `data_dir` is a copy or was
        # rolled back. Treat it as a new database, so that retention keeps the original's backups.
        if last_sequence is not None and max(sequences_of_database, default=0) > last_sequence:
            store_id = history.new_id()
        database = staging / f"{name}.db"
        contents = snapshot.copy(
            data_dir, database, on_progress, spare_bytes=_spare_bytes(data_dir, staging)
        )
        with database.open("rb") as file:
            sha256 = hashlib.file_digest(file, "sha256").hexdigest()
        manifest = Manifest(
            name=name,
            created_at_ms=now_ms,
            size_bytes=database.stat().st_size,
            sha256=sha256,
            schema_version=contents.schema_version,
            job_count=contents.job_count,
            store_id=store_id,
            scheduled=scheduled,
            inconsistencies=contents.inconsistencies,
            sequence=_next_sequence(now_ms, last_sequence, existing),
        )
        with journal.changing(data_dir, name):
            _publish(location, database, manifest, on_progress)
        return manifest


def _next_sequence(now_ms: int, last_sequence: int | None, newest_first: list[Listed]) -> int:
    """Return a new backup's sequence number: the time, raised to exceed every earlier number."""
    after_last_known = (last_sequence or 0) + 1
    after_newest_listed = newest_first[0].sequence + 1 if newest_first else 0
    return max(now_ms, after_last_known, after_newest_listed)


def staging_path(data_dir: Path, url: str) -> Path:
    """Return the directory in which a backup is written and checked before it is published."""
    if "://" in url:
        return data_dir / volume.STAGING
    # Several brokers may back up to the same directory, so each gets its own subdirectory.
    identity = repr((socket.gethostname(), data_dir.resolve()))
    broker = hashlib.sha256(identity.encode()).hexdigest()[:16]
    return Path(url) / f".{broker}.tmp"


def apply_retention(data_dir: Path, url: str, latest: Manifest, keep: int) -> None:
    """Delete the oldest scheduled backups of the same database until `keep` remain, including
    `latest`.
    """
    with reporting(f"delete old backups from {url}"):
        location = open_location(url)
        # Leave a backup alone if its manifest is unreadable, because it may belong to another
        # database.
        earlier = [
            name
            for sequence, name, manifest in location.backups()
            if manifest
            and manifest.scheduled
            and manifest.store_id == latest.store_id
            and sequence < latest.sequence
        ]
        for name in earlier[keep - 1 :]:
            with journal.changing(data_dir, name):
                location.delete_backup(name)


def _spare_bytes(data_dir: Path, staging: Path) -> int:
    """Return the space to leave free so that the broker keeps accepting jobs."""
    _, total = volume.space(data_dir)
    return volume.floor_bytes(total) if staging.stat().st_dev == data_dir.stat().st_dev else 0


def _publish(
    location: Location, database: Path, manifest: Manifest, on_progress: OnProgress
) -> None:
    manifest_file = database.with_suffix(".json")
    manifest_file.write_bytes(msgspec.json.format(msgspec.json.encode(manifest)) + b"\n")
    try:
        location.put(database, on_progress)
        location.read_database(manifest, on_progress)
        location.put(manifest_file, ignore)
    except OSError, BackupError:
        with suppress(OSError):
            location.delete_backup(manifest.name)
        raise
