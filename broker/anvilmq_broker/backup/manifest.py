"""The names and manifests of backups. A backup consists of the database NAME.db and its manifest
NAME.json.
"""

import re
from datetime import UTC, datetime
from typing import Final, Literal, NamedTuple

import msgspec

from anvilmq_broker.domain.messages.storage import LABEL_PATTERN

MAX_BYTES: Final = 64 << 10
_OWN_BACKUPS_TO_FORGET: Final = 2
FILE_NAME: Final = re.compile(rf"anvilmq-\d{{8}}T\d{{6}}\.\d{{3}}Z(-{LABEL_PATTERN})?\.json")


class Manifest(msgspec.Struct, frozen=True, kw_only=True, rename="camel"):
    """Describes a backup. It is stored last, so a backup without a manifest is incomplete.

    Attributes:
        store_id: Identifies the database. Retention only deletes backups of the same database.
        scheduled: Whether the backup schedule created this backup.
        sequence: Orders the backups in a location. It is the creation time, raised if necessary to
            exceed the sequence of every earlier backup, so a clock step cannot change the order.
            Older manifests have none.
        inconsistencies: The checks of derived values, such as counts, that the database failed.
    """

    format: Literal[1] = 1
    name: str
    created_at_ms: int
    size_bytes: int
    sha256: str
    schema_version: int
    job_count: int
    store_id: str
    scheduled: bool
    sequence: int = 0
    inconsistencies: list[str] = []


class Listed(NamedTuple):
    """A backup in a location. `manifest` is None if it cannot be read."""

    sequence: int
    name: str
    manifest: Manifest | None


def competing_backup(newest_first: list[Listed], store_id: str, started_ms: int) -> str:
    """Return the file name of a backup that shows a second writer, or an empty string.

    The backups from before the broker started, at `started_ms`, may be those of a database that
    this one has replaced. A writer counts as gone once two of this database's backups follow it.
    """
    own_count = 0
    for _, name, manifest in newest_first:
        if manifest is None:
            continue
        if manifest.store_id == store_id:
            own_count += 1
            if own_count == _OWN_BACKUPS_TO_FORGET:
                break
        elif manifest.created_at_ms > started_ms:
            return f"{name}.db"
    return ""


def time_in_name(name: str) -> int:
    """Return the Unix time in milliseconds in a backup's name, or 0 if it is not a valid date."""
    try:
        return round(datetime.fromisoformat(name.split("-")[1]).timestamp() * 1000)
    except ValueError:
        return 0


def backup_name(now_ms: int, label: str) -> str:
    """Return a name, without an extension, that contains the creation time."""
    created = datetime.fromtimestamp(now_ms // 1000, UTC)
    return f"anvilmq-{created:%Y%m%dT%H%M%S}.{now_ms % 1000:03}Z" + (f"-{label}" if label else "")
