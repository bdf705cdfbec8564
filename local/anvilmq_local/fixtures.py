"""Lists the files of a directory that the user wants in a run's workspace."""

import hashlib
import os
import stat
from collections.abc import Iterator
from pathlib import Path
from typing import IO, Final, NamedTuple

MAX_BYTES: Final = 1 << 30
MAX_ENTRIES: Final = 100_000
_HASH_LENGTH: Final = 32
_READ_BYTES: Final = 1 << 20


class Fixture(NamedTuple):
    """A file, a directory or a symbolic link to copy.

    Attributes:
        name: Its path within the directory.
        mode: Its type and permissions.
        digest: A value that changes whenever it has to be copied again.
    """

    name: str
    path: Path
    mode: int
    digest: str


class Version(NamedTuple):
    """The state of a file, a link or a directory.

    Attributes:
        mode: Its type and permissions.
        content: The hash of a file's content or of a link's target.
    """

    mode: int
    content: str

    @classmethod
    def parse(cls, digest: str) -> Version:
        mode, _, content = digest.partition("-")
        return cls(int(mode, 8), content)

    @property
    def digest(self) -> str:
        return f"{self.mode:o}-{self.content}"

    def has_content_of(self, other: Version) -> bool:
        """Return whether both are the same, apart from their permissions."""
        return stat.S_IFMT(self.mode) == stat.S_IFMT(other.mode) and self.content == other.content


def version_of(path: str | Path, mode: int, parent: int | None = None) -> Version:
    """Read a path whose mode is known. It is relative to the directory `parent`, if that is set."""
    if stat.S_ISLNK(mode):
        return link_version(os.readlink(path, dir_fd=parent), mode)
    if not stat.S_ISREG(mode):
        return Version(mode, "")
    with os.fdopen(os.open(path, os.O_RDONLY | os.O_NOFOLLOW, dir_fd=parent), "rb") as file:
        return file_version(file, mode)


def link_version(target: str, mode: int) -> Version:
    """Return the version of a symbolic link."""
    return Version(mode, hashlib.sha256(os.fsencode(target)).hexdigest()[:_HASH_LENGTH])


def file_version(file: IO[bytes], mode: int) -> Version:
    """Return the version of a file whose content is the rest of `file`."""
    content = hashlib.sha256()
    while chunk := file.read(_READ_BYTES):
        content.update(chunk)
    return Version(mode, content.hexdigest()[:_HASH_LENGTH])


def copied_mode(mode: int) -> int:
    """Return the mode of a fixture's copy in the workspace, which every user can read."""
    is_executable = mode & stat.S_IXUSR
    return stat.S_IFMT(mode) | (0o755 if is_executable else 0o644)


def scan(directory: Path) -> list[Fixture]:
    """Return everything in a directory, parents first, without following links.

    Raises:
        ValueError: The directory is unreadable or too large, or has a socket, a pipe or a device.
    """
    remedy = "name a directory with only the files that the steps need"
    try:
        modes = {}
        total_bytes = 0
        for path, status in _walk(directory):
            modes[path] = status.st_mode
            if stat.S_ISREG(status.st_mode):
                total_bytes += status.st_size
            elif not (stat.S_ISDIR(status.st_mode) or stat.S_ISLNK(status.st_mode)):
                raise ValueError(f"{path} is not a file, a directory or a link; {remedy}")
            if total_bytes > MAX_BYTES or len(modes) > MAX_ENTRIES:
                limits = f"{MAX_BYTES >> 30} GiB or {MAX_ENTRIES:,} files"
                raise ValueError(f"{directory} has more than {limits}; {remedy}")
        return [
            Fixture(
                path.relative_to(directory).as_posix(), path, mode, version_of(path, mode).digest
            )
            for path, mode in modes.items()
        ]
    except OSError as error:
        raise ValueError(f"{error.filename} cannot be read ({error.strerror}); {remedy}") from None


def _walk(top: Path) -> Iterator[tuple[Path, os.stat_result]]:
    directories = [top]
    while directories:
        for path in sorted(directories.pop().iterdir()):
            status = path.lstat()
            yield path, status
            if stat.S_ISDIR(status.st_mode):
                directories.append(path)
