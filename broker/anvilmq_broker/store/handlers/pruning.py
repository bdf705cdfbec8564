"""Retention in the libSQL store: bounded slices by age and number, found by index.

A child that its parent needs, or may need when it is tried again, is not removed [1.12]. It stands in the indexes as any
other, so that a flow costs nothing here while its nodes are younger than their retention; a slice that meets such a child
pins it, which takes it out of the indexes, and the completion or the removal of the parent puts it back.

Memory knows when retention reaches the next ended job of each queue and state, so that a slice looks at no others: there
may be thousands. Such a moment may be too early, which costs a look; never too late.
"""

from __future__ import annotations

from typing import Final

from anvilmq_broker.domain import commands
from anvilmq_broker.domain.queues import retention
from anvilmq_broker.store import retention_timers
from anvilmq_broker.store.db.protocol import Row
from anvilmq_broker.store.handlers import pins
from anvilmq_broker.store.protocol import Applied
from anvilmq_broker.store.schema import queue_of, slot_of
from anvilmq_broker.store.transaction import Transaction

MOST_LOOKED_AT: Final = 50
"""Ended jobs of so many queues and states are looked for in one slice."""


def prune(tx: Transaction, group: list[commands.Prune]) -> list[Applied]:
    """Remove what retention has passed, at most `limit` rows of a kind a command."""
    return [Applied(_prune_one(tx, command.limit), []) for command in group]


def _prune_one(tx: Transaction, limit: int) -> commands.Pruned:
    # One more than the limit is looked for, to know whether another slice would find work.
    own = tx.db.run("past_own_retention", tx.now_ms, limit + 1)
    others, looked, more = _past_retention(tx, limit)
    deleted, needed = list[int](), list[int]()
    for number, is_needed, queue_id, state, prune_at in own[:limit] + others:
        if is_needed:
            needed.append(number)
        else:
            deleted.append(number)
            pins.uncount(tx, queue_id, state, prune_at, 0)
    removed = jobs = len(deleted)
    if needed:
        pins.count_pinned(tx, tx.db.run_each("pin_children", needed), 1)
    if deleted:
        more |= pins.unpin_children(tx, deleted)
        tx.db.run_each("delete_jobs", deleted, expect=len(deleted))
        tx.mark_deleted()
    next_due = retention_timers.due_times(tx.db, looked, tx)
    tx.staged.retained |= next_due
    now, first_kept = tx.now_ms, tx.staged.next_event - retention.EVENTS_MAX
    more |= len(own) > limit or any(at_ms is not None and at_ms <= now for at_ms in next_due.values())
    for find, delete, args in (
        ("expired_receipts", "delete_receipts", (now,)),
        ("idle_producers", "delete_producers", (now - retention.PRODUCER_IDLE_MS,)),
        ("superfluous_events", "delete_events", (first_kept,)),
        ("old_events", "delete_events", (now - retention.EVENTS_MAX_AGE_MS, first_kept)),
        ("old_ticks", "delete_ticks", (now - retention.TICKS_MS,)),
        ("old_triggers", "delete_triggers", (now - retention.TRIGGERS_MS,)),
    ):
        found = tx.db.run(find, *args, limit + 1)
        more |= len(found) > limit
        if old := found[:limit]:
            tx.db.run_rows(delete, old)
            removed += len(old)
            if delete == "delete_producers":
                tx.staged.producers |= dict.fromkeys(producer_id for (producer_id,) in old)
    return commands.Pruned(jobs, removed, more)


def _past_retention(tx: Transaction, limit: int) -> tuple[list[Row], list[int], bool]:
    """Jobs that the retention of queues has passed: rows as `ended_before` tells them, the queues and states that were
    looked at, and whether there are more of these."""
    found, due = list[Row](), tx.past_retention(MOST_LOOKED_AT + 1)
    looked = due[:MOST_LOOKED_AT]
    for place, key in enumerate(looked):
        if len(found) == limit:
            return found, looked[:place], True
        found += _of_state(tx, key, limit - len(found))
    return found, looked, len(due) > len(looked)


def _of_state(tx: Transaction, key: int, limit: int) -> list[Row]:
    queue_id, state, rules = queue_of(key), slot_of(key), tx.rules(key)
    old = tx.db.run("ended_before", queue_id, state, tx.now_ms - rules.age_ms(state), limit)
    over = min(retention_timers.excess(retention_timers.prunable_count(tx, key), rules, key), limit)
    return old if over <= len(old) else tx.db.run("oldest_ended", queue_id, state, over)
