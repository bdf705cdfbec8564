"""Tracks when retention is next due for each queue and terminal state.

The timers let a pruning pass skip queues that have nothing to delete. A timer may fire early, which
costs one lookup, but it never fires late.
"""

from enum import Enum, auto

from anvilmq_broker.domain.queues import retention
from anvilmq_broker.domain.queues.limits import Limits
from anvilmq_broker.domain.schedules import tick_records
from anvilmq_broker.domain.state import TERMINAL, State
from anvilmq_broker.store import expendable_events, schema, sql
from anvilmq_broker.store.cache import Cache, Staged
from anvilmq_broker.store.db.protocol import Database
from anvilmq_broker.store.history_sizes import HistorySize
from anvilmq_broker.store.schema import count_key, counter_of, queue_of
from anvilmq_broker.store.transaction import Transaction


class RowKind(Enum):
    """The rows that expire independently of a queue's retention."""

    JOBS = auto()
    GROUPS = auto()
    RECEIPTS = auto()
    RESERVATIONS = auto()
    EVENTS = auto()
    REMOVED_JOBS = auto()
    REMOVED_RESULTS = auto()
    DISCARDED_JOBS = auto()
    TRIGGERS = auto()
    TICKS = auto()
    PRODUCERS = auto()


def next_due(cache: Cache, db: Database, limits: Limits) -> int | None:
    """Implement `SqlStore.prune_at_ms`."""
    if cache.removable_queues or cache.due_histories:
        return 0
    deadlines = list(row_deadlines(cache, db, limits).values())
    if (at_ms := cache.retained.next_ms()) is not None:
        deadlines.append(int(at_ms))
    return min(deadlines, default=None)


def row_deadlines(cache: Cache, db: Database, limits: Limits) -> dict[RowKind, int]:
    """Return when each kind of row next needs pruning, if it ever does. 0 means now."""
    (oldest,) = sql.oldest_kept(db)
    deadlines: dict[RowKind, int | None] = {
        RowKind.JOBS: oldest.job_ms,
        RowKind.GROUPS: oldest.group_ms,
        RowKind.RECEIPTS: oldest.receipt_ms,
        RowKind.RESERVATIONS: oldest.reservation_ms,
        RowKind.REMOVED_RESULTS: oldest.result_ms,
        RowKind.PRODUCERS: _producer_deadline(cache, oldest.producer_ms),
        RowKind.TICKS: min(_history_deadlines(oldest, limits), default=None),
    }
    if oldest.first_event is not None and oldest.event_ms is not None:
        is_over_count = oldest.first_event < cache.next_event - limits.max_events
        too_old_ms = oldest.event_ms + retention.EVENTS_MAX_AGE_MS + 1
        deadlines[RowKind.EVENTS] = 0 if is_over_count else too_old_ms
    if oldest.removed_event is not None and oldest.removed_event < (
        oldest.first_event or cache.next_event
    ):
        deadlines[RowKind.REMOVED_JOBS] = 0
    if oldest.discarded_job is not None:
        deadlines[RowKind.DISCARDED_JOBS] = 0
    if oldest.trigger_ms is not None:
        deadlines[RowKind.TRIGGERS] = oldest.trigger_ms + retention.TRIGGERS_MS
    return {kind: at_ms for kind, at_ms in deadlines.items() if at_ms is not None}


def _producer_deadline(cache: Cache, oldest_stored_ms: int | None) -> int | None:
    used_at_ms = [producer.used_at_ms for producer in cache.unfolded.producers.values()]
    if oldest_stored_ms is not None:
        used_at_ms.append(oldest_stored_ms)
    if not used_at_ms:
        return None
    idle_since_ms = max(min(used_at_ms), producers_return_by_ms(cache))
    return idle_since_ms + retention.PRODUCER_IDLE_MS + 1


def producers_return_by_ms(cache: Cache) -> int:
    """Return the earliest time from which a producer counts as idle.

    A running job resends its request after a restart, so downtime must not expire the response.
    """
    return (cache.opened_at_ms or 0) + cache.longest_restart_grace_ms


def _history_deadlines(oldest: sql.OldestRow, limits: Limits) -> list[int]:
    """Return the times at which the histories of schedulers need pruning."""
    has_too_many_rows = (oldest.old_history_rows or 0) > limits.max_tick_history
    if oldest.deleted_scheduler is not None or has_too_many_rows:
        return [0]
    deadlines = []
    if oldest.tick_ms is not None:
        deadlines.append(oldest.tick_ms + retention.TICKS_MS + 1)
    if oldest.recent_day is not None:
        deadlines.append((oldest.recent_day + 1) * tick_records.DAY_MS + retention.TICKS_MS)
    if oldest.old_day is not None:
        deadlines.append((oldest.old_day + 1 + retention.TICK_DAYS_KEPT) * tick_records.DAY_MS)
    return deadlines


def restore(cache: Cache, db: Database) -> None:
    """Rebuild the timers at startup."""
    ended = [key for key, jobs in cache.counts.items() if jobs and counter_of(key) in TERMINAL]
    for key, at_ms in due_times(db, ended, cache).items():
        if at_ms is not None:
            cache.retained.set(key, at_ms)


