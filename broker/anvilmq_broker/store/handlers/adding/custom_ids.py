"""Finds the jobs that hold the custom IDs of new jobs (rule 1.17)."""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from anvilmq_broker.domain.messages.adding import NewJob
from anvilmq_broker.domain.messages.common import JobRef
from anvilmq_broker.store.handlers.common import removed_jobs
from anvilmq_broker.store.schema import count_key
from anvilmq_broker.store.transaction import Transaction

Key = tuple[str, str]
"""A queue and a custom ID."""


class Match(NamedTuple):
    """The job that has a custom ID."""

    ref: JobRef
    state: int


def load(tx: Transaction, jobs: Iterable[NewJob]) -> dict[Key, Match]:
    """Return the stored jobs that have the same custom IDs as these.

    A finished job with a retention time of zero is only waiting to be pruned. It is not returned,
    and its custom ID is released for reuse.
    """
    keys = {
        (queue.id, new.custom_id)
        for new in jobs
        if new.custom_id and (queue := tx.find_queue(new.queue))
    }
    matches: dict[Key, Match] = {}
    released = []
    rows = tx.db.run_rows("find_custom_ids", sorted(keys)) if keys else ()
    for queue_id, custom_id, number, created_ms, state, finished_at, prune_at in rows:
        if finished_at is not None and prune_at is None:
            # The job has no retention time of its own, so its queue's applies.
            prune_at = finished_at + tx.rules(count_key(queue_id, state)).age_ms(state)
        if prune_at is not None and prune_at == finished_at:
            released.append(number)
        else:
            matches[tx.queue_name(queue_id), custom_id] = Match(JobRef(number, created_ms), state)
    if released:
        removed_jobs.remember(tx, released)
        tx.db.run_each("release_custom_ids", released)
    return matches
