"""Extracts a workspace into a directory on this machine.

A step controls the archive's contents, so no path is ever resolved as a whole. Each directory is
opened relative to its parent without following links, and each file replaces its old version by a
rename. Neither a link in the archive nor one that is already there can redirect a write.

A file that the user has changed since it last matched the workspace is never replaced.
"""

import contextlib
import io
import itertools
import os
import secrets
import shutil
import stat
import tarfile
import tempfile
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path, PurePosixPath
from typing import IO, Final, NamedTuple

from anvilmq_local import fixtures
from anvilmq_local.file_history import Baseline, FileHistory
from anvilmq_local.fixtures import Version

_OPEN_DIRECTORY: Final = os.O_RDONLY | os.O_DIRECTORY
_CONFLICT_SUFFIX: Final = ".from-run"
_COPY_BYTES: Final = 1 << 20

OnConflict = Callable[[str, str], None]
"""Gets the path of a file that both the user and a step changed, and that of the step's version."""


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


def extract(
    archive: tarfile.TarFile,
    directory: Path,
    history: FileHistory | None = None,
    on_conflict: OnConflict | None = None,
) -> Export:
    """Write the contents of an archive's top directory into `directory`. Raises ExportError.

    `history` shows who has changed each file, and is updated.
    """
    files = 0
    skipped = []
    name = ""
    try:
        with tempfile.TemporaryFile(dir=directory) as spool:
            exporter = _Exporter(archive, directory, history or FileHistory(), spool, on_conflict)
            for member in archive:
                parts = _parts(member.name)
                if not parts:
                    continue
                name = "/".join(parts)
                if not _is_safe(member):
                    skipped.append(name)
                elif member.isdir():
                    exporter.add_directory(parts)
                elif exporter.add_file(member, parts) and not member.issym():
                    files += 1
    except OSError as error:
        problem = error.strerror or str(error)
        if isinstance(error, NotADirectoryError):
            problem = "a link or a file is in the place of a directory"
        raise ExportError(f"{directory / name} cannot be written ({problem})") from None
    return Export(files, skipped)


class _Exporter:
    """Decides what happens to each member of an archive.

    The archive can be read only once, so each file first goes to the end of `spool`. It stays there
    unless the directory gets the same content, because a hard link to it may follow.
    """

    def __init__(
        self,
        archive: tarfile.TarFile,
        directory: Path,
        history: FileHistory,
        spool: IO[bytes],
        on_conflict: OnConflict | None,
    ) -> None:
        self._archive = archive
        self._top = directory.resolve()
        self._history = history
        self._spool = spool
        self._on_conflict = on_conflict
        self._spooled: dict[Sequence[str], range] = {}

    def add_directory(self, parts: Sequence[str]) -> None:
        """Create a directory, unless it is an input that the user has deleted."""
        baseline = self._history.baseline(self._top, "/".join(parts))
        if baseline is None or not baseline.is_input:
            with _opened_directory(self._top, parts):
                pass

    def add_file(self, member: tarfile.TarInfo, parts: Sequence[str]) -> bool:
        """Export a file or a link, and return whether anything was written."""
        name = "/".join(parts)
        start = self._spool.seek(0, io.SEEK_END)
        incoming = self._stage(member, start)
        existing = _read_version(self._top, parts)
        baseline = self._history.baseline(self._top, name)
        if baseline is not None and _user_has_changed(baseline, existing, incoming):
            self._spooled[parts] = range(start, self._spool.seek(0, io.SEEK_END))
            if not _step_has_changed(baseline, incoming):
                return False
            if existing is not None:
                return self._keep_both(member, parts, incoming, start)
        # A file that was not there to be copied in has been created by the user since.
        is_new = baseline is None and self._history.is_in_source(self._top, name)
        if is_new and existing is not None and not existing.has_content_of(incoming):
            self._spooled[parts] = range(start, self._spool.seek(0, io.SEEK_END))
            return self._keep_both(member, parts, incoming, start)
        kept_mode = _kept_mode(baseline, existing, incoming)
        is_current = existing is not None and existing.has_content_of(incoming)
        if existing is not None and is_current and (member.issym() or kept_mode == existing.mode):
            is_written = False
            mode = existing.mode
        else:
            is_written = True
            mode = self._write(member, parts, start, kept_mode)
        is_untouched_input = baseline is not None and not _step_has_changed(baseline, incoming)
        if is_written or not is_untouched_input:
            on_disk = incoming._replace(mode=mode)
            self._history.record_export(self._top, name, in_workspace=incoming, on_disk=on_disk)
        if parts not in self._spooled:
            self._spool.truncate(start)
        return is_written

    def _stage(self, member: tarfile.TarInfo, start: int) -> Version:
        """Append a member's content to the spool, which ends at `start`, and return its version."""
        if member.issym():
            return fixtures.link_version(member.linkname, stat.S_IFLNK | 0o777)
        if member.isreg():
            content = self._archive.extractfile(member)
            assert content is not None
            with content:
                shutil.copyfileobj(content, self._spool)
        else:
            self._stage_hard_link(_parts(member.linkname) or (".",))
        self._spool.seek(start)
        # The mode loses its setuid, setgid and sticky bits.
        return fixtures.file_version(self._spool, stat.S_IFREG | member.mode & 0o777)

    def _stage_hard_link(self, target: Sequence[str]) -> None:
        """Append the content of an earlier member, which is in the spool or in the directory."""
        if target in self._spooled:
            span = self._spooled[target]
            for offset in span[::_COPY_BYTES]:
                self._spool.seek(offset)
                chunk = self._spool.read(min(_COPY_BYTES, span.stop - offset))
                self._spool.seek(0, io.SEEK_END)
                self._spool.write(chunk)
            return
        *parents, name = target
        with (
            _opened_directory(self._top, parents) as parent,
            os.fdopen(os.open(name, os.O_RDONLY | os.O_NOFOLLOW, dir_fd=parent), "rb") as content,
        ):
            shutil.copyfileobj(content, self._spool)

    def _keep_both(
        self, member: tarfile.TarInfo, parts: Sequence[str], incoming: Version, start: int
    ) -> bool:
        """Put a step's version beside the user's, and return whether it had to be written."""
        *parents, name = parts
        for number in itertools.count(1):
            suffix = _CONFLICT_SUFFIX if number == 1 else f"{_CONFLICT_SUFFIX}-{number}"
            beside = (*parents, name + suffix)
            occupant = _read_version(self._top, beside)
            if occupant is None or occupant.has_content_of(incoming):
                break
        if occupant is None:
            self._write(member, beside, start, kept_mode=None)
        if self._on_conflict is not None:
            self._on_conflict("/".join(parts), "/".join(beside))
        return occupant is None

    def _write(
        self, member: tarfile.TarInfo, parts: Sequence[str], start: int, kept_mode: int | None
    ) -> int:
        """Write a link, or the file that starts at `start` in the spool. Return its new mode."""
        *parents, name = parts
        temporary = f".anvilmq-{secrets.token_hex(8)}"
        with _opened_directory(self._top, parents) as parent:
            try:
                if member.issym():
                    os.symlink(member.linkname, temporary, dir_fd=parent)
                else:
                    flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL
                    descriptor = os.open(
                        temporary, flags, member.mode & 0o777 | 0o600, dir_fd=parent
                    )
                    with os.fdopen(descriptor, "wb") as target:
                        if kept_mode is not None:
                            os.fchmod(descriptor, kept_mode & 0o777)
                        self._spool.seek(start)
                        shutil.copyfileobj(self._spool, target)
                os.replace(temporary, name, src_dir_fd=parent, dst_dir_fd=parent)
                return os.lstat(name, dir_fd=parent).st_mode
            finally:
                with contextlib.suppress(FileNotFoundError):
                    os.unlink(temporary, dir_fd=parent)


