"""Checkpoints the write-ahead log (WAL) and monitors free space between transactions.

There is normally no other connection, so a PASSIVE checkpoint copies the whole WAL and the next
commit reuses the file from the beginning.
"""

import os
from collections.abc import Callable
from pathlib import Path
from typing import Final

from anvilmq_broker.domain.errors import StorageFull
from anvilmq_broker.store.db.libsql import volume
from anvilmq_broker.store.db.protocol import MAX_TRANSACTION_BYTES
from anvilmq_broker.store.db.sqlite.connection import Connection

PASSIVE_AT: Final = 4 << 20
"""WAL size that triggers a checkpoint. Checkpoints block the engine, so keep them to about 5 ms."""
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
BACKUP_HEADROOM_BYTES: Final = HEADROOM_BYTES + 2 * TRUNCATE_AT
"""The free space above the minimum that a backup's copy must leave. The WAL grows meanwhile."""
DELETION_RESERVE_BYTES: Final = 40 << 20
"""The free space that only deletions may use. It holds the WAL of the largest one."""
_BYTES_PER_COMMIT: Final = 12 * 4096
"""Estimated fixed cost of a commit, in addition to its rows."""


class Maintenance:
    """Schedules checkpoints and free space checks by the amount of data written."""

    def __init__(
        self,
        directory: Path,
        *,
        ballast: volume.Ballast,
        backup_directory: Path | None,
        kept_backups: int,
        monotonic: Callable[[], float],
        free_space: Callable[[Path], tuple[int, int]],
        warn: Callable[[str], None],
    ) -> None:
        self._directory = directory
        self._ballast = ballast
        self._backup_directory = backup_directory
        self._kept_backups = kept_backups
        self._monotonic = monotonic
        self._free_space = free_space
        self._warn = warn
        self.has_reader = False
        """Whether another process is reading the file. Truncating the WAL would wait for it."""
        self.is_near_reserve = False
        """Whether the volume has so little free space that each commit must be checked."""
        self._wal_path = f"{directory / volume.DATABASE}-wal"
        self._last_wal_bytes = 0
        self._since_checkpoint = 0
        self._since_space_check = SPACE_EVERY_BYTES
        self._last_space_check = monotonic()
        self._has_space = True
        self._bytes_to_free = 0
        self._backup_shortfall = 0

    def wrote(self, bound_bytes: int) -> None:
        """Record a commit that bound this many bytes."""
        # A deletion changes many pages but binds almost nothing. The WAL's growth reveals it.
        wal_bytes = self._wal_bytes()
        growth = wal_bytes - self._last_wal_bytes
        self._last_wal_bytes = wal_bytes
        written = max(bound_bytes + _BYTES_PER_COMMIT, growth)
        self._since_checkpoint += written
        self._since_space_check += written

    def protect_reserve(self, connection: Connection, *, is_deletion: bool) -> None:
        """Raise StorageFull if the open transaction would leave too little space for a deletion.

        A commit writes only the WAL. Without this check, it could succeed although the checkpoint
        that follows does not fit, and nothing could be written again.
        """
        growth = self._pending_growth(sum(page_usage(connection)))
        # While another process reads, the WAL cannot be reused, so every commit takes space.
        takes_space = growth > 0 or (self.has_reader and not is_deletion)
        if not takes_space:
            return
        # A deletion may use the reserve, but its changed pages and its checkpoint must both fit.
        reserve = MAX_TRANSACTION_BYTES if is_deletion else DELETION_RESERVE_BYTES
        free, _ = self._free_space(self._directory)
        if free - growth - connection.bound_bytes < reserve:
            connection.was_full = True
            raise StorageFull("the remaining free space is reserved for deletions")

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

    def take_backup_shortfall(self, connection: Connection) -> int:
        """Return how much data to delete so that the copies of the database fit on the volume.

        Each measurement is returned once, so that a volume on which nothing can be deleted does not
        cause a search in every batch.
        """
        self._check_space(connection)
        shortfall, self._backup_shortfall = self._backup_shortfall, 0
        return shortfall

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
            self.is_near_reserve = free - self._pending_growth(used + reusable) < floor
            self._has_space = free + reusable >= floor
            can_help = free + reusable + used >= floor
            self._bytes_to_free = (
                max(0, floor + HEADROOM_BYTES - free - reusable) if can_help else 0
            )
            # A backup, finished or not, uses the room that was kept for it.
            in_use = self._wal_bytes() + volume.temporary_bytes(self._directory)
            in_use += self._stored_backup_bytes()
            room = free + in_use - self._pending_growth(used + reusable)
            room_per_copy = (room - floor - BACKUP_HEADROOM_BYTES) // (self._kept_backups + 1)
            self._backup_shortfall = max(0, used - room_per_copy)
            if free >= floor + volume.MIN_FREE_FOR_BALLAST:
                self._ballast.create()

    def recover_from_full_disk(self, connection: Connection) -> None:
        """Delete the reserve file on a full volume, so that completions and deletions still fit."""
        self._mark_full()
        if self._ballast.drop():
            self._warn(
                "the volume is full, so its reserved space was released: free some space or expand it"
            )
        # Deleting the reserve file freed as much space as the WAL's size limit, so the checkpoint
        # now fits.
        self._checkpoint(connection, "TRUNCATE")

    def _stored_backup_bytes(self) -> int:
        """Return the size of the backups in a local directory for which room was kept.

        A schedule always needs room for its next copy, so manual backups must not take that.
        """
        if self._backup_directory is None:
            return 0
        in_progress = sum(map(volume.directory_bytes, self._backup_directory.glob(".*.tmp")))
        sizes = sorted(volume.backup_sizes(self._backup_directory), reverse=True)
        if self._kept_backups:
            sizes = sizes[: self._kept_backups]
        return in_progress + sum(sizes)

    def _wal_bytes(self) -> int:
        try:
            return os.stat(self._wal_path).st_size  # noqa: PTH116 - this runs for every commit
        except FileNotFoundError:
            return 0

    def _pending_growth(self, database_bytes: int) -> int:
        """Return how much the next checkpoint adds to the database file."""
        return max(0, database_bytes - volume.sizes(self._directory)["db"])

    def _mark_full(self) -> None:
        self._has_space = False
        self.is_near_reserve = True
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
        self._last_wal_bytes = self._wal_bytes()


def page_usage(connection: Connection) -> tuple[int, int]:
    """Return the total size of the file's used pages and of its unused pages, in bytes."""
    ((unused,),) = connection.execute("PRAGMA freelist_count")
    ((pages,),) = connection.execute("PRAGMA page_count")
    ((page_size,),) = connection.execute("PRAGMA page_size")
    return (pages - unused) * page_size, unused * page_size
