"""Checks a backup, or the data directory of a stopped broker."""

from __future__ import annotations

import tempfile
from contextlib import closing
from pathlib import Path

import msgspec

from anvilmq_broker.backup import snapshot
from anvilmq_broker.backup.errors import BackupError, reporting
from anvilmq_broker.backup.locations.urls import selected_backup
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
    """Check a backup or a data directory without changing its data. Raise BackupError if it is unusable."""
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
            file_name = f"{manifest.name}.db"
            if location.directory is not None:
                location.read_database(manifest, on_progress)
                contents = snapshot.check(location.directory / file_name, on_progress)
            else:
                with tempfile.NamedTemporaryFile(prefix="anvilmq-verify-") as download:
                    location.read_database(manifest, on_progress, download)
                    download.flush()
                    contents = snapshot.check(Path(download.name), on_progress)
            return Verified(f"{location.url}/{file_name}", *contents)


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
