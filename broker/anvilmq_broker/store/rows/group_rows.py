"""Loads groups from their rows."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from anvilmq_broker.domain.messages.queues import QueueSettings
from anvilmq_broker.domain.queues.groups import Group
from anvilmq_broker.store.db.protocol import Database

_FIRST_STORED: Final = 8
"""Index of the first column of `get_groups` that comes from the `groups` table."""


def load(
    db: Database, queue_id: int, settings: QueueSettings, group_ids: Sequence[str]
) -> list[Group]:
    """Load groups with one statement. A group that has no row gets default values."""
    return [
        Group(settings, *(row[:_FIRST_STORED] if row[_FIRST_STORED] is None else row))
        for row in db.run_each("get_groups", group_ids, queue_id)
    ]


def scan(db: Database, queue_id: int, first: str, page: int) -> Iterator[tuple[str, int]]:
    """Yield the ID and stored state of a queue's groups in order, starting at `first`."""
    while True:
        rows = db.run("groups_from", queue_id, first, page + 1)
        yield from rows[:page]
        if len(rows) <= page:
            return
        first, _ = rows[page]
