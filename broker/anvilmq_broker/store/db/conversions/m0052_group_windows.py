"""Converts the token buckets of groups to records of recent starts.

A bucket spaced starts evenly, and knew only the latest. The record therefore assumes that the group
has been running at its full rate. It keeps that pace for one window, and never exceeds its limit.
"""

import functools
from typing import Final

import msgspec

from anvilmq_broker.store.db.protocol import Database

_USED_BUCKETS: Final = """SELECT g.queue_id, g.group_id, coalesce(g.rate_max, q.group_rate_max),
        CASE WHEN g.rate_max IS NULL THEN q.group_rate_window_ms ELSE g.rate_window_ms END
    FROM groups AS g JOIN queues AS q ON q.id = g.queue_id
    WHERE g.rate_level > 0 AND (g.queue_id, g.group_id) > (?, ?)
    ORDER BY g.queue_id, g.group_id LIMIT 1000"""
_SAVE: Final = """UPDATE groups SET rate_level = 0, recent_starts = ?
    WHERE queue_id = ? AND group_id = ?"""
_ENTRIES_PER_WINDOW: Final = 100


def convert(db: Database) -> None:
    after = (0, "")
    while rows := db.execute(_USED_BUCKETS, *after):
        for queue_id, group_id, limit, window_ms in rows:
            starts = _even_starts(limit, window_ms) if limit and window_ms else None
            db.execute(_SAVE, starts, queue_id, group_id)
            after = (queue_id, group_id)


@functools.lru_cache(maxsize=16)
def _even_starts(limit: int, window_ms: int) -> bytes:
    """Encode a full window as (age, number of starts) pairs, oldest first."""
    step = (limit + _ENTRIES_PER_WINDOW - 1) // _ENTRIES_PER_WINDOW  # The division rounds up.
    newest_first = [
        (newer * window_ms // limit, min(step, limit - newer)) for newer in range(0, limit, step)
    ]
    return msgspec.msgpack.encode(newest_first[::-1])
