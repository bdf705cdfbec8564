"""Checkpoints the write-ahead log (WAL) and monitors free space between transactions.

There is normally no other connection, so a PASSIVE checkpoint copies the whole WAL and the next
commit reuses the file from the beginning.
"""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Final

from anvilmq_broker.domain.errors import StorageFull
from anvilmq_broker.store.db.libsql import volume
from anvilmq_broker.store.db.sqlite.connection import Connection

PASSIVE_AT: Final = 4 << 20
"""WAL size that triggers a checkpoint. Checkpoints block the engine, so they are kept small (about
5 ms).
"""
TRUNCATE_AT: Final = 64 << 20
IDLE_TRUNCATE_AT: Final = 2 * PASSIVE_AT
"""An idle broker keeps a WAL of normal size, because the first commit to an empty one needs a
second flush.
"""
SPACE_EVERY_S: Final = 1.0
SPACE_EVERY_BYTES: Final = 16 << 20
HEADROOM_BYTES: Final = 2 * SPACE_EVERY_BYTES
"""History is deleted when free space comes this close to the minimum, so that adds do not reach it
between checks.
"""
_BYTES_PER_COMMIT: Final = 12 * 4096
"""Estimated fixed cost of a commit, in addition to its rows."""


class Maintenance:
    """Schedules checkpoints and free space checks by the amount of data written."""

    def __init__(
        self,
        directory: Path,
        *,
        ballast: volume.Ballast,
        monotonic: Callable[[], float],
        free_space: Callable[[Path], tuple[int, int]],
        warn: Callable[[str], None],
    ) -> None:
        self._directory = directory
        self._ballast = ballast
        self._monotonic = monotonic
        self._free_space = free_space
        self._warn = warn
        self.has_reader = False
        """Whether another process is reading the file. Truncating the WAL would block until it
        finishes.
        """
        self._since_checkpoint = 0
        self._since_space_check = SPACE_EVERY_BYTES
        self._last_space_check = monotonic()
        self._has_space = True
        self._bytes_to_free = 0

    def wrote(self, estimate: int) -> None:
        """Record a commit that added about `estimate` bytes to the WAL."""
        self._since_checkpoint += estimate + _BYTES_PER_COMMIT
        self._since_space_check += estimate + _BYTES_PER_COMMIT

    def maintain(self, connection: Connection, idle: bool) -> None:
        """Run a checkpoint if the WAL has grown. Reusing the file makes flushes cheaper, so it is
        rarely truncated.
        """
        if self._since_checkpoint >= PASSIVE_AT:
            self._checkpoint(
                connection, "TRUNCATE" if self._wal_bytes() > TRUNCATE_AT else "PASSIVE"
            )
        elif idle and not self.has_reader and self._wal_bytes() > IDLE_TRUNCATE_AT:
            self._checkpoint(connection, "TRUNCATE")

    def accepts_adds(self, connection: Connection) -> bool:
        """Return whether free space is above the minimum. The result is refreshed every second and
        every 16 MiB.
        """
        self._check_space(connection)
        return self._has_space

    def bytes_to_free(self, connection: Connection, refresh: bool) -> int:
        """Return how far free space is below the minimum plus headroom, or 0 if deleting jobs could
        not help.
        """
        self._check_space(connection, refresh)
        return self._bytes_to_free

    def _check_space(self, connection: Connection, force: bool = False) -> None:
        now = self._monotonic()
        if (
            force
            or now - self._last_space_check >= SPACE_EVERY_S
            or self._since_space_check >= SPACE_EVERY_BYTES
        ):
            self._last_space_check, self._since_space_check = now, 0
            free, total = self._free_space(self._directory)
            floor = volume.floor_bytes(total)
            used, reusable = page_usage(connection)
            self._has_space = free + reusable >= floor
            can_help = free + reusable + used >= floor
            self._bytes_to_free = (
                max(0, floor + HEADROOM_BYTES - free - reusable) if can_help else 0
            )
            if free >= floor + volume.MIN_FREE_FOR_BALLAST:
                self._ballast.create()

    def recover_from_full_disk(self, connection: Connection) -> None:
        """Delete the reserve file on a full volume, so that completions and deletions can still be
        written.
        """
        self._mark_full()
        if self._ballast.drop():
            self._warn(
                "the volume is full, so its reserved space was released: free some space or expand it"
            )
        # Deleting the reserve file freed as much space as the WAL's size limit, so the checkpoint
        # now fits.
        self._checkpoint(connection, "TRUNCATE")

    def _wal_bytes(self) -> int:
        return volume.sizes(self._directory)["wal"]

    def _mark_full(self) -> None:
        self._has_space = False
        self._last_space_check, self._since_space_check = self._monotonic(), 0

    def _checkpoint(self, connection: Connection, mode: str) -> None:
        self._since_checkpoint = 0
        try:
            connection.execute(f"PRAGMA wal_checkpoint({'PASSIVE' if self.has_reader else mode})")
        except StorageFull:
            # Committed data is still safe in the WAL, so the checkpoint can wait.
            connection.was_full = False
            self._mark_full()
            self._warn("the volume is full, so a checkpoint failed: free some space or expand it")


def page_usage(connection: Connection) -> tuple[int, int]:
    """Return the total size of the file's used pages and of its unused pages, in bytes."""
    ((unused,),) = connection.execute("PRAGMA freelist_count")
    ((pages,),) = connection.execute("PRAGMA page_count")
    ((page_size,),) = connection.execute("PRAGMA page_size")
    return (pages - unused) * page_size, unused * page_size
