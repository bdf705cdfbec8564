"""The folder of the engine's socket: of this user alone, on a path short enough, and gone with its broker.

A supervisor that was killed cannot remove its folder; the next one does. Each holds a lock in its own as long as it
lives, so a folder whose lock can be taken belongs to nobody.
"""

from __future__ import annotations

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
_LONGEST_SOCKET_PATH: Final = 107
_ROOM_FOR_NAMES: Final = 40


@contextlib.contextmanager
def run_folder(candidates: list[Path]) -> Iterator[Path]:
    """A new folder in the first candidate that takes one, else in the temp folder; removed in the end.

    What killed brokers left there is removed first. Raises OSError when no folder can be made.
    """
    parent = next(filter(_is_usable, candidates), Path(tempfile.gettempdir()))
    remove_left(parent)
    made = Path(tempfile.mkdtemp(prefix=f".{PREFIX}", dir=parent))
    lock = os.open(made / LOCK_FILE, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    fcntl.flock(lock, fcntl.LOCK_EX)
    # Held before it has the name that others look for, or one that starts now could take it for left behind.
    folder = made.rename(parent / made.name.removeprefix("."))
    try:
        yield folder
    finally:
        shutil.rmtree(folder, ignore_errors=True)
        os.close(lock)


def remove_left(parent: Path) -> None:
    """Remove the folders in here whose supervisor is gone. Others' folders, and what cannot be removed, stay."""
    for folder in parent.glob(f"{PREFIX}*"):
        # One without a lock is not a broker's.
        with contextlib.suppress(OSError):
            lock = os.open(folder / LOCK_FILE, os.O_RDWR | os.O_CLOEXEC | os.O_NOFOLLOW)
            try:
                fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
                if os.fstat(lock).st_uid == os.getuid():
                    shutil.rmtree(folder)
            finally:
                os.close(lock)


def _is_usable(candidate: Path) -> bool:
    return (
        len(str(candidate)) < _LONGEST_SOCKET_PATH - _ROOM_FOR_NAMES
        and candidate.is_dir()
        and os.access(candidate, os.W_OK | os.X_OK)
    )