def _user_has_changed(baseline: Baseline, existing: Version | None, incoming: Version) -> bool:
    """Return whether the user has deleted an input, or edited a file differently than a step."""
    if existing is None:
        return baseline.is_input
    return not existing.has_content_of(baseline.version) and not existing.has_content_of(incoming)


def _step_has_changed(baseline: Baseline, incoming: Version) -> bool:
    return not incoming.has_content_of(baseline.version) or _has_new_mode(baseline, incoming)


def _has_new_mode(baseline: Baseline, incoming: Version) -> bool:
    if not stat.S_ISREG(incoming.mode):
        return False
    # A pod's fsGroup makes the copies writable for the group.
    return incoming.mode | stat.S_IWGRP != baseline.version.mode | stat.S_IWGRP


def _kept_mode(
    baseline: Baseline | None, existing: Version | None, incoming: Version
) -> int | None:
    """Return the mode that a replaced file keeps, or None if it gets the workspace's mode."""
    if existing is None or not stat.S_ISREG(existing.mode):
        return None
    if baseline is not None:
        return None if _has_new_mode(baseline, incoming) else existing.mode
    # The step never saw this file. It keeps its mode, unless a program could then not be run.
    becomes_executable = incoming.mode & stat.S_IXUSR and not existing.mode & stat.S_IXUSR
    return None if becomes_executable else existing.mode


def _read_version(top: Path, parts: Sequence[str]) -> Version | None:
    """Return the state of a path below `top`, or None if nothing is there."""
    *parents, name = parts
    try:
        with _opened_directory(top, parents, creates=False) as parent:
            return fixtures.version_of(name, os.lstat(name, dir_fd=parent).st_mode, parent)
    except FileNotFoundError:
        return None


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


@contextlib.contextmanager
def _opened_directory(top: Path, parts: Sequence[str], *, creates: bool = True) -> Iterator[int]:
    """Yield the descriptor of a directory below `top`. `creates` adds the missing ones."""
    descriptor = os.open(top, _OPEN_DIRECTORY)
    try:
        for part in parts:
            if creates:
                with contextlib.suppress(FileExistsError):
                    os.mkdir(part, dir_fd=descriptor)
            child = os.open(part, _OPEN_DIRECTORY | os.O_NOFOLLOW, dir_fd=descriptor)
            os.close(descriptor)
            descriptor = child
        yield descriptor
    finally:
        os.close(descriptor)
