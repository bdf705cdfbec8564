"""Chooses the events that may be deleted to make room for new jobs (rule 1.13).

Deleting an event gives a gap to every reader that has yet to receive it, so recent events are
spared. That must not let them fill the volume themselves. Recent events therefore go too if they
are large, as they are with long errors or with the results of removed jobs.
"""

from typing import Final

import msgspec

from anvilmq_broker.store import sql
from anvilmq_broker.store.db.protocol import Database

RECENT_MS: Final = 10_000
SPARED_EVENTS: Final = 3_000
"""How many of the recent events stay whatever their size. That covers the largest batch."""
LARGE_EVENT_BYTES: Final = 256
_ROWS_PER_PASS: Final = 200
_EVENTS_PER_PASS: Final = 3_000


class EventRow(msgspec.Struct, frozen=True):
    """The events of one commit."""

    first: int
    at_ms: int
    event_count: int
    size: int


def select(db: Database, next_event: int, now_ms: int) -> list[EventRow]:
    """Return the rows at the start of the log that one pass may delete."""
    rows = _first_rows(db)
    old = [row for row in rows if row.at_ms < now_ms - RECENT_MS]
    if old:
        return [row for row in rows if row.first <= old[-1].first]
    rows = [row for row in rows if row.first + row.event_count <= next_event - SPARED_EVENTS]
    if not rows:
        return []
    # A job's result is kept until its last event, so the results that these rows hold back lie
    # beyond them.
    [(result_count, result_bytes)] = sql.oldest_removed_result_sizes(db, _ROWS_PER_PASS)
    has_large_results = result_bytes > result_count * LARGE_EVENT_BYTES
    event_count = sum(row.event_count for row in rows)
    has_large_events = sum(row.size for row in rows) > event_count * LARGE_EVENT_BYTES
    return rows if has_large_results or has_large_events else []


def _first_rows(db: Database) -> list[EventRow]:
    rows: list[EventRow] = []
    for columns in sql.oldest_event_sizes(db, _ROWS_PER_PASS):
        row = EventRow(*columns)
        if rows and row.first - rows[0].first >= _EVENTS_PER_PASS:
            break
        rows.append(row)
    return rows
