"""Keeps the failed runs of `anvilmq try` for --resume, in a directory that only the user can read.

Each run has a directory with a record and a copy of the broker's database. A command locks that
directory while it uses the run. The volumes of a discarded run can be removed only by a command
that has its container engine, so a marker with the engine's identity stays until then.
"""

import contextlib
import fcntl
import os
import secrets
import shutil
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Final

import msgspec

from anvilmq_cli import exits
from anvilmq_local.engine import settings
from anvilmq_local.file_history import FileHistory
from anvilmq_local.step_names import Names

MAX_RUNS: Final = 10
MAX_AGE_MS: Final = 7 * 86_400_000
MAX_DATABASE_BYTES: Final = 256 << 20
_MAX_MARKERS: Final = 100
_RECORD: Final = "run.json"
_MARKER: Final = "engine"


class Key(msgspec.Struct, frozen=True):
    """The inputs that select the run to resume. `parameters` is canonical JSON."""

    directory: str
    resource: str
    parameters: str


class SavedJob(msgspec.Struct):
    """How a job last ran.

    Attributes:
        digest: The digest of its stub, or else of its pod or request.
    """

    names: Names
    queue: str
    is_stubbed: bool
    digest: str


class Outline(msgspec.Struct):
    """The parts of the manifests that are fixed once a run has started. It has no pod or Secret.

    Attributes:
        fields: The digest of each field, by resource and then by the field's path.
        references: The references that the run resolves for each step's pod, by TEMPLATE/STEP.
    """

    fields: dict[str, dict[str, str]]
    references: dict[str, list[str]]


class Record(FileHistory, kw_only=True):
    """Everything about a run that its database does not hold.

    Attributes:
        store_id: Names the run's directory, and labels its volumes.
        at_ms: The value of --at.
        engine: The identity of the engine that has the `volumes`.
        root_volume: The workspace of the whole run. `image` is that of a pod which mounted it.
        database: The name of the database's file. It is empty once a later run has superseded
            this one, of which only the volumes remain.
    """

    key: Key
    outline: Outline
    at_ms: int | None
    no_retry: bool
    store_id: str = msgspec.field(default_factory=lambda: secrets.token_hex(4))
    job_id: str = ""
    jobs: dict[str, SavedJob] = msgspec.field(default_factory=dict)
    engine: str = ""
    volumes: list[str] = msgspec.field(default_factory=list)
    root_volume: str | None = None
    image: tuple[str, str | None] | None = None
    database: str = ""
    saved_at_ms: int = 0