def update(cache: Cache, db: Database, staged: Staged, now_ms: int) -> None:
    """Update the timers after a commit that pruned or finished jobs."""
    retained = cache.retained
    for key, at_ms in staged.retained.items():
        if at_ms is None or queue_of(key) in staged.deleted_queues:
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
    if db.is_larger_than(retention.MAX_HISTORY_BYTES):
        _note_completions(cache, staged)


def _note_completions(cache: Cache, staged: Staged) -> None:
    """Have a pruning pass measure the queues in which enough jobs have completed."""
    for key, change in staged.counts.items():
        if counter_of(key) == State.COMPLETED and expendable_count(cache, key):
            history = cache.history_sizes.setdefault(key, HistorySize())
            # Deletions in the same commit can hide completions, so any change counts.
            history.unmeasured_jobs += max(change, 1)
            if history.is_due:
                cache.due_histories[key] = None


def prunable_count(source: Cache | Transaction, key: int) -> int:
    """Return how many jobs under this (queue, state) key are subject to the queue's retention."""
    jobs_in, queue_id, state = source.jobs_in, queue_of(key), counter_of(key)
    return (
        jobs_in(key)
        - jobs_in(count_key(queue_id, schema.own_counter(state)))
        - jobs_in(count_key(queue_id, schema.pinned_counter(state)))
    )


def expendable_count(source: Cache | Transaction, key: int) -> int:
    """Return how many completed jobs under a (queue, state) key may be deleted for space."""
    prunable = prunable_count(source, key)
    if prunable <= 0:
        return 0
    protected = source.rules(key).protected_count
    return 0 if protected is None else max(0, prunable - protected)


def expendable(cache: Cache, counts: Cache | Transaction) -> dict[int, int]:
    """Return how many completed jobs may make room for new jobs, by (queue, state) key."""
    spare = {key: expendable_count(counts, key) for key in _completed_keys(cache)}
    return {key: jobs for key, jobs in spare.items() if jobs > 0}


def surplus(cache: Cache, counts: Cache | Transaction) -> dict[int, int]:
    """Return how many completed jobs may make room for a backup, by (queue, state) key."""
    spare = {
        key: prunable_count(counts, key) - retention.SMALL_COUNT
        for key in expendable(cache, counts)
    }
    return {key: jobs for key, jobs in spare.items() if jobs > 0}


def expendable_pinned_keys(cache: Cache, counts: Cache | Transaction) -> list[int]:
    """Return the keys with the default retention whose jobs may be kept only for their graphs."""
    return [
        key
        for key in _completed_keys(cache)
        if _has_pinned_jobs(counts, key) and counts.rules(key).protected_count == 0
    ]


def can_free_space(cache: Cache, db: Database, limits: Limits, now_ms: int) -> bool:
    """Return whether a pass could make room for new jobs."""
    if cache.old_failure_bytes or expendable(cache, cache):
        return True
    if expendable_events.select(db, cache.next_event, now_ms):
        return True
    if row_deadlines(cache, db, limits).keys() & {RowKind.DISCARDED_JOBS, RowKind.REMOVED_JOBS}:
        return True
    keys = expendable_pinned_keys(cache, cache)
    rows = sql.first_kept_times(db, keys) if keys else []
    return any(at_ms is not None for _, *times in rows for at_ms in times)


def unwanted_old_failures(
    db: Database, source: Cache | Transaction, key: int, limit: int
) -> list[tuple[int]]:
    """List the old failures under a (queue, state) key, if the queue now sets their time."""
    if counter_of(key) != State.FAILED or not _has_pinned_jobs(source, key):
        return []
    if source.rules(key).has_default_age(State.FAILED):
        return []
    return sql.old_failures_in_queue(db, queue_of(key), limit)


def _completed_keys(cache: Cache) -> list[int]:
    return [count_key(queue_id, State.COMPLETED) for queue_id in cache.queue_names]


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
        for key, ended_ms in (sql.first_finished(db, keys) if keys else ())
    }
    pinned_keys = [key for key in keys if _has_pinned_jobs(source, key)]
    kept = sql.first_kept_times(db, pinned_keys) if pinned_keys else []
    for key, graph_completed_ms, finished_ms in kept:
        rules = source.rules(key)
        state = counter_of(key)
        starts = [graph_completed_ms]
        if not rules.has_default_age(state):
            starts.append(finished_ms)  # An explicit time does not wait for the graph.
        candidates = [at_ms + rules.age_ms(state) + 1 for at_ms in starts if at_ms is not None]
        if (deadline := deadlines[key]) is not None:
            candidates.append(deadline)
        if unwanted_old_failures(db, source, key, 1):
            candidates.append(0)
        deadlines[key] = min(candidates, default=None)
    return deadlines


def _due_ms(key: int, ended_ms: int, prunable: int, rules: retention.QueueRules) -> int:
    return 0 if excess(prunable, rules, key) else ended_ms + rules.age_ms(counter_of(key)) + 1
