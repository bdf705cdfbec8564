"""Manages the private temporary directory that holds the engine's socket.

A running supervisor holds a lock in its directory. If it is killed, the next supervisor finds the
directory unlocked and removes it.
"""

import contextlib
import fcntl
import os
import shutil
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Final

PREFIX: Final = "anvilmq-"
LOCK_FILE: Final = "held"
_MAX_SOCKET_PATH: Final = 103
"""The limit in bytes on macOS. Linux allows 107."""
_RESERVED_PATH_LENGTH: Final = 36


@contextlib.contextmanager
def runtime_dir(candidates: list[Path]) -> Iterator[Path]:
    """Create a private directory and remove it on exit.

    It is created in the first usable candidate, or else in the system's temporary directory. Stale
    directories in the same location are removed first. Raises OSError if it cannot be created.
    """
    temporary = Path(tempfile.gettempdir())
    # TMPDIR can be too long for a socket's path, especially below the long default directory of
    # macOS.
    parent = next(filter(_is_usable, [*candidates, temporary, Path("/tmp")]), temporary)  # noqa: S108
    remove_stale(parent)
    staging = Path(tempfile.mkdtemp(prefix=f".{PREFIX}", dir=parent))
    lock = os.open(staging / LOCK_FILE, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    fcntl.flock(lock, fcntl.LOCK_EX)
    # Rename only after locking. Otherwise a broker starting at the same time could remove the
    # directory as stale.
    directory = staging.rename(parent / staging.name.removeprefix("."))
    try:
        yield directory
    finally:
        shutil.rmtree(directory, ignore_errors=True)
        os.close(lock)


def remove_stale(parent: Path) -> None:
    """Remove the current user's runtime directories whose supervisor exited, ignoring errors."""
    for directory in parent.glob(f"{PREFIX}*"):
        # A directory without a lock file does not belong to a broker.
        with contextlib.suppress(OSError):
            lock = os.open(directory / LOCK_FILE, os.O_RDWR | os.O_CLOEXEC | os.O_NOFOLLOW)
            try:
                fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
                if os.fstat(lock).st_uid == os.getuid():
                    shutil.rmtree(directory)
            finally:
                os.close(lock)


def _is_usable(candidate: Path) -> bool:
    return (
        len(bytes(candidate)) < _MAX_SOCKET_PATH - _RESERVED_PATH_LENGTH
        and candidate.is_dir()
        and os.access(candidate, os.W_OK | os.X_OK)
    )
