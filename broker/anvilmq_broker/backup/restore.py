"""Restores a backup into an unused data directory (rule 8.2)."""

import fcntl
import os
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path

from msgspec.structs import replace

from anvilmq_broker.backup import history, snapshot
from anvilmq_broker.backup.errors import BackupError, DataExists, reporting
from anvilmq_broker.backup.locations.urls import selected_backup
from anvilmq_broker.backup.progress import OnProgress, Progress, ignore
from anvilmq_broker.backup.verify import Verified, lock
from anvilmq_broker.domain.messages.storage import RestoreOrigin
from anvilmq_broker.store import protocol
from anvilmq_broker.store.db.libsql import drivers, volume
from anvilmq_broker.store.db.sqlite.database import SqliteDatabase
from anvilmq_broker.store.store import SqlStore


class Restored(Verified, frozen=True):
    """A restored database. It is also on hold if the backup was taken during a hold."""

    on_hold: bool


def has_data(data_dir: Path) -> bool:
    """Return whether the directory contains a database, or once did."""
    return (data_dir / volume.CREATED_MARKER).exists() or any(data_dir.glob("db/*"))


def restore(
    source: str,
    data_dir: Path,
    *,
    now_ms: int,
    rng: protocol.RandomSource,
    hold: bool = False,
    on_progress: OnProgress = ignore,
) -> Restored:
    """Verify a backup and install it with one rename, so that a failure or crash leaves no database
    behind.

    Raises:
        DataExists: The directory is in use.
        BackupError: The backup is missing or damaged, or cannot be written.
    """
    with (
        reporting(f"restore {source}"),
        _reserve(data_dir),
        selected_backup(source, on_progress) as (location, manifest),
    ):
        with snapshot.staging_directory(data_dir / "restore.tmp") as staging:
            database = staging / volume.DATABASE
            database.parent.mkdir(0o700)
            database.touch(0o600)
            with database.open("wb") as output:
                location.read_database(manifest, on_progress, output)
            on_progress(Progress("preparing"))
            origin = RestoreOrigin(now_ms, f"{manifest.name}.db", manifest.created_at_ms)
            on_hold = _prepare(database, now_ms, origin, rng, hold=hold)
            contents = snapshot.check(database, on_progress)
            volume.flush_file(database)
            # The rename fails if a broker has created a database in the meantime.
            volume.replace_durably(database.parent, data_dir / "db")
        # The restore is complete, so ignore errors. The copy gets its own ID, because the original
        # may still exist, and its backups must not be rotated out by those of the copy.
        with suppress(OSError):
            history.save(data_dir, replace(history.after(manifest), store_id=history.new_id()))
        return Restored(f"{location.url}/{manifest.name}.db", *contents, on_hold)


def finish_restore(
    data_dir: Path, *, now_ms: int, rng: protocol.RandomSource, hold: bool = False
) -> bool:
    """Prepare a data directory that was put back by other means, and return whether it is on hold.

    Raises:
        BackupError: The directory has no database, is in use, or cannot be written.
    """
    database = data_dir / volume.DATABASE
    if not database.exists():
        raise BackupError(f"{data_dir} has no database; name the broker's data directory")
    with reporting(f"prepare {data_dir}"), closing(lock(data_dir)):
        return _prepare(database, now_ms, None, rng, hold=hold)


@contextmanager
def _reserve(data_dir: Path) -> Iterator[None]:
    """Create the directory and exclude other restores. Afterwards, remove the new directories if
    they are empty.
    """
    with ExitStack() as cleanup:
        for created in volume.create_directory(data_dir):
            cleanup.callback(_remove_if_empty, created)
        descriptor = os.open(data_dir, os.O_RDONLY | os.O_DIRECTORY)
        cleanup.callback(os.close, descriptor)
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise DataExists(
                f"another restore into {data_dir} is running; wait for it to finish"
            ) from None
        if has_data(data_dir):
            raise DataExists(
                f"{data_dir} already contains a broker's data; restore into a new or empty directory"
            )
        yield


def _remove_if_empty(directory: Path) -> None:
    with suppress(OSError):
        directory.rmdir()


def _prepare(
    database: Path,
    now_ms: int,
    origin: RestoreOrigin | None,
    rng: protocol.RandomSource,
    *,
    hold: bool,
) -> bool:
    """Migrate the copy, requeue its active jobs, and skip scheduled runs that may already have
    fired.

    Return whether the copy is on hold.
    """
    connection = drivers.connect(database.absolute())
    connection.execute("PRAGMA foreign_keys = ON")
    store = SqlStore(SqliteDatabase(connection), rng=rng)
    opening = store.start(recount=True)
    try:
        return store.finish_restore(opening, now_ms, hold=hold, origin=origin)
    finally:
        store.stop()
