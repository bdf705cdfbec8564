"""Lists the files of a directory that the user wants in a run's workspace."""

from __future__ import annotations

import hashlib
import os
import stat
from collections.abc import Iterator
from pathlib import Path
from typing import Final, NamedTuple

MAX_BYTES: Final = 1 << 30
MAX_ENTRIES: Final = 100_000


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
            Fixture(path.relative_to(directory).as_posix(), path, mode, _digest(path, mode))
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


def _digest(path: Path, mode: int) -> str:
    content = ""
    if stat.S_ISLNK(mode):
        content = hashlib.sha256(os.fsencode(path.readlink())).hexdigest()
    elif stat.S_ISREG(mode):
        with path.open("rb") as file:
            content = hashlib.file_digest(file, "sha256").hexdigest()
    return f"{mode:o}-{content[:32]}"
