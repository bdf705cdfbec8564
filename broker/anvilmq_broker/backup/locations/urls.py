"""Resolves the paths and URLs that administrators give."""

import posixpath
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path

from anvilmq_broker.backup.errors import BackupError, NoBackups, NoSpace
from anvilmq_broker.backup.locations.base import Location
from anvilmq_broker.backup.locations.directory import DirectoryLocation
from anvilmq_broker.backup.manifest import Listed, Manifest
from anvilmq_broker.backup.progress import OnProgress
from anvilmq_broker.domain.errors import Corrupt, StartupError
from anvilmq_broker.store.db import migrations


def open_location(url: str) -> Location:
    """Return the location for a directory or an s3://BUCKET/PREFIX URL."""
    if "://" not in url:
        return DirectoryLocation(Path(url))
    if not url.startswith("s3://"):
        raise BackupError(f"{url} is not supported; use a path or s3://BUCKET/PREFIX")
    try:
        from anvilmq_broker.backup.locations.s3 import S3Location

        return S3Location(url)
    except ModuleNotFoundError as error:
        from anvilmq_common.install import missing_dependency

        raise BackupError(missing_dependency(error, "s3")) from error
    except ValueError as error:
        raise BackupError(
            f"cannot use {url}: {error}; check AWS_ENDPOINT_URL and the other AWS settings"
        ) from error


@contextmanager
def selected_backup(source: str, on_progress: OnProgress) -> Iterator[tuple[Location, Manifest]]:
    """Yield the location and the manifest of the backup that `source` selects.

    `source` is a backup's .db or .json file, or a directory or S3 prefix, which selects its newest
    backup. If the `with` block finds the newest backup unusable, the error suggests an older one.
    There is no automatic fallback, because an older backup lacks jobs that the user expects.
    """
    parent, file_name = posixpath.split(source)
    name, extension = posixpath.splitext(file_name)
    is_bucket = parent == "s3:"  # A bucket can have a name such as "backups.db".
    is_backup_file = extension in (".db", ".json") and not is_bucket and not Path(source).is_dir()
    if is_backup_file:
        location = open_location(parent)
        yield location, location.read_manifest(name)
        return
    location = open_location(source)
    backups = location.backups()
    if not backups:
        raise NoBackups(
            f"{source} contains no backups; check the location, or name a backup's .db file"
        )
    newest, *older = backups
    try:
        yield location, location.read_manifest(newest.name)
    except NoSpace:
        raise
    except (BackupError, FileNotFoundError, Corrupt, StartupError) as error:
        raise BackupError(f"{error}. {_suggest(location, older, on_progress)}") from error


def _suggest(location: Location, backups: Sequence[Listed], on_progress: OnProgress) -> str:
    supported = migrations.load("sqlite")[-1].version
    for _, name, manifest in backups:
        if manifest is not None and manifest.schema_version <= supported:
            with suppress(BackupError, OSError):
                location.read_database(manifest, on_progress)
                return f"The newest backup that matches its checksum is {location.url}/{name}.db"
    return "This location has no usable older backup"
