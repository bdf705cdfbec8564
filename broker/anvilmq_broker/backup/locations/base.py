"""The operations that directories and S3 prefixes share."""

import hashlib
from abc import ABC, abstractmethod
from contextlib import AbstractContextManager, suppress
from pathlib import Path
from typing import IO, Final

import msgspec

from anvilmq_broker.backup import manifest as manifests
from anvilmq_broker.backup.errors import BackupError
from anvilmq_broker.backup.manifest import Listed, Manifest
from anvilmq_broker.backup.progress import OnProgress, Progress

_CHUNK_BYTES: Final = 4 << 20


class Location(ABC):
    """A flat collection of files. Failures of the underlying storage are raised as OSError.

    Attributes:
        url: The path or S3 URL, for use in messages.
        directory: The local directory, or None if the location is remote.
    """

    url: str
    directory: Path | None = None

    @abstractmethod
    def file_names(self) -> list[str]:
        """List the files."""

    @abstractmethod
    def open(self, file_name: str) -> AbstractContextManager[IO[bytes]]:
        """Open a file for reading. Raise FileNotFoundError if it does not exist."""

    @abstractmethod
    def put(self, source: Path, on_progress: OnProgress) -> None:
        """Store a local file under its name, atomically and durably. The source may be moved."""

    @abstractmethod
    def delete(self, file_name: str) -> None:
        """Delete a file if it exists."""

    def backup_names(self) -> list[str]:
        """List the names of the complete backups."""
        return sorted(
            name.removesuffix(".json")
            for name in self.file_names()
            if manifests.FILE_NAME.fullmatch(name)
        )

    def backups(self) -> list[Listed]:
        """List the complete backups, newest first. This reads every manifest."""
        listed = []
        for name in self.backup_names():
            manifest = None
            with suppress(BackupError, OSError):
                manifest = self.read_manifest(name)
            listed.append(
                Listed(
                    (manifest and manifest.sequence) or manifests.time_in_name(name), name, manifest
                )
            )
        return sorted(listed, reverse=True)

    def delete_backup(self, name: str) -> None:
        """Delete the manifest first, so that a half-deleted backup never looks complete."""
        self.delete(f"{name}.json")
        self.delete(f"{name}.db")

    def read_manifest(self, name: str) -> Manifest:
        """Return a backup's manifest, or raise BackupError if it is missing or invalid."""
        url = f"{self.url}/{name}.json"
        try:
            with self.open(f"{name}.json") as file:
                manifest = msgspec.json.decode(file.read(manifests.MAX_BYTES), type=Manifest)
        except FileNotFoundError:
            raise BackupError(
                f"{url} does not exist; a backup needs both its .db file and its .json file"
            ) from None
        except (msgspec.DecodeError, UnicodeError, RecursionError) as error:
            raise BackupError(
                f"{url} is not a valid backup manifest ({error}); use another backup"
            ) from None
        # The files may have been renamed, and a manifest must not be able to refer to another path.
        return msgspec.structs.replace(manifest, name=name)

    def read_database(
        self, manifest: Manifest, on_progress: OnProgress, output: IO[bytes] | None = None
    ) -> None:
        """Read a backup's database, optionally into `output`. Raise BackupError if it differs from
        the manifest.
        """
        digest, size = hashlib.sha256(), 0
        with self.open(f"{manifest.name}.db") as file:
            while size <= manifest.size_bytes and (chunk := file.read(_CHUNK_BYTES)):
                digest.update(chunk)
                size += len(chunk)
                if output is not None:
                    output.write(chunk)
                on_progress(Progress("reading", size, manifest.size_bytes))
        url = f"{self.url}/{manifest.name}.db"
        if size < manifest.size_bytes:
            raise BackupError(
                f"{url} is truncated ({size} of {manifest.size_bytes} bytes); use another backup"
            )
        if digest.hexdigest() != manifest.sha256:
            raise BackupError(
                f"{url} does not match the checksum in its manifest; use another backup"
            )
