"""The record of the last successful backup, which is kept in the data directory."""

import uuid
from pathlib import Path
from typing import Final

import msgspec

from anvilmq_broker.backup.manifest import Manifest
from anvilmq_broker.store.db.libsql import volume

_FILE: Final = "last-backup.json"


class History(msgspec.Struct, frozen=True):
    """The database's identity, and the time, file name and sequence of its last backup."""

    store_id: str
    at_ms: int = 0
    path: str = ""
    sequence: int = 0


def new_id() -> str:
    return uuid.uuid4().hex


def after(manifest: Manifest) -> History:
    """Return the record of a backup that has just been created."""
    return History(
        manifest.store_id, manifest.created_at_ms, f"{manifest.name}.db", manifest.sequence
    )


def load(data_dir: Path) -> History:
    """Read the record of the last backup, or start a new one if it is missing or unreadable.

    A new record gives the database a new ID. Retention deletes only backups with the current ID, so
    it keeps any backups that were made before the record was lost.
    """
    try:
        history = msgspec.json.decode((data_dir / _FILE).read_bytes(), type=History)
    except OSError, msgspec.DecodeError:
        return History(new_id())
    return msgspec.structs.replace(history, sequence=history.sequence or history.at_ms)


def save(data_dir: Path, history: History) -> None:
    """Replace the record atomically."""
    temporary = data_dir / f"{_FILE}.tmp"
    temporary.write_bytes(msgspec.json.encode(history))
    volume.replace_durably(temporary, data_dir / _FILE)
