"""Deletes expired rows in bounded passes.

Three kinds of expired job are still needed. A pass *pins* them, so that later passes skip them.

- A child is kept until its parent completes or is deleted, because the parent may be retried (rule
  1.12). The exception is a failed child with the `anvilmq-expendable` header.
- A job that halts its group is kept until the group is resumed.
- In a nested run that holds a concurrency slot, each job that has children is kept. The broker
  follows these parent-child links to find out whether the run still has unfinished jobs.

`kept_jobs` also pins the jobs of graphs and of schedulers' latest runs, but only against the
default retention.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from msgspec.structs import replace

from anvilmq_broker.domain.messages.common import Done
from anvilmq_broker.domain.messages.maintenance import Prune, Pruned, Trim
from anvilmq_broker.domain.queues import retention
from anvilmq_broker.domain.state import State
from anvilmq_broker.store import retention_timers
from anvilmq_broker.store.db.protocol import Row
from anvilmq_broker.store.handlers.common import deletion_sizes, letters, pins, removed_jobs, saving
from anvilmq_broker.store.handlers.maintenance import early_pruning, kept_jobs, tick_retention
from anvilmq_broker.store.handlers.maintenance.kept_jobs import Expiry
from anvilmq_broker.store.protocol import Applied, Contained, Effect, OverCount
from anvilmq_broker.store.rows import bookkeeping, job_rows
from anvilmq_broker.store.schema import counter_of, queue_of
from anvilmq_broker.store.transaction import Transaction

MAX_KEYS_PER_PASS: Final = 50
"""Maximum number of (queue, state) pairs examined in one pass."""
MAX_TRIMMED: Final = 500
"""Maximum number of jobs that one command deletes because of counts above 0."""
EXPENDABLE_HEADER: Final = "anvilmq-expendable"
"""Lets a child's own retention remove it even though its failure blocks its parent."""


def prune(tx: Transaction, group: list[Prune]) -> list[Applied]:
    """Delete up to `limit` expired rows of each kind per command."""
    results = []
    for command in group:
        pruned, effects = _prune_one(tx, command.limit)
        if command.free_space:
            early = _delete_or_pin(tx, early_pruning.select(tx))
            # Measure again, so that the adds in this batch can use the space.
            is_low = tx.db.bytes_to_free(refresh=True) > 0
            pruned = replace(
                pruned, early=early.job_count, more=pruned.more or early.leaves_work or is_low
            )
        results.append(Applied(pruned, effects))
    return results


def trim(tx: Transaction, command: Trim) -> Applied:
    """Delete the jobs that exceed retention counts (rule 1.18)."""
    rows = tx.db.run_each("expired_among", command.jobs, tx.now_ms) if command.jobs else []
    limit, effects = len(rows) + MAX_TRIMMED, list[Effect]()
    for index, (queue, state, kept) in enumerate(command.counts):
        queue_id = tx.get_or_create_queue(queue).id
        rows += tx.db.run("beyond_retention_count", queue_id, state, kept, limit - len(rows))
        if len(rows) == limit:
            effects.append(OverCount(Trim(command.counts[index:])))
            break
    for index, (queue, state, kept, scheduler) in enumerate(command.runs):
        queue_id = tx.get_or_create_queue(queue).id
        rows += tx.db.run("beyond_run_history", queue_id, state, scheduler, kept, limit - len(rows))
        if len(rows) == limit:
            effects.append(OverCount(Trim(runs=command.runs[index:])))
            break
    rows, released = _detach_expendable(tx, sorted(set(rows)))
    if _delete_or_pin(tx, rows).is_partial:
        effects = [OverCount(command)]
    return Applied(Done(), effects + released)


