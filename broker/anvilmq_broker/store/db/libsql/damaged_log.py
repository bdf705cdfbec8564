"""Detects damage to the write-ahead log, which SQLite mistakes for the end of the log.

The format is described at https://www.sqlite.org/fileformat.html#the_write_ahead_log.
"""

import shutil
import struct
from functools import partial
from pathlib import Path
from typing import Final

from anvilmq_broker.store.db.libsql import volume

COPY: Final = "damaged.wal"
"""The file in the data directory that keeps the most recent damaged log."""
MIN_LOST: Final = 2
"""A power cut can tear the commit being flushed, so one ignored commit is no evidence of damage."""
_LOG: Final = f"{volume.DATABASE}-wal"
_HEADER: Final = struct.Struct(">I4xI4x8sII")
_FRAME_HEADER: Final = struct.Struct(">4xI8sII")
_DEFAULT_PAGE_BYTES: Final = 4096


def count_ignored_commits(data_dir: Path) -> int:
    """Count the commits of the log's current generation from its first bad frame onward. The
    database must be closed.
    """
    if not volume.was_left_open(data_dir):
        return 0
    with (data_dir / _LOG).open("rb") as log:
        header = log.read(_HEADER.size).ljust(_HEADER.size, b"\0")
        magic, page_bytes, salt, *stored = _HEADER.unpack(header)
        byte_order = ">" if magic & 1 else "<"
        checksum = _checksum(header[:24], [0, 0], byte_order)
        if not (is_valid := bool(magic) and checksum == stored):
            # The first frame shares the header's sector, so the second one is more likely to have
            # the right salt.
            page_bytes = _DEFAULT_PAGE_BYTES
            log.seek(_HEADER.size + _FRAME_HEADER.size + page_bytes + 8)
            salt = log.read(8)
            log.seek(_HEADER.size)
        ignored, frame_bytes = 0, _FRAME_HEADER.size + page_bytes
        for frame in iter(partial(log.read, frame_bytes), b""):
            if len(frame) == frame_bytes:
                pages_after_commit, frame_salt, *stored = _FRAME_HEADER.unpack_from(frame)
                if is_valid:
                    checksum = _checksum(
                        frame[:8] + frame[_FRAME_HEADER.size :], checksum, byte_order
                    )
                    is_valid = frame_salt == salt and checksum == stored
                ignored += not is_valid and frame_salt == salt and pages_after_commit > 0
    return ignored


def describe(lost: int) -> str:
    """Describe the loss for the administrator."""
    return f"the write-ahead log is damaged, and at least its last {lost:,} transactions are lost"


def keep_copy(data_dir: Path) -> str:
    """Copy the log if the volume has space to spare, and return a clause on what happened."""
    copy = data_dir / COPY
    free, total = volume.space(data_dir)
    if free - volume.sizes(data_dir)["wal"] < volume.floor_bytes(total):
        return "there is no space for a copy of the log"
    try:
        shutil.copy(data_dir / _LOG, copy)
        volume.flush_file(copy)
    except OSError as error:
        return f"the log could not be copied ({error.strerror})"
    return f"a copy of the log is in {copy}"


def _checksum(data: bytes, previous: list[int], byte_order: str) -> list[int]:
    first, second = previous
    for even, odd in struct.iter_unpack(f"{byte_order}II", data):
        first = (first + even + second) & 0xFFFFFFFF
        second = (second + odd + first) & 0xFFFFFFFF
    return [first, second]
