"""Deletes expired rows in bounded passes.

A pass selects the jobs whose retention has ended. `kept_jobs` and `old_failures` exempt some of
them from the default retention, and `expired_jobs` deletes those of the others that nothing needs.
A parent does not need a failed child that has the `anvilmq-expendable` header.
"""

from typing import Final, NamedTuple

from msgspec.structs import replace

from anvilmq_broker.domain.messages.common import Done
from anvilmq_broker.domain.messages.maintenance import Prune, Pruned, Trim
from anvilmq_broker.domain.state import State
from anvilmq_broker.store import retention_timers, sql
from anvilmq_broker.store.handlers.changes import saving
from anvilmq_broker.store.handlers.maintenance import (
    early_pruning,
    expired_jobs,
    idle_queues,
    kept_jobs,
    large_histories,
    old_failures,
)
from anvilmq_broker.store.handlers.maintenance.expired_rows import Sweep
from anvilmq_broker.store.handlers.maintenance.kept_jobs import Expiry
from anvilmq_broker.store.protocol import Applied, Contained, Effect, OverCount
from anvilmq_broker.store.retention_timers import RowKind
from anvilmq_broker.store.rows import job_rows
from anvilmq_broker.store.schema import counter_of, queue_of
from anvilmq_broker.store.transaction import Transaction

MAX_KEYS_PER_PASS: Final = 50
"""Maximum number of (queue, state) pairs examined in one pass."""
MAX_TRIMMED: Final = 500
"""Maximum number of jobs that one command deletes because of counts above 0."""
EXPENDABLE_HEADER: Final = "anvilmq-expendable"
"""Lets a child's own retention remove it even though its failure blocks its parent."""


def prune(tx: Transaction, command: Prune) -> Applied:
    """Delete up to `limit` expired rows of each kind, and whatever exceeds a limit in bytes."""
    limit = command.limit
    deadlines = retention_timers.row_deadlines(tx.cache, tx.db, tx.limits)
    due = {kind for kind, at_ms in deadlines.items() if at_ms <= tx.now_ms}
    examined_queues, effects = idle_queues.prune(tx, limit)
    expired, released = _prune_jobs(tx, limit, has_own_expiries=RowKind.JOBS in due)
    sweep = Sweep(tx, limit)
    sweep.run(due)
    outcome = expired + Pruned(
        rows=sweep.removed + examined_queues, more=sweep.more or examined_queues == limit
    )
    outcome += large_histories.prune(tx, limit)
    outcome += early_pruning.delete_old_failures(tx, old_failures.excess_bytes(tx))
    # The remaining rows of deleted jobs go first, because no client can read them.
    if command.free_space and not sweep.has_leftovers:
        outcome += early_pruning.free_space(tx)
    return Applied(outcome, effects + released)


def trim(tx: Transaction, command: Trim) -> Applied:
    """Delete the jobs that exceed retention counts (rule 1.18)."""
    rows = sql.expired_among(tx.db, command.jobs, tx.now_ms) if command.jobs else []
    limit, effects = len(rows) + MAX_TRIMMED, list[Effect]()
    for index, (name, state, kept) in enumerate(command.counts):
        if (queue := tx.find_queue(name)) is None:
            continue
        rows += sql.beyond_retention_count(tx.db, queue.id, state, kept, limit - len(rows))
        if len(rows) == limit:
            effects.append(OverCount(Trim(command.counts[index:])))
            break
    for index, (name, state, kept, scheduler) in enumerate(command.runs):
        if (queue := tx.find_queue(name)) is None:
            continue
        rows += sql.beyond_run_history(tx.db, queue.id, state, scheduler, kept, limit - len(rows))
        if len(rows) == limit:
            effects.append(OverCount(Trim(runs=command.runs[index:])))
            break
    by_number = {row.id: row for row in rows}
    rows, released = _detach_expendable(tx, [by_number[number] for number in sorted(by_number)])
    if expired_jobs.delete_or_pin(tx, rows).is_partial:
        effects = [OverCount(command)]
    return Applied(Done(), effects + released)


