"""Tracks when retention is next due for each queue and terminal state.

The timers let a pruning pass skip queues that have nothing to delete. A timer may fire early, which
costs one lookup, but it never fires late.
"""

from __future__ import annotations

from typing import Final

from anvilmq_broker.domain.queues import retention
from anvilmq_broker.domain.queues.limits import Limits
from anvilmq_broker.domain.schedules import tick_records
from anvilmq_broker.domain.state import TERMINAL, State
from anvilmq_broker.store import schema
from anvilmq_broker.store.cache import Cache, Staged
from anvilmq_broker.store.db.protocol import Database
from anvilmq_broker.store.schema import count_key, counter_of, queue_of
from anvilmq_broker.store.transaction import Transaction

_KEPT_MS: Final = (
    0, 0, 0, 0, 0,
    retention.EVENTS_MAX_AGE_MS + 1, retention.TICKS_MS + 1, retention.TRIGGERS_MS,
)  # fmt: skip
"""The retention period to add to each timestamp that `oldest_kept` returns."""


def next_due(cache: Cache, db: Database, limits: Limits) -> int | None:
    """Implement `SqlStore.prune_at_ms`."""
    *oldest, oldest_producer_ms, first_event = db.run("oldest_kept")[0]
    if first_event is not None and first_event < cache.next_event - limits.max_events:
        return 0
    deadlines = [at + kept for at, kept in zip(oldest, _KEPT_MS, strict=True) if at is not None]
    used_at_ms = [producer.used_at_ms for producer in cache.unfolded.producers.values()]
    if oldest_producer_ms is not None:
        used_at_ms.append(oldest_producer_ms)
    if used_at_ms:
        idle_since_ms = max(min(used_at_ms), producers_return_by_ms(cache))
        deadlines.append(idle_since_ms + retention.PRODUCER_IDLE_MS + 1)
    if (at_ms := cache.retained.next_ms()) is not None:
        deadlines.append(int(at_ms))
    return min(deadlines + _history_deadlines(db, limits), default=None)


def producers_return_by_ms(cache: Cache) -> int:
    """Return the earliest time from which a producer counts as idle.

    A running job resends its request after a restart, so downtime must not expire the response.
    """
    return (cache.opened_at_ms or 0) + cache.longest_restart_grace_ms


def _history_deadlines(db: Database, limits: Limits) -> list[int]:
    """Return the times at which the histories of schedulers need pruning."""
    [(recent_day, old_day, old_rows, deleted_scheduler)] = db.run("history_deadlines")
    if deleted_scheduler is not None or (old_rows or 0) > limits.max_tick_history:
        return [0]
    deadlines = []
    if recent_day is not None:
        deadlines.append((recent_day + 1) * tick_records.DAY_MS + retention.TICKS_MS)
    if old_day is not None:
        deadlines.append((old_day + 1 + retention.TICK_DAYS_KEPT) * tick_records.DAY_MS)
    return deadlines


def restore(cache: Cache, db: Database) -> None:
    """Rebuild the timers at startup."""
    ended = [key for key, jobs in cache.counts.items() if jobs and counter_of(key) in TERMINAL]
    for key, at_ms in due_times(db, ended, cache).items():
        if at_ms is not None:
            cache.retained.set(key, at_ms)


def update(cache: Cache, staged: Staged, now_ms: int) -> None:
    """Update the timers after a commit that pruned or finished jobs."""
    retained = cache.retained
    for key, at_ms in staged.retained.items():
        if at_ms is None:
            retained.drop(key)
        else:
            # A queue that is still due goes behind the other due queues, so that it cannot starve
            # them.
            retained.set(key, 0 if at_ms <= now_ms else at_ms)
    for key in staged.counts:
        if counter_of(key) in TERMINAL and (prunable := prunable_count(cache, key)) > 0:
            at_ms = _due_ms(key, now_ms, prunable, cache.rules(key))
            if key not in retained.deadlines or at_ms < retained.deadlines[key][0]:
                retained.set(key, at_ms)


