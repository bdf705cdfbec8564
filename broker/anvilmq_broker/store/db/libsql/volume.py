"""Manages the data directory: its lock, its file system and its free space.

The directory contains `db/anvilmq.db` with its WAL, `database.made`, `broker.lock` and `ballast`.
Only the driver may open files under `db/`; see the `guard` module.
"""

import errno
import fcntl
import os
import re
import shutil
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Final

from anvilmq_broker.domain.errors import StartupError

NETWORK_FILE_SYSTEMS: Final = (
    "nfs", "nfs4", "cifs", "smb3", "smbfs", "9p", "ceph", "glusterfs", "lustre", "afs", "beegfs", "fuse",
)  # fmt: skip
"""File system types with unreliable locking or fsync. "fuse" covers all of its subtypes."""

LOCK_FILE: Final = "broker.lock"
DATABASE: Final = "db/anvilmq.db"
CREATED_MARKER: Final = "database.made"
"""A marker file which records that a database was created in this directory."""
STAGING: Final = "copy.tmp"
"""A directory for the copy of the database that a backup or compaction is writing."""
COMPACT_COPY: Final = f"{STAGING}/anvilmq.db"
DOWNLOADS: Final = "download.tmp"
"""A directory for the copy of a remote backup that a running broker is verifying."""
BACKUPS: Final = "backups"
"""The default location of backups."""
REPLACED: Final = "replaced"
"""A directory in which the operator keeps each data directory that a restore has replaced."""
BALLAST_FILE: Final = "ballast"
BALLAST_BYTES: Final = 64 << 20
"""Size of the reserve file in production."""
MIN_FREE_FOR_BALLAST: Final = 128 << 20
"""Free space, beyond the minimum, that is required before the reserve file is created."""
MIN_FREE_TO_START: Final = 32 << 20
"""With less free space than this, startup deletes the reserve file so that it can write."""
FULL_BELOW: Final = 1 << 20
"""With less free space than this, an I/O error at startup is attributed to a full volume."""
_ESCAPED: Final = re.compile(r"\\([0-7]{3})")
_FLOOR_SHARE: Final = 20
_MIN_FLOOR: Final = 128 << 20
_MAX_FLOOR: Final = 2 << 30