def _prune_one(tx: Transaction, limit: int) -> tuple[Pruned, list[Effect]]:
    # Fetch one extra row to find out whether another pass is needed.
    own = tx.db.run("past_own_retention", tx.now_ms, limit + 1)
    others, by_default, scanned, more = _past_retention(tx, limit)
    kept = kept_jobs.keep(tx, by_default)
    others = [(number, *columns) for number, *columns in others if number not in kept]
    expired, effects = _detach_expendable(tx, own[:limit] + others)
    deleted = _delete_or_pin(tx, expired)
    # A pass that only pinned jobs must not count as empty, which would delay the next one.
    removed = deleted.job_count + len(kept)
    more |= deleted.leaves_work
    next_due = retention_timers.due_times(tx.db, scanned, tx)
    tx.staged.retained |= next_due
    now, first_kept = tx.now_ms, tx.staged.next_event - tx.limits.max_events
    more |= len(own) > limit or any(
        at_ms is not None and at_ms <= now for at_ms in next_due.values()
    )
    for find, delete, args in (
        ("expired_groups", "delete_groups", (now,)),
        ("expired_receipts", "delete_receipts", (now,)),
        ("expired_reservations", "delete_reservations", (now,)),
        ("excess_events", "delete_events", (first_kept,)),
        ("old_events", "delete_events", (now - retention.EVENTS_MAX_AGE_MS, first_kept)),
        ("old_removed_jobs", "delete_removed_jobs", (tx.staged.next_event,)),
        ("expired_removed_results", "delete_removed_results", (now,)),
        ("old_triggers", "delete_triggers", (now - retention.TRIGGERS_MS,)),
    ):
        rows = tx.db.run(find, *args, limit + 1)
        more |= len(rows) > limit
        if old := rows[:limit]:
            tx.db.run_rows(delete, old)
            removed += len(old)
            if delete == "delete_events":
                tx.staged.must_fold |= max(old)[0] >= tx.cache.unfolded.first_event
    idle = _forget_idle_producers(tx, limit)
    aged, has_more_history = tick_retention.prune(tx, limit)
    more |= idle == limit or has_more_history
    return Pruned(deleted.job_count, removed + idle + aged, more), effects


def _forget_idle_producers(tx: Transaction, limit: int) -> int:
    """Delete the responses of producers that can no longer retry, and return their number."""
    staged, used_before = tx.staged, tx.now_ms - retention.PRODUCER_IDLE_MS
    if used_before <= retention_timers.producers_return_by_ms(tx.cache):
        return 0
    unfolded = {
        name: response
        for name, response in tx.cache.unfolded.producers.items()
        if name not in staged.producers
    }
    if not (
        any(one.used_at_ms < used_before for one in unfolded.values())
        or tx.db.run("idle_producers", used_before, 1)
    ):
        return 0
    # The table does not show the latest requests until they have been folded.
    bookkeeping.put_producers(tx.db, unfolded | staged.responses)
    staged.must_fold = True
    if idle := tx.db.run("idle_producers", used_before, limit):
        tx.db.run_rows("delete_producers", idle)
        staged.producers |= dict.fromkeys(producer_id for (producer_id,) in idle)
    return len(idle)


def _detach_expendable(tx: Transaction, rows: list[Row]) -> tuple[list[Row], list[Effect]]:
    """Stop parents from waiting for their expendable failed children, and mark those rows as no
    longer needed.
    """
    result = tx.contain(lambda: _detach(tx, rows)) if tx.is_isolating else _detach(tx, rows)
    return (rows, [Contained("Prune", result)]) if isinstance(result, Exception) else result


def _detach(tx: Transaction, rows: list[Row]) -> tuple[list[Row], list[Effect]]:
    failed = [
        number for number, is_needed, _, state, *_ in rows if is_needed and state > State.COMPLETED
    ]
    numbers = {
        number
        for number, headers in (tx.db.run_each("blocking_children", failed) if failed else [])
        if EXPENDABLE_HEADER in (job_rows.unpack_strings(headers) or ())
    }
    if not numbers:
        return rows, []
    children = tx.load_many(sorted(numbers))
    changes = saving.ChangeBuffer(tx, children)
    changes.detach({child.number: child for child in children})
    rows = [
        (number, is_needed and number not in numbers, *others)
        for number, is_needed, *others in rows
    ]
    return rows, changes.write()


class _Deleted(NamedTuple):
    """The outcome of deleting expired jobs.

    Attributes:
        has_unpinned: Whether the deletion unpinned any of their children.
        is_partial: Whether some of the jobs did not fit in the transaction.
    """

    job_count: int
    has_unpinned: bool
    is_partial: bool

    @property
    def leaves_work(self) -> bool:
        return self.has_unpinned or self.is_partial