def prunable_count(source: Cache | Transaction, key: int) -> int:
    """Return how many jobs under this (queue, state) key are subject to the queue's retention."""
    jobs_in, queue_id, state = source.jobs_in, queue_of(key), counter_of(key)
    return (
        jobs_in(key)
        - jobs_in(count_key(queue_id, schema.own_counter(state)))
        - jobs_in(count_key(queue_id, schema.pinned_counter(state)))
    )


def expendable_keys(cache: Cache, counts: Cache | Transaction) -> list[int]:
    """Return the (queue, state) keys that have completed jobs with the default retention."""
    return [key for key in _default_keys(cache) if prunable_count(counts, key) > 0]


def surplus(cache: Cache, counts: Cache | Transaction) -> dict[int, int]:
    """Return how many jobs under each of the `expendable_keys` may make room for a backup."""
    spare = {
        key: prunable_count(counts, key) - retention.SMALL_COUNT for key in _default_keys(cache)
    }
    return {key: jobs for key, jobs in spare.items() if jobs > 0}


def expendable_pinned_keys(cache: Cache, counts: Cache | Transaction) -> list[int]:
    """Like `expendable_keys` for pinned jobs, some of which may be kept only for their graphs."""
    return [key for key in _default_keys(cache) if _has_pinned_jobs(counts, key)]


def has_expendable_jobs(cache: Cache, db: Database) -> bool:
    """Return whether a pass could free space by deleting jobs early."""
    if expendable_keys(cache, cache):
        return True
    keys = expendable_pinned_keys(cache, cache)
    rows = db.run_each("first_kept_times", keys) if keys else []
    return any(at_ms is not None for _, *times in rows for at_ms in times)


def _default_keys(cache: Cache) -> list[int]:
    return [
        count_key(queue.id, State.COMPLETED)
        for queue in cache.queues.values()
        if queue.rules.has_default_age(State.COMPLETED)
        and queue.rules.has_default_count(State.COMPLETED)
    ]


def _has_pinned_jobs(source: Cache | Transaction, key: int) -> bool:
    return source.jobs_in(count_key(queue_of(key), schema.pinned_counter(counter_of(key)))) > 0


def excess(prunable: int, rules: retention.QueueRules, key: int) -> int:
    """Return the number of jobs over the queue's count limit."""
    limit = rules.max_count(counter_of(key))
    return max(0, prunable - limit) if limit else 0


def due_times(db: Database, keys: list[int], source: Cache | Transaction) -> dict[int, int | None]:
    """Return the next retention deadline for each (queue, state) key, or None if it has no jobs to
    prune.
    """
    deadlines = {
        key: None
        if ended_ms is None
        else _due_ms(key, ended_ms, prunable_count(source, key), source.rules(key))
        for key, ended_ms in (db.run_each("first_finished", keys) if keys else ())
    }
    pinned_keys = [key for key in keys if _has_pinned_jobs(source, key)]
    kept = db.run_each("first_kept_times", pinned_keys) if pinned_keys else []
    for key, graph_completed_ms, finished_ms in kept:
        rules = source.rules(key)
        state = counter_of(key)
        starts = [graph_completed_ms]
        if not rules.has_default_age(state):
            starts.append(finished_ms)  # An explicit time does not wait for the graph.
        candidates = [at_ms + rules.age_ms(state) + 1 for at_ms in starts if at_ms is not None]
        if (deadline := deadlines[key]) is not None:
            candidates.append(deadline)
        deadlines[key] = min(candidates, default=None)
    return deadlines


def _due_ms(key: int, ended_ms: int, prunable: int, rules: retention.QueueRules) -> int:
    return 0 if excess(prunable, rules, key) else ended_ms + rules.age_ms(counter_of(key)) + 1
