"""The names and manifests of backups. A backup consists of the database NAME.db and its manifest NAME.json."""

from __future__ import annotations

import re
from datetime import UTC, datetime
from typing import Final, Literal

import msgspec

from anvilmq_broker.domain.messages.storage import LABEL_PATTERN

MAX_BYTES: Final = 64 << 10
FILE_NAME: Final = re.compile(rf"anvilmq-\d{{8}}T\d{{6}}\.\d{{3}}Z(-{LABEL_PATTERN})?\.json")


class Manifest(msgspec.Struct, frozen=True, kw_only=True, rename="camel"):
    """Describes a backup. It is stored last, so a backup without a manifest is incomplete.

    Attributes:
        store_id: Identifies the database across restores. Retention only deletes backups of the same database.
        scheduled: Whether the backup schedule created this backup.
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


def backup_name(now_ms: int, label: str) -> str:
    """Return a name, without an extension, that sorts by creation time."""
    created = datetime.fromtimestamp(now_ms // 1000, UTC)
    return f"anvilmq-{created:%Y%m%dT%H%M%S}.{now_ms % 1000:03}Z" + (f"-{label}" if label else "")
