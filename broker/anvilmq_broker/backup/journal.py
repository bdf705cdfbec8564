"""Records which backup is being stored or deleted, so that a crash does not leave its database file
behind.

A file without a manifest cannot simply be deleted, because another broker may still be storing it.
"""

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

from anvilmq_broker.backup.locations.base import Location
from anvilmq_broker.store.db.libsql import volume

_SUFFIX: Final = ".pending"


@contextmanager
def changing(data_dir: Path, name: str) -> Iterator[None]:
    """Keep a marker file for the backup until the block succeeds."""
    marker, temporary = data_dir / f"{name}{_SUFFIX}", data_dir / "pending.tmp"
    # Backups to another location must work even if the data volume is full.
    with suppress(OSError):
        temporary.touch()
        volume.replace_durably(temporary, marker)
    yield
    marker.unlink(missing_ok=True)


def delete_orphans(data_dir: Path, location: Location) -> None:
    """Delete the marked backups that have no manifest. The next call retries a failed deletion."""
    for marker in data_dir.glob(f"anvilmq-*{_SUFFIX}"):
        with suppress(OSError):
            if marker.stem not in location.backup_names():
                location.delete_backup(marker.stem)
            marker.unlink()
