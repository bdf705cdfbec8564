"""Restores a backup into an empty data directory before the engine opens it.

A child process does the work. The S3 client needs about 30 MiB, which the engine would otherwise
keep for as long as it runs.
"""

import sys
from collections.abc import Callable
from pathlib import Path

import msgspec

from anvilmq_broker.backup.errors import BackupError, NoBackups
from anvilmq_broker.backup.restore import has_data, restore
from anvilmq_broker.clock import SystemClock
from anvilmq_broker.domain.errors import StartupError
from anvilmq_broker.engine.random_source import SystemRandomSource
from anvilmq_broker.store.db.libsql import readers


class Request(msgspec.Struct, frozen=True):
    """The settings of a restore. With `allow_empty`, a source without backups is not an error."""

    source: str
    hold: bool
    allow_empty: bool


class _Result(msgspec.Struct, frozen=True):
    message: str
    has_failed: bool = False


def restore_if_empty(data_dir: Path, request: Request, warn: Callable[[str], None]) -> None:
    """Restore a backup unless the directory has data. Raises StartupError."""
    if has_data(data_dir):
        # An optional restore is a permanent setting, so skipping it is normal at every restart.
        if not request.allow_empty:
            warn(f"ANVILMQ_RESTORE_FROM is ignored because {data_dir} already contains data")
        return
    child = readers.spawn(__name__, [str(data_dir), msgspec.json.encode(request).decode()])
    try:
        output, _ = child.communicate()
    finally:
        readers.stop(child)
    if child.returncode != 0:
        message = f"the restoring process exited with code {child.returncode}; see the broker's log"
        raise StartupError("restore_failed", message)
    result = msgspec.json.decode(output, type=_Result)
    if result.has_failed:
        raise StartupError("restore_failed", result.message)
    warn(result.message)


def _run(data_dir: Path, request: Request) -> _Result:
    try:
        restored = restore(
            request.source,
            data_dir,
            now_ms=SystemClock().wall_ms(),
            rng=SystemRandomSource(),
            hold=request.hold,
        )
    except BackupError as error:
        if isinstance(error, NoBackups) and request.allow_empty:
            return _Result(
                f"starting with an empty database, because {request.source} has no backups"
            )
        return _Result(str(error), has_failed=True)
    return _Result(
        f"restored {restored.source}; jobs that finished after this backup was taken will run again"
    )


if __name__ == "__main__":
    _directory, _request = readers.child_arguments()
    _result = _run(Path(_directory), msgspec.json.decode(_request, type=Request))
    sys.stdout.buffer.write(msgspec.json.encode(_result))
