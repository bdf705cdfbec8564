"""Loads groups from their rows."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from anvilmq_broker.domain.queues.groups import Group, GroupDefaults
from anvilmq_broker.domain.queues.token_bucket import RateLimit
from anvilmq_broker.store.db.protocol import Database

_FIRST_STORED: Final = 8
"""Index of the first column of `get_groups` that comes from the `groups` table."""


def load(db: Database, queue_id: int, group_ids: Sequence[str]) -> list[Group]:
    """Load groups with two statements. A group that has no row gets default values."""
    ((concurrency, ordering_delay_ms, rate_max, rate_window_ms),) = db.run("group_defaults", queue_id)
    defaults = GroupDefaults(concurrency, ordering_delay_ms, RateLimit(rate_max, rate_window_ms))
    return [
        Group(defaults, *(row[:_FIRST_STORED] if row[_FIRST_STORED] is None else row))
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
