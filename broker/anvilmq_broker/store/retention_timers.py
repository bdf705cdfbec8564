"""Tracks when retention is next due for each queue and terminal state.

The timers let a pruning pass skip queues that have nothing to delete. A timer may fire early, which costs one
lookup, but it never fires late.
"""

from __future__ import annotations

from typing import Final

from anvilmq_broker.domain.queues import retention
from anvilmq_broker.domain.state import TERMINAL
from anvilmq_broker.store import schema
from anvilmq_broker.store.cache import Cache, Staged
from anvilmq_broker.store.db.protocol import Database
from anvilmq_broker.store.schema import count_key, queue_of, slot_of
from anvilmq_broker.store.transaction import Transaction

_KEPT_MS: Final = (
    0, 0, retention.PRODUCER_IDLE_MS + 1, retention.EVENTS_MAX_AGE_MS + 1, retention.TICKS_MS + 1, retention.TRIGGERS_MS,
)  # fmt: skip
"""How long each of the rows of `oldest_kept` is kept after its time."""


def next_due(cache: Cache, db: Database) -> int | None:
    """See protocol.Store.prune_at_ms."""
    *oldest, first_event = db.run("oldest_kept")[0]
    if first_event is not None and first_event < cache.next_event - retention.EVENTS_MAX:
        return 0
    moments = [at + kept for at, kept in zip(oldest, _KEPT_MS, strict=True) if at is not None]
    if (at_ms := cache.retained.next_ms()) is not None:
        moments.append(int(at_ms))
    return min(moments, default=None)


def restore(cache: Cache, db: Database) -> None:
    """At a start: when retention reaches each queue's ended jobs."""
    ended = [key for key, jobs in cache.counts.items() if jobs and slot_of(key) in TERMINAL]
    for key, at_ms in due_times(db, ended, cache).items():
        if at_ms is not None:
            cache.retained.set(key, at_ms)


def follow(cache: Cache, staged: Staged, now_ms: int) -> None:
    """After a commit: what a slice has found of the queues that it looked at, and where jobs have ended since."""
    retained = cache.retained
    for key, at_ms in staged.retained.items():
        if at_ms is None:
            retained.drop(key)
        else:
            # To the end of those that are due: one queue full of them must not keep the others waiting.
            retained.set(key, 0 if at_ms <= now_ms else at_ms)
    for key in staged.counts:
        if slot_of(key) in TERMINAL and (present := prunable_count(cache, key)) > 0:
            at_ms = _due_ms(key, now_ms, present, cache.rules(key))
            if key not in retained.moments or at_ms < retained.moments[key][0]:
                retained.set(key, at_ms)


def prunable_count(of: Cache | Transaction, key: int) -> int:
    """Ended jobs of that queue and state that the queue's retention reaches. key: as in `counts`."""
    jobs_in, queue_id, state = of.jobs_in, queue_of(key), slot_of(key)
    return (
        jobs_in(key)
        - jobs_in(count_key(queue_id, schema.own_slot(state)))
        - jobs_in(count_key(queue_id, schema.pinned_slot(state)))
    )


def excess(present: int, rules: retention.QueueRules, key: int) -> int:
    """How many of them are more than the queue keeps."""
    most = rules.max_count(slot_of(key))
    return max(0, present - most) if most else 0


def due_times(db: Database, keys: list[int], of: Cache | Transaction) -> dict[int, int | None]:
    """By queue and state: when retention reaches the next of its ended jobs, None: there is none."""
    return {
        key: None if ended_ms is None else _due_ms(key, ended_ms, prunable_count(of, key), of.rules(key))
        for key, ended_ms in (db.run_each("first_ended", keys) if keys else ())
    }


def _due_ms(key: int, ended_ms: int, present: int, rules: retention.QueueRules) -> int:
    """When retention reaches the oldest of them, which ended at ended_ms."""
    return 0 if excess(present, rules, key) else ended_ms + rules.age_ms(slot_of(key)) + 1
