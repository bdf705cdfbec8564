"""Replaces the database in a stopped broker's data directory, and keeps the previous one.

The restore pod runs this file's text with the broker's own image, which may be one release older.
It can therefore use only the standard library and that image's commands.

The new data directory is prepared beside the current data. Creating the directory for the previous
database then commits the restore. Every later step is a rename, so another run finishes the swap
after a crash, and a run after that changes nothing.
"""

import argparse
import fcntl
import json
import os
import shutil
import subprocess
import sys
import time
from pathlib import Path
from typing import IO, Final

EXIT_REFUSED: Final = 3
"""The data is unchanged, and trying again would not help. The last line of output says why."""
REPLACED: Final = "replaced"
_EXIT_FAILED: Final = 1
_EXIT_STARTUP_ERROR: Final = 78
_S3_RETRY_DELAYS_S: Final = (5, 15, 30, 60)
_STAGING: Final = "restore.staged"
_CREATED_MARKER: Final = "database.made"
_DATABASE_FILES: Final = ("last-backup.json", "check.needed", "damaged.wal")
"""The files that belong to a database, but are outside its directory `db`."""


class Refused(Exception):
    """The restore cannot start."""


class _BackupUnusable(Refused):
    """A command could not read the backup, or found it damaged."""


def restore(data_dir: Path, source: str, kept: Path, *, hold: bool, lock_wait_s: float) -> None:
    """Install `source`, a backup or a replaced database, and move the current data to `kept`."""
    is_replaced_database = source.startswith(f"{REPLACED}/")
    incoming = data_dir / (source if is_replaced_database else _STAGING)
    with (data_dir / "broker.lock").open("a") as lock:
        if not _acquire(lock, lock_wait_s):
            problem = "another process is using the data volume; stop it, and try again"
            raise RuntimeError(problem) if kept.exists() else Refused(problem)
        if not kept.exists():
            if is_replaced_database:
                _verify_replaced(incoming, source)
                _prepare_replaced(incoming, hold=hold)
            else:
                _stage(source, incoming, hold=hold)
            _commit(data_dir, kept)
        _swap(data_dir, incoming, kept)
        shutil.rmtree(incoming, ignore_errors=True)


def _acquire(lock: IO[str], wait_s: float) -> bool:
    deadline = time.monotonic() + wait_s
    while True:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            if time.monotonic() >= deadline:
                return False
            time.sleep(0.1)
        else:
            return True


def _verify_replaced(directory: Path, name: str) -> None:
    if not (directory / "db" / "anvilmq.db").exists():
        raise Refused(f"{name} does not exist on the data volume; see `kubectl anvilmq restore`")
    _run_admin("verify", str(directory))


def _prepare_replaced(directory: Path, *, hold: bool) -> None:
    """Treat the database like a backup, or its schedules would repeat its replacement's runs."""
    flags = ["--hold"] if hold else []
    command = ["anvilmq-broker", "finish-restore", f"--data-dir={directory}", *flags]
    result = subprocess.run(command, stderr=subprocess.PIPE, text=True, check=False)
    last_line = result.stderr.strip().rpartition("\n")[2]
    if result.returncode == _EXIT_STARTUP_ERROR:
        raise Refused(json.loads(last_line)["message"])
    if result.returncode:
        raise RuntimeError(f"`anvilmq-broker` exited with {result.returncode}: {last_line}")


def _stage(source: str, staging: Path, *, hold: bool) -> None:
    # The exit code does not distinguish a network error from a damaged backup, so both are retried.
    # A serving broker has already rejected a damaged one.
    delays_s = _S3_RETRY_DELAYS_S if source.startswith("s3://") else ()
    for delay_s in delays_s:
        try:
            _stage_once(source, staging, hold=hold)
        except _BackupUnusable as error:
            sys.stderr.write(f"trying again in {delay_s} seconds: {error}\n")
            time.sleep(delay_s)
        else:
            return
    _stage_once(source, staging, hold=hold)


def _stage_once(source: str, staging: Path, *, hold: bool) -> None:
    shutil.rmtree(staging, ignore_errors=True)
    flags = ["--hold"] if hold else []
    try:
        _run_admin("restore", source, "--data-dir", str(staging), *flags)
    except Refused:
        shutil.rmtree(staging, ignore_errors=True)
        raise


def _run_admin(*arguments: str) -> None:
    command = ["anvilmq", "admin", *arguments, "--quiet"]
    result = subprocess.run(command, stderr=subprocess.PIPE, text=True, check=False)
    if result.returncode < 0:
        raise RuntimeError(f"the {arguments[0]} command was killed by signal {-result.returncode}")
    message = " ".join(result.stderr.split()).removeprefix("error: ")
    if result.returncode == _EXIT_FAILED:
        raise _BackupUnusable(message)
    if result.returncode:
        raise Refused(message)


def _commit(data_dir: Path, kept: Path) -> None:
    # With this marker, a broker that starts in the middle of the swap fails instead of creating an
    # empty database.
    (data_dir / _CREATED_MARKER).touch(0o600)
    kept.parent.mkdir(exist_ok=True)
    _flush(data_dir)
    kept.mkdir()
    _flush(kept.parent)


def _swap(data_dir: Path, incoming: Path, kept: Path) -> None:
    if not (kept / "db").exists():
        (data_dir / "db").mkdir(exist_ok=True)  # The volume may never have had a database.
        _move_database(data_dir, kept)
    if (incoming / "db").exists():
        _move_database(incoming, data_dir)


def _move_database(source: Path, target: Path) -> None:
    """Move `db` last, so that its place shows whether the whole move has finished."""
    for name in (*_DATABASE_FILES, "db"):
        if (source / name).exists():
            (source / name).rename(target / name)
            _flush(target)
            _flush(source)


def _flush(directory: Path) -> None:
    descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def main() -> int:
    """Run the restore that the command line describes, and return the exit code."""
    parser = argparse.ArgumentParser()
    parser.add_argument("--data-dir", type=Path, required=True)
    parser.add_argument("--source", required=True)
    parser.add_argument("--id", required=True)
    parser.add_argument("--hold", action="store_true")
    parser.add_argument("--lock-wait", type=float, default=60)
    options = parser.parse_args()
    os.umask(0o077)
    kept = options.data_dir / REPLACED / options.id
    try:
        restore(
            options.data_dir, options.source, kept, hold=options.hold, lock_wait_s=options.lock_wait
        )
    except Refused as error:
        sys.stderr.write(f"{str(error)[-1_000:]}\n")
        return EXIT_REFUSED
    return 0


if __name__ == "__main__":
    sys.exit(main())