def _delete_or_pin(tx: Transaction, rows: list[Row]) -> _Deleted:
    """Delete the expired jobs that nothing needs, and pin the others, as far as they fit."""
    large_results = removed_jobs.recent_large_results(
        tx, [number for number, _, _, _, _, is_remembered, _ in rows if is_remembered]
    )
    fitting = deletion_sizes.count_fitting(tx, [row[0] for row in rows], large_results)
    is_partial = fitting < len(rows)
    rows = rows[:fitting]
    deleted: list[int] = []
    needed: list[int] = []
    # The deleted jobs whose custom IDs or results must be copied, because the event log needs them.
    remembered: list[int] = []
    deleted_nodes: list[int] = []  # Only a job in a flow can have children.
    # Find the parent jobs inside nested runs that hold a concurrency slot. They must be kept too,
    # but the rows' `is_needed` column does not check for them.
    in_slots: set[int] = set()
    if tx.has_run_slots:
        candidates = [number for number, is_needed, *_ in rows if not is_needed]
        if candidates:
            in_slots = {number for (number,) in tx.db.run_each("parents_in_slots", candidates)}
    for number, is_needed, queue_id, state, prune_at, is_remembered, level in rows:
        if is_needed or number in in_slots:
            needed.append(number)
        else:
            deleted.append(number)
            if is_remembered:
                remembered.append(number)
            if level:
                deleted_nodes.append(number)
            pins.uncount(tx, queue_id, state, prune_at, pinned=0)
    if needed:
        pins.count_pinned(tx, tx.db.run_each("pin_children", needed), 1)
    if not deleted:
        return _Deleted(0, has_unpinned=False, is_partial=is_partial)
    unpinned = pins.unpin_children(tx, deleted_nodes)
    unpinned |= pins.unpin_graphs(tx, deleted_nodes)
    removed_jobs.remember(tx, remembered)
    if large_results:
        removed_jobs.remember_large_results(tx, sorted(large_results.keys() & deleted))
    letters.add_before_deletion(tx, deleted)
    tx.db.run_each("delete_jobs", deleted, expect=len(deleted))
    return _Deleted(len(deleted), unpinned, is_partial)


class _Expired(NamedTuple):
    """The jobs that their queues' retention no longer covers.

    Attributes:
        by_default: The jobs of flows among them that only a default setting removes, by job number.
        scanned: The (queue, state) keys that were examined.
        more: Whether more keys are due.
    """

    rows: list[Row]
    by_default: dict[int, Expiry]
    scanned: list[int]
    more: bool


def _past_retention(tx: Transaction, limit: int) -> _Expired:
    """Find up to `limit` expired jobs in the queues whose timers are due."""
    rows: list[Row] = []
    by_default: dict[int, Expiry] = {}
    due = tx.past_retention(MAX_KEYS_PER_PASS + 1)
    scanned = due[:MAX_KEYS_PER_PASS]
    for index, key in enumerate(scanned):
        if len(rows) == limit:
            return _Expired(rows, by_default, scanned[:index], more=True)
        expired, expiries = _of_state(tx, key, limit - len(rows))
        rows += expired
        by_default |= expiries
    return _Expired(rows, by_default, scanned, more=len(due) > len(scanned))


def _of_state(tx: Transaction, key: int, limit: int) -> tuple[list[Row], dict[int, Expiry]]:
    """Return the expired jobs under a (queue, state) key, and the jobs of flows that only a default
    removes.
    """
    kept_jobs.release_expired(tx, key, limit)
    queue_id, state, rules = queue_of(key), counter_of(key), tx.rules(key)
    cutoff_ms = tx.now_ms - rules.age_ms(state)
    old = tx.db.run("finished_before", queue_id, state, cutoff_ms, limit)
    over = min(retention_timers.excess(retention_timers.prunable_count(tx, key), rules, key), limit)
    rows = old if over <= len(old) else tx.db.run("oldest_finished", queue_id, state, over)
    # Both lists start with the oldest job, so each explicit setting removes a prefix of the rows.
    by_explicit_age = 0 if rules.has_default_age(state) else len(old)
    by_explicit_count = 0 if rules.has_default_count(state) else over
    first = max(by_explicit_age, by_explicit_count)
    by_default = {
        number: Expiry(index < over, cutoff_ms)
        for index, (number, is_needed, *_, level) in enumerate(rows[first:], first)
        if level and not is_needed
    }
    return rows, by_default
