"""Stores backups in a directory."""

from pathlib import Path
from typing import IO

from anvilmq_broker.backup.locations.base import Location
from anvilmq_broker.backup.progress import OnProgress
from anvilmq_broker.store.db.libsql import volume


class DirectoryLocation(Location):
    """A directory. Files passed to `put` must be on the same file system."""

    directory: Path

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.url = str(directory)

    def file_names(self) -> list[str]:
        return [path.name for path in self.directory.iterdir()]

    def open(self, file_name: str) -> IO[bytes]:
        return (self.directory / file_name).open("rb")

    def put(self, source: Path, on_progress: OnProgress) -> None:
        volume.replace_durably(source, self.directory / source.name)

    def delete(self, file_name: str) -> None:
        (self.directory / file_name).unlink(missing_ok=True)