class SavedRuns(contextlib.ExitStack):
    """The user's saved runs. Leaving the block unlocks those that this command has used."""

    def __init__(self) -> None:
        super().__init__()
        self.directory = settings.state_directory() / "runs"
        self._locked: set[str] = set()

    def take(self, key: Key) -> Record:
        """Lock and return the latest run with this key. Raises UsageError."""
        records = [record for record in self._records() if record.database]
        latest = next((record for record in records if record.key == key), None)
        if latest is None:
            raise exits.UsageError("--resume", _explain_missing(key, records))
        # Read the record again, because another command may have changed it before the lock.
        locked = self._read(latest.store_id) if self._lock(latest.store_id) else None
        if locked is None or not locked.database:
            raise exits.UsageError("--resume", "another command is using this run; wait for it")
        return locked

    def copy_database(self, record: Record) -> Path:
        """Return a copy of a run's database, so that a rejected --resume changes nothing."""
        directory = self.directory / record.store_id
        copy = directory / "resumed.db"
        self.callback(copy.unlink, missing_ok=True)
        try:
            shutil.copyfile(directory / record.database, copy)
        except OSError as error:
            problem = f"the saved run cannot be read ({error.strerror})"
            raise exits.UsageError("--resume", f"{problem}; start a new run") from None
        return copy

    def save(self, record: Record, write_database: Callable[[Path], None], now_ms: int) -> None:
        """Save a run in place of its earlier state. Raises OSError."""
        directory = self.directory / record.store_id
        for level in (self.directory.parent, self.directory, directory):
            level.mkdir(mode=0o700, parents=True, exist_ok=True)
        self.directory.chmod(0o700)
        self._lock(record.store_id)
        # The database gets a new name, so that replacing the record switches both at once.
        database = directory / f"{secrets.token_hex(4)}.db"
        try:
            database.touch(mode=0o600)
            write_database(database)
            if database.stat().st_size > MAX_DATABASE_BYTES:
                raise OSError(f"its jobs take more than {MAX_DATABASE_BYTES >> 20} MiB")
            record.database = database.name
            record.saved_at_ms = now_ms
            self._write(record)
        except OSError:
            database.unlink(missing_ok=True)
            raise
        self._remove_other_databases(record)

    def supersede(self, key: Key, *, except_id: str) -> None:
        """Keep only the volumes of the other runs with this key. Raises OSError."""
        for record in self._records():
            if record.key != key or record.store_id == except_id or not record.database:
                continue
            if not record.volumes:
                self.discard(record)
            elif self._lock(record.store_id):
                record.database = ""
                self._write(record)
                self._remove_other_databases(record)

    def prune(self, now_ms: int) -> None:
        """Discard the runs that exceed the limits, and the remains of others. Raises OSError."""
        resumable_first = sorted(self._records(), key=lambda record: not record.database)
        for position, record in enumerate(resumable_first):
            if position >= MAX_RUNS or record.saved_at_ms + MAX_AGE_MS < now_ms:
                self.discard(record)
        markers = sorted(self.directory.glob(f"*/{_MARKER}"), key=os.path.getmtime, reverse=True)
        marked = {marker.parent.name for marker in markers[:_MAX_MARKERS]}
        for store_id in set(self._store_ids()) - marked:
            if self._read(store_id) is None and self._lock(store_id):
                self.forget(store_id)

    def discarded(self, engine: str) -> Iterator[str]:
        """Yield the store ID of each discarded run whose volumes are still in this engine."""
        for marker in self.directory.glob(f"*/{_MARKER}"):
            with contextlib.suppress(FileNotFoundError):
                if marker.read_text() == engine:
                    yield marker.parent.name

    def forget(self, store_id: str) -> None:
        """Remove a run's directory."""
        shutil.rmtree(self.directory / store_id, ignore_errors=True)

    def discard(self, record: Record) -> None:
        """Remove a run's files, and mark its volumes for removal. Raises OSError."""
        if not self._lock(record.store_id):
            return  # Another command is resuming it, or it was never saved.
        directory = self.directory / record.store_id
        if not record.engine:
            self.forget(record.store_id)
            return
        for path in list(directory.iterdir()):
            path.unlink()
        (directory / _MARKER).write_text(record.engine)

    def _write(self, record: Record) -> None:
        directory = self.directory / record.store_id
        temporary = directory / "run.tmp"
        temporary.touch(mode=0o600)
        temporary.write_bytes(msgspec.json.encode(record))
        temporary.replace(directory / _RECORD)

    def _remove_other_databases(self, record: Record) -> None:
        for database in (self.directory / record.store_id).glob("*.db"):
            if database.name != record.database:
                database.unlink()

    def _store_ids(self) -> list[str]:
        return [path.name for path in self.directory.glob("*")]

    def _records(self) -> list[Record]:
        """Return the readable records, newest first."""
        records = filter(None, map(self._read, self._store_ids()))
        return sorted(records, key=lambda record: record.saved_at_ms, reverse=True)

    def _read(self, store_id: str) -> Record | None:
        try:
            data = (self.directory / store_id / _RECORD).read_bytes()
            return msgspec.json.decode(data, type=Record)
        except OSError, msgspec.DecodeError:
            return None

    def _lock(self, store_id: str) -> bool:
        """Lock a run until the end of the block, and return whether that was possible."""
        if store_id in self._locked:
            return True
        try:
            descriptor = os.open(self.directory / store_id, os.O_RDONLY)
            self.callback(os.close, descriptor)
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError, FileNotFoundError:
            return False
        self._locked.add(store_id)
        return True


def _explain_missing(key: Key, records: list[Record]) -> str:
    """Say why no run matches, by naming the closest one."""
    for record in records:
        if (record.key.resource, record.key.directory) == (key.resource, key.directory):
            return (
                f"the last failed run of {key.resource} had the parameters "
                f"{record.key.parameters}; give the same ones, or remove --resume"
            )
    for record in records:
        if record.key.resource == key.resource:
            return (
                f"the last failed run of {key.resource} was in {record.key.directory}; "
                "change to that directory, or remove --resume"
            )
    return (
        f"no failed run of {key.resource} is saved; remove --resume to start a new run, "
        "and add --keep to save it even if it succeeds"
    )
