"""Checks a backup, or the data directory of a stopped broker."""

import tempfile
from contextlib import closing
from pathlib import Path

import msgspec

from anvilmq_broker.backup import snapshot
from anvilmq_broker.backup.errors import BackupError, reporting
from anvilmq_broker.backup.locations.base import Location
from anvilmq_broker.backup.locations.urls import selected_backup
from anvilmq_broker.backup.manifest import Manifest
from anvilmq_broker.backup.progress import OnProgress, ignore
from anvilmq_broker.domain.errors import StartupError
from anvilmq_broker.store.db.libsql import damaged_log, volume


class Verified(msgspec.Struct, frozen=True, rename="camel"):
    """A database whose data is intact. `source` is its path or URL. See `snapshot.Contents`."""

    source: str
    schema_version: int
    job_count: int
    inconsistencies: list[str]


def verify(source: str, on_progress: OnProgress = ignore) -> Verified:
    """Check a backup or data directory without changing its data. Raise BackupError if unusable."""
    with reporting(f"verify {source}"):
        if Path(source, volume.DATABASE).exists():
            with closing(lock(Path(source))):
                lost = damaged_log.count_ignored_commits(Path(source))
                if lost >= damaged_log.MIN_LOST:
                    remedy = (
                        "save the earlier ones with `anvilmq admin salvage`, or restore a backup"
                    )
                    raise BackupError(f"{damaged_log.describe(lost)}; {remedy}")
                return Verified(
                    str(Path(source)), *snapshot.check(Path(source, volume.DATABASE), on_progress)
                )
        with selected_backup(source, on_progress) as (location, manifest):
            contents = check_backup(location, manifest, on_progress)
            return Verified(f"{location.url}/{manifest.name}.db", *contents)


def check_backup(
    location: Location, manifest: Manifest, on_progress: OnProgress, scratch: Path | None = None
) -> snapshot.Contents:
    """Check a backup's checksum and data. A remote one is downloaded to `scratch`, or to TMPDIR."""
    if location.directory is not None:
        location.read_database(manifest, on_progress)
        return snapshot.check(location.directory / f"{manifest.name}.db", on_progress)
    with tempfile.NamedTemporaryFile(prefix="anvilmq-verify-", dir=scratch) as download:
        location.read_database(manifest, on_progress, download)
        download.flush()
        return snapshot.check(Path(download.name), on_progress)


def lock(data_dir: Path) -> volume.Lock:
    """Keep a broker from starting on a data directory. Raise BackupError if one is running."""
    try:
        return volume.Lock(data_dir, 0)
    except StartupError as error:
        if error.reason != "data_folder_in_use":
            raise
        raise BackupError(
            f"a broker is using {data_dir}; stop it, or run `anvilmq admin backup`, which checks a copy of its data"
        ) from error
