"""Resolves the paths and URLs that administrators give."""

from __future__ import annotations

import posixpath
from pathlib import Path

from anvilmq_broker.backup.errors import BackupError
from anvilmq_broker.backup.locations.base import Location
from anvilmq_broker.backup.locations.directory import DirectoryLocation
from anvilmq_broker.backup.manifest import Manifest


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
        raise BackupError(f"cannot use {url}: {error}; check AWS_ENDPOINT_URL and the other AWS settings") from error


def find_backup(source: str) -> tuple[Location, Manifest]:
    """Find a backup from the name of either of its files, or the newest backup in a directory or S3 prefix."""
    parent, file_name = posixpath.split(source)
    name, extension = posixpath.splitext(file_name)
    if extension in (".db", ".json") and parent != "s3:" and not Path(source).is_dir():
        location = open_location(parent)
        return location, location.read_manifest(name)
    location = open_location(source)
    names = location.backup_names()
    if not names:
        raise BackupError(f"{source} contains no backups; check the location, or name a backup's .db file")
    return location, location.read_manifest(names[-1])