class Lock:
    """An exclusive lock on the data directory, held until it is closed or the process exits."""

    def __init__(
        self,
        directory: Path,
        wait_s: float,
        *,
        sleep: Callable[[float], None] = time.sleep,
        monotonic: Callable[[], float] = time.monotonic,
    ) -> None:
        """Acquire the lock within `wait_s` seconds, or raise a StartupError naming its holder."""
        try:
            self._file = os.open(
                directory / LOCK_FILE, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600
            )
        except OSError as error:
            raise _unusable(directory / LOCK_FILE, error) from error
        deadline = monotonic() + wait_s
        while not self._try():
            if monotonic() >= deadline:
                holder = (
                    os.pread(self._file, 200, 0).decode("utf-8", "replace").strip()
                    or "an unknown process"
                )
                os.close(self._file)
                raise StartupError(
                    "data_folder_in_use",
                    f"{directory} is in use by {holder}: stop that broker first, or wait for it to exit by setting "
                    "ANVILMQ_LOCK_WAIT=60s",
                )
            sleep(0.1)
        # The text only helps to identify the holder, so a full volume must not prevent locking.
        with suppress(OSError):
            os.ftruncate(self._file, 0)
            os.pwrite(self._file, f"process {os.getpid()} on {os.uname().nodename}\n".encode(), 0)

    @property
    def descriptor(self) -> int:
        """The file descriptor, for sharing the lock with a child process."""
        return self._file

    def close(self) -> None:
        """Release the lock. Safe to call twice."""
        if self._file >= 0:
            os.close(self._file)
            self._file = -1

    def _try(self) -> bool:
        try:
            fcntl.flock(self._file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            return False
        return True


class Ballast:
    """A file that reserves disk space, because even deletions and checkpoints fail on a completely
    full disk.
    """

    def __init__(self, directory: Path, size: int) -> None:
        """Use a size of 0 to disable the reserve file."""
        self._path = directory / BALLAST_FILE
        self._size = size

    def create(self) -> None:
        """Create the file if it is missing and there is space for it."""
        if not self._size or self._path.exists():
            return
        try:
            with self._path.open("wb") as file:
                if hasattr(os, "posix_fallocate"):
                    os.posix_fallocate(file.fileno(), 0, self._size)
                else:
                    file.write(bytes(self._size))
        except OSError:
            self.drop()

    def drop(self) -> bool:
        """Delete the file and return whether it existed."""
        try:
            self._path.unlink()
        except OSError:
            return False
        return True


def prepare(directory: Path) -> None:
    """Create the data directory and its private `db` subdirectory, and flush them to disk."""
    db_directory = directory / "db"
    try:
        db_directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        for path in (directory, directory.parent):
            _flush(path)
    except OSError as error:
        raise _unusable(directory, error) from error
    if not os.access(db_directory, os.W_OK | os.X_OK):
        raise _not_writable(directory)


def check_not_lost(directory: Path) -> None:
    """Raise StartupError if this directory once held a database that is now missing or empty."""
    path = directory / DATABASE
    exists = path.exists()
    if exists and path.stat().st_size:
        return
    # Older directories have no marker, but the reserve file (`ballast`) also shows that a broker
    # has run here.
    markers = [
        name
        for name in (CREATED_MARKER, *([BALLAST_FILE] if exists else []))
        if (directory / name).exists()
    ]
    if markers:
        raise StartupError(
            "database_lost",
            f"{path} is {'empty' if exists else 'missing'}, but {directory} was used before ({markers[0]} exists): restore a "
            "backup into an empty directory, or use a new data directory to start without data",
        )


def was_left_open(directory: Path) -> bool:
    """Return whether the last shutdown was unclean. A clean shutdown removes the WAL file."""
    return (directory / f"{DATABASE}-wal").exists()


def mark_created(directory: Path) -> None:
    """Record that the database exists, so that `check_not_lost` can detect its loss."""
    path = directory / CREATED_MARKER
    if path.exists():
        return
    try:
        path.touch(0o600)
        _flush(directory)
    except OSError as error:
        raise _unusable(path, error) from error


def remove_temporary_copies(directory: Path) -> None:
    """Delete the files of an unfinished backup or compaction."""
    shutil.rmtree(directory / STAGING, ignore_errors=True)


def replaced_databases(directory: Path) -> tuple[str, ...]:
    """Return the relative paths of the data directories that restores replaced, oldest first."""
    databases = sorted(directory.glob(f"{REPLACED}/*/{DATABASE}"))
    return tuple(f"{REPLACED}/{path.parents[1].name}" for path in databases)


def directory_bytes(directory: Path) -> int:
    """Return the total size of the files below a directory, which may be deleted meanwhile."""
    total = 0
    for parent, _, file_names in os.walk(directory):
        for file_name in file_names:
            with suppress(OSError):
                total += Path(parent, file_name).lstat().st_size
    return total


def create_directory(directory: Path) -> list[Path]:
    """Durably create a private directory and its parents. Return the new ones, outermost first."""
    missing = [path for path in (*reversed(directory.parents), directory) if not path.exists()]
    for path in missing:
        path.mkdir(0o700, exist_ok=True)
        _flush(path.parent)
    return missing


def flush_file(path: Path) -> None:
    """Flush a file that no connection in this process has open."""
    with path.open("rb") as file:
        os.fsync(file.fileno())


def replace_durably(source: Path, target: Path) -> None:
    """Rename a file or directory so that, even after a power loss, the target is either complete or
    unchanged.
    """
    if source.is_dir():
        _flush(source)
    else:
        flush_file(source)
    # Earlier deletions must be durable first. An old WAL would corrupt a new database file.
    _flush(target.parent)
    source.replace(target)
    _flush(target.parent)


def full_error(directory: Path) -> StartupError:
    """Return the error for a volume that is too full to start on."""
    return StartupError(
        "storage_full",
        f"the volume that holds {directory} is full: free some space or expand the volume",
    )


def _flush(directory: Path) -> None:
    try:
        descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    except PermissionError:
        # The parent directory may belong to another user, in which case the broker did not create
        # it.
        return
    try:
        os.fsync(descriptor)
    except OSError as error:
        # EINVAL means that the file system does not support fsync on directories.
        if error.errno != errno.EINVAL:
            raise
    finally:
        os.close(descriptor)


def _not_writable(directory: Path) -> StartupError:
    return StartupError(
        "data_folder_unusable",
        f"{directory} is not writable by user {os.getuid()}: change its owner or ANVILMQ_DATA_DIR",
    )


def _unusable(path: Path, error: OSError) -> StartupError:
    if error.errno in (errno.ENOSPC, errno.EDQUOT):
        return full_error(path)
    if error.errno == errno.EACCES:
        return _not_writable(path)
    return StartupError(
        "data_folder_unusable",
        f"cannot create {path}: {error.strerror}; set ANVILMQ_DATA_DIR to a writable directory",
    )


def check_mount(directory: Path, allowed: str, mountinfo: str | None = None) -> str | None:
    """Reject network file systems, and return a warning if the file system is held in memory.

    Args:
        allowed: Comma-separated file system types to accept anyway.
        mountinfo: Contents of /proc/self/mountinfo. By default it is read on Linux, and other
            systems are not checked.
    """
    if mountinfo is None:
        if not sys.platform.startswith("linux"):
            return None
        mountinfo = Path("/proc/self/mountinfo").read_text("utf-8", "replace")
    kind = _file_system(directory.resolve(), mountinfo)
    is_network = kind.split(".")[0] in NETWORK_FILE_SYSTEMS
    if is_network and kind not in map(str.strip, allowed.split(",")):
        raise StartupError(
            "file_system_unsafe",
            f"{directory} is on {kind}, where locking and fsync are unreliable: use a block volume, or accept the risk "
            f"with ANVILMQ_ALLOW_FILESYSTEM={kind}",
        )
    return (
        f"{directory} is on {kind}, so all data will be lost when this machine restarts"
        if kind in ("tmpfs", "ramfs")
        else None
    )


def floor_bytes(total: int) -> int:
    """Return the free space that new jobs require: 5% of the volume, from 128 MiB to 2 GiB."""
    return min(max(total // _FLOOR_SHARE, _MIN_FLOOR), _MAX_FLOOR)


def space(directory: Path) -> tuple[int, int]:
    """Return the volume's available and total size in bytes."""
    stat = os.statvfs(directory)
    return stat.f_bavail * stat.f_frsize, stat.f_blocks * stat.f_frsize


def is_same(first: Path, second: Path) -> bool:
    """Return whether two directories, which need not exist yet, are on the same volume."""
    return _device(first) == _device(second)


def _device(directory: Path) -> int | None:
    for path in (directory.absolute(), *directory.absolute().parents):
        with suppress(OSError):
            return path.stat().st_dev
    return None


def temporary_bytes(directory: Path) -> int:
    """Return the size of the copies that a backup, a verification or a compaction is using."""
    copies = (path for name in (STAGING, DOWNLOADS) for path in (directory / name).glob("*"))
    try:
        return sum(map(_size, copies))
    except FileNotFoundError:
        return 0  # The copy has just been removed.


def backup_sizes(directory: Path) -> list[int]:
    """Return the sizes of the finished backups in a directory, which need not exist."""
    return [_size(path) for path in directory.glob("anvilmq-*.db")]


def sizes(directory: Path) -> dict[str, int]:
    """Return the sizes of the database and WAL files in bytes. A missing file has size 0."""
    return {
        part: _size(directory / f"{DATABASE}{suffix}")
        for part, suffix in (("db", ""), ("wal", "-wal"))
    }


def _size(path: Path) -> int:
    try:
        return path.stat().st_size
    except FileNotFoundError:
        return 0


def _file_system(path: Path, mountinfo: str) -> str:
    best, kind = "", "unknown"
    for line in mountinfo.splitlines():
        left, _, right = line.partition(" - ")
        fields = left.split(" ")
        if len(fields) < 5 or not right:
            continue
        point = _ESCAPED.sub(lambda match: chr(int(match[1], 8)), fields[4])
        if (path == Path(point) or Path(point) in path.parents) and len(point) >= len(best):
            best, kind = point, right.split(" ")[0]
    return kind
