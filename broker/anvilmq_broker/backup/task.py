"""Runs a backup, compaction or inspection of backups in a child process.

SQLite cannot be interrupted and libsql holds the GIL, so none of them can run in the engine.
The child receives its request as a JSON argument, and writes progress reports and one result to
stdout as JSON lines.
"""

import os
import shutil
import sys
from contextlib import suppress
from pathlib import Path

import msgspec

from anvilmq_broker.backup import catalog, create, history, snapshot
from anvilmq_broker.backup.errors import BackupError, KeysRefused, NoSpace, reporting
from anvilmq_broker.backup.manifest import Listed, Manifest, competing_backup
from anvilmq_broker.backup.progress import Progress
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.messages.storage import BackupList
from anvilmq_broker.store.db.libsql import readers, volume


class Backup(msgspec.Struct, frozen=True, tag=True):
    """A request for a backup. `keep` is the number of scheduled backups to keep, or 0 for a manual
    backup. `broker_started_ms` is when the broker started.
    """

    url: str
    now_ms: int
    label: str
    last: history.History
    keep: int
    broker_started_ms: int = 0


class Compaction(msgspec.Struct, frozen=True, tag=True):
    """A request to write a compact copy of the database to `volume.COMPACT_COPY`."""


class Inspection(msgspec.Struct, frozen=True, tag=True):
    """A request to verify the backup `file_name`, or to list the backups if that is None."""

    url: str
    store_id: str
    file_name: str | None
    broker_started_ms: int = 0


Request = Backup | Compaction | Inspection


class Result(msgspec.Struct, frozen=True, tag=True):
    """A task's outcome. If only deleting old backups failed, it has both `manifest` and `error`."""

    manifest: Manifest | None = None
    error: str = ""
    no_space: bool = False
    inconsistencies: list[str] = []
    inspected: BackupList | None = None
    competing_backup: str = ""

    def rejection(self) -> Rejection:
        """Convert `error` to the response for a client."""
        return Rejection(
            "STORAGE_FULL" if self.no_space else "STORAGE_OPERATION_FAILED", self.error
        )


class Task:
    """A running child process. `lock` is the descriptor of the data directory's lock."""

    def __init__(self, request: Request, data_dir: Path, lock: int) -> None:
        self.request = request
        self._data_dir = data_dir
        self._child = readers.spawn(
            __name__, [str(data_dir), msgspec.json.encode(request).decode()], lock
        )
        assert self._child.stdout is not None
        self._output = self._child.stdout
        os.set_blocking(self._output.fileno(), False)
        self._partial_line = b""
        self._progress = Progress("starting")
        self._result: Result | None = None

    @property
    def is_copying(self) -> bool:
        """Whether the child's read transaction is keeping the WAL from being reused."""
        return bool(self._progress.output_file)

    def progress(self) -> Progress:
        """Return the latest progress."""
        progress = self._progress
        if progress.output_file:
            with suppress(OSError):
                size = Path(progress.output_file).stat().st_size
                return Progress(
                    progress.step, min(size, progress.total_bytes), progress.total_bytes
                )
        return progress

    def poll(self) -> Result | None:
        """Read the child's output without blocking, and return the result if it has exited."""
        code = self._child.poll()
        *lines, self._partial_line = (self._partial_line + (self._output.read() or b"")).split(
            b"\n"
        )
        for line in lines:
            message = msgspec.json.decode(line, type=Progress | Result)
            if isinstance(message, Progress):
                self._progress = message
            else:
                self._result = message
        if code is None:
            return None
        return self._result or Result(
            error=f"the copying process exited with code {code}; see the broker's log"
        )

    def close(self) -> None:
        """Kill the child if it is running, and remove its temporary files."""
        readers.stop(self._child)
        if isinstance(self.request, Inspection):
            # A backup may be running at the same time, so leave its files alone.
            shutil.rmtree(self._data_dir / volume.DOWNLOADS, ignore_errors=True)
            return
        if isinstance(self.request, Backup):
            shutil.rmtree(create.staging_path(self._data_dir, self.request.url), ignore_errors=True)
        volume.remove_temporary_copies(self._data_dir)


def _send(message: Progress | Result) -> None:
    sys.stdout.buffer.write(msgspec.json.encode(message) + b"\n")
    sys.stdout.buffer.flush()


def _run(data_dir: Path, request: Request) -> Result:
    manifest = None
    competing = ""
    try:
        if isinstance(request, Inspection):
            return Result(inspected=_inspect(data_dir, request))
        if isinstance(request, Compaction):
            inconsistencies = _write_compact_copy(data_dir).inconsistencies
        else:
            os.nice(readers.NICE)
            earlier: list[Listed] = []
            manifest = create.create_backup(
                data_dir,
                request.url,
                now_ms=request.now_ms,
                label=request.label,
                store_id=request.last.store_id,
                last_sequence=request.last.sequence,
                scheduled=bool(request.keep),
                on_progress=_send,
                on_listing=earlier.extend,
            )
            competing = competing_backup(earlier, request.last.store_id, request.broker_started_ms)
            inconsistencies = manifest.inconsistencies
            # Record the backup now. If the broker stopped first, it would later mistake it for
            # another copy's backup.
            with suppress(OSError):
                history.save(data_dir, history.after(manifest))
            if request.keep:
                create.apply_retention(data_dir, request.url, manifest, request.keep)
    except KeysRefused as error:
        # This process inherits the keys in the broker's environment, which cannot change.
        return Result(manifest, f"{error}; if you have set new keys, restart the broker")
    except BackupError as error:
        return Result(manifest, str(error), isinstance(error, NoSpace))
    return Result(manifest, inconsistencies=inconsistencies, competing_backup=competing)


def _inspect(data_dir: Path, request: Inspection) -> BackupList:
    if request.file_name is None:
        return catalog.list_backups(request.url, request.store_id, request.broker_started_ms)
    return catalog.verify_for_restore(data_dir, request.url, request.file_name)


def _write_compact_copy(data_dir: Path) -> snapshot.Contents:
    target = data_dir / volume.COMPACT_COPY
    with reporting("compact the database"):
        volume.create_directory(target.parent)
        contents = snapshot.copy(data_dir, target, _send)
        # Flush here, so that the engine does not have to wait for it.
        volume.flush_file(target)
    return contents


if __name__ == "__main__":
    _directory, _request = readers.child_arguments()
    _send(_run(Path(_directory), msgspec.json.decode(_request, type=Request)))
