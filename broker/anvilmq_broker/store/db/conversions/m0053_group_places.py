"""Asks for the groups to be recomputed in which a suspended job may be blocking free places."""

from typing import Final

import msgspec

from anvilmq_broker.store.db.protocol import Database

_QUEUES: Final = """SELECT name FROM queues WHERE id IN (
        SELECT queue_id FROM jobs
        WHERE group_id IS NOT NULL AND state IN (1, 2) AND last_outcome = 5 AND starts = past_starts
    ) ORDER BY id"""
_ADD_TASK: Final = """INSERT INTO pending_steps (id, step, payload)
    SELECT coalesce(max(id), 0) + 1, ?, ? FROM pending_steps"""


def convert(db: Database) -> None:
    for (queue,) in db.execute(_QUEUES):
        task = {"type": "recompute_groups", "queue": queue, "first_group": ""}
        db.execute(_ADD_TASK, msgspec.msgpack.encode(task), b"")
