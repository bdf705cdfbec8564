"""Extracts a workspace into a directory on this machine.

A step controls the archive's contents, so no path is ever resolved as a whole. Each directory is
opened relative to its parent without following links, and each file replaces its old version by a
rename. Neither a link in the archive nor one that is already there can redirect a write.
"""

from __future__ import annotations

import contextlib
import os
import secrets
import shutil
import tarfile
from collections.abc import Iterator, Sequence
from pathlib import Path, PurePosixPath
from typing import IO, Final, NamedTuple

_OPEN_DIRECTORY: Final = os.O_RDONLY | os.O_DIRECTORY


class Export(NamedTuple):
    """The outcome of an export.

    Attributes:
        files: The number of files that were written.
        skipped: The paths of the special files, and of the links that could leave the directory.
    """

    files: int
    skipped: list[str]


class ExportError(Exception):
    """An entry could not be written."""


def extract(archive: tarfile.TarFile, directory: Path) -> Export:
    """Write the contents of an archive's top directory into `directory`. Raises ExportError."""
    files = 0
    skipped = []
    for member in archive:
        parts = _parts(member.name)
        if not parts:
            continue
        name = "/".join(parts)
        if not _is_safe(member):
            skipped.append(name)
            continue
        try:
            _write(archive, member, directory, parts)
        except OSError as error:
            problem = error.strerror or str(error)
            if isinstance(error, NotADirectoryError):
                problem = "a link or a file is in the place of a directory"
            raise ExportError(f"{directory / name} cannot be written ({problem})") from None
        if member.isreg() or member.islnk():
            files += 1
    return Export(files, skipped)


def _parts(name: str) -> tuple[str, ...]:
    """Return the parts of a member's path below the top directory. Raises ExportError."""
    parts = PurePosixPath(name.lstrip("/")).parts
    if ".." in parts:
        raise ExportError(f"the engine has sent the invalid path {name!r}")
    return parts[1:]


def _is_safe(member: tarfile.TarInfo) -> bool:
    """Return whether a member is a file, a directory, or a link that can only lead downwards."""
    if member.issym():
        target = PurePosixPath(member.linkname)
        return not target.is_absolute() and ".." not in target.parts
    return member.isreg() or member.isdir() or member.islnk()


def _write(
    archive: tarfile.TarFile, member: tarfile.TarInfo, top: Path, parts: Sequence[str]
) -> None:
    if member.isdir():
        with _opened_directory(top, parts):
            return
    *parents, name = parts
    temporary = f".anvilmq-{secrets.token_hex(8)}"
    with _opened_directory(top, parents) as parent:
        try:
            if member.issym():
                os.symlink(member.linkname, temporary, dir_fd=parent)
            else:
                # The mode loses its setuid, setgid and sticky bits.
                mode = member.mode & 0o777 | 0o600
                flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL
                with (
                    _content(archive, member, top) as source,
                    os.fdopen(os.open(temporary, flags, mode, dir_fd=parent), "wb") as target,
                ):
                    shutil.copyfileobj(source, target)
            os.replace(temporary, name, src_dir_fd=parent, dst_dir_fd=parent)
        finally:
            with contextlib.suppress(FileNotFoundError):
                os.unlink(temporary, dir_fd=parent)


def _content(archive: tarfile.TarFile, member: tarfile.TarInfo, top: Path) -> IO[bytes]:
    """Open a member's content. That of a hard link is in a file that has already been written."""
    if member.isreg():
        content = archive.extractfile(member)
        assert content is not None
        return content
    *parents, name = _parts(member.linkname) or (".",)
    with _opened_directory(top, parents) as parent:
        return os.fdopen(os.open(name, os.O_RDONLY | os.O_NOFOLLOW, dir_fd=parent), "rb")


@contextlib.contextmanager
def _opened_directory(top: Path, parts: Sequence[str]) -> Iterator[int]:
    """Yield the descriptor of a directory below `top`, creating the missing ones."""
    descriptor = os.open(top, _OPEN_DIRECTORY)
    try:
        for part in parts:
            with contextlib.suppress(FileExistsError):
                os.mkdir(part, dir_fd=descriptor)
            child = os.open(part, _OPEN_DIRECTORY | os.O_NOFOLLOW, dir_fd=descriptor)
            os.close(descriptor)
            descriptor = child
        yield descriptor
    finally:
        os.close(descriptor)