def _prune_jobs(
    tx: Transaction, limit: int, *, has_own_expiries: bool
) -> tuple[Pruned, list[Effect]]:
    """Delete the jobs whose own retention or whose queue's retention has ended."""
    # Fetch one extra row to find out whether another pass is needed.
    own = sql.past_own_retention(tx.db, tx.now_ms, limit + 1) if has_own_expiries else []
    others, by_default, scanned, more = _past_retention(tx, limit)
    kept = kept_jobs.keep(tx, by_default)
    kept |= old_failures.spare(tx, [row for row in others if row.id not in kept])
    others = [row for row in others if row.id not in kept]
    expired, effects = _detach_expendable(tx, own[:limit] + others)
    deleted = expired_jobs.delete_or_pin(tx, expired)
    more |= old_failures.release_ancestors(tx, expired)
    next_due = retention_timers.due_times(tx.db, scanned, tx)
    tx.staged.retained |= next_due
    is_still_due = any(at_ms is not None and at_ms <= tx.now_ms for at_ms in next_due.values())
    more = more or deleted.leaves_work or len(own) > limit or is_still_due
    # A pass that only pinned jobs must not count as empty, which would delay the next one.
    return Pruned(deleted.job_count, deleted.job_count + len(kept), more), effects


def _detach_expendable(
    tx: Transaction, rows: list[sql.PruningRow]
) -> tuple[list[sql.PruningRow], list[Effect]]:
    """Stop parents from waiting for their expendable failed children, and mark those rows as no
    longer needed.
    """
    result = tx.contain(lambda: _detach(tx, rows)) if tx.is_isolating else _detach(tx, rows)
    return (rows, [Contained("Prune", result)]) if isinstance(result, Exception) else result


def _detach(
    tx: Transaction, rows: list[sql.PruningRow]
) -> tuple[list[sql.PruningRow], list[Effect]]:
    failed = [row.id for row in rows if row.is_needed and row.state > State.COMPLETED]
    numbers = {
        number
        for number, headers in (sql.blocking_children(tx.db, failed) if failed else [])
        if EXPENDABLE_HEADER in (job_rows.unpack_strings(headers) or ())
    }
    if not numbers:
        return rows, []
    children = tx.load_many(sorted(numbers))
    changes = saving.ChangeBuffer(tx, children)
    changes.detach({child.number: child for child in children})
    rows = [replace(row, is_needed=0) if row.id in numbers else row for row in rows]
    return rows, changes.write()


class _Expired(NamedTuple):
    """The jobs that their queues' retention no longer covers.

    Attributes:
        by_default: The jobs of flows among them that only a default setting removes, by job number.
        scanned: The (queue, state) keys that were examined.
        more: Whether more keys are due.
    """

    rows: list[sql.PruningRow]
    by_default: dict[int, Expiry]
    scanned: list[int]
    more: bool


def _past_retention(tx: Transaction, limit: int) -> _Expired:
    """Find up to `limit` expired jobs in the queues whose timers are due."""
    rows: list[sql.PruningRow] = []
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


def _of_state(
    tx: Transaction, key: int, limit: int
) -> tuple[list[sql.PruningRow], dict[int, Expiry]]:
    """Return the expired jobs under a (queue, state) key, and the jobs of flows that only a default
    removes.
    """
    kept_jobs.release_expired(tx, key, limit)
    old_failures.release(tx, key, limit)
    queue_id, state, rules = queue_of(key), counter_of(key), tx.rules(key)
    cutoff_ms = tx.now_ms - rules.age_ms(state)
    old = sql.finished_before(tx.db, queue_id, state, cutoff_ms, limit)
    over = min(retention_timers.excess(retention_timers.prunable_count(tx, key), rules, key), limit)
    rows = old if over <= len(old) else sql.oldest_finished(tx.db, queue_id, state, over)
    # Both lists start with the oldest job, so each explicit setting removes a prefix of the rows.
    by_explicit_age = 0 if rules.has_default_age(state) else len(old)
    by_explicit_count = 0 if rules.has_default_count(state) else over
    first = max(by_explicit_age, by_explicit_count)
    by_default = {
        row.id: Expiry(index < over, cutoff_ms)
        for index, row in enumerate(rows[first:], first)
        if row.level and not row.is_needed
    }
    return rows, by_default
