"""Retention in the libSQL store: bounded slices by age and number, found by index.

A child that its parent needs, or may need when it is tried again, is not removed [1.12]. It stands in the indexes as any
other, so that a flow costs nothing here while its nodes are younger than their retention; a slice that meets such a child
pins it, which takes it out of the indexes, and the completion or the removal of the parent puts it back.

Memory knows when retention reaches the next ended job of each queue and state, so that a slice looks at no others: there
may be thousands. Such a moment may be too early, which costs a look; never too late.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from anvilmq_broker.domain import commands
from anvilmq_broker.domain.queues import retention
from anvilmq_broker.domain.state import TERMINAL
from anvilmq_broker.domain.timers import Timers
from anvilmq_broker.store.libsql import rows
from anvilmq_broker.store.libsql.driver import Row
from anvilmq_broker.store.protocol import Applied

if TYPE_CHECKING:
    from anvilmq_broker.store.libsql.batch import LibsqlBatch, Staged
    from anvilmq_broker.store.libsql.sql import Sql
    from anvilmq_broker.store.libsql.store import LibsqlStore

_KEPT_MS: Final = (
    0, 0, retention.PRODUCER_IDLE_MS + 1, retention.EVENTS_MAX_AGE_MS + 1, retention.TICKS_MS + 1, retention.TRIGGERS_MS,
)  # fmt: skip
"""How long each of the rows of `oldest_kept` is kept after its time."""
MOST_LOOKED_AT: Final = 50
"""Ended jobs of so many queues and states are looked for in one slice."""
_IS_NEEDED: Final = 1
"""Place in a row of `ended_before`."""


def prune(batch: LibsqlBatch, group: list[commands.Prune]) -> list[Applied]:
    """Remove what retention has passed, at most `limit` rows of a kind a command."""
    return [Applied(_prune_one(batch, command.limit), []) for command in group]


def next_due(store: LibsqlStore, sql: Sql, next_event: int) -> int | None:
    """See protocol.Store.prune_at_ms."""
    *oldest, first_event = sql.run("oldest_kept")[0]
    if first_event is not None and first_event < next_event - retention.EVENTS_MAX:
        return 0
    moments = [at + kept for at, kept in zip(oldest, _KEPT_MS, strict=True) if at is not None]
    if (at_ms := store.retained.next_ms()) is not None:
        moments.append(int(at_ms))
    return min(moments, default=None)


def restore(store: LibsqlStore, sql: Sql) -> None:
    """At a start: when retention reaches each queue's ended jobs."""
    store.retained = Timers()
    ended = [key for key, jobs in store.count_by_id.items() if jobs and key & 15 in TERMINAL]
    for key, at_ms in _look(sql, ended, store).items():
        if at_ms is not None:
            store.retained.set(key, at_ms)


def follow(store: LibsqlStore, staged: Staged, now_ms: int) -> None:
    """After a commit: what a slice has found of the queues that it looked at, and where jobs have ended since."""
    retained = store.retained
    for key, at_ms in staged.retained.items():
        if at_ms is None:
            retained.drop(key)
        else:
            # To the end of those that are due: one queue full of them must not keep the others waiting.
            retained.set(key, 0 if at_ms <= now_ms else at_ms)
    for key in staged.counts:
        if key & 15 in TERMINAL and (present := _present(store, key)) > 0:
            at_ms = _due_ms(key, now_ms, present, store.rules(key))
            if key not in retained.moments or at_ms < retained.moments[key][0]:
                retained.set(key, at_ms)


def _present(of: LibsqlStore | LibsqlBatch, key: int) -> int:
    """Ended jobs of that queue and state that the queue's retention reaches. key: as in `counts`."""
    jobs_in, base, state = of.jobs_in, key & ~15, key & 15
    return jobs_in(key) - jobs_in(base + rows.own_slot(state)) - jobs_in(base + rows.pinned_slot(state))


def _too_many(present: int, rules: retention.QueueRules, key: int) -> int:
    """How many of them are more than the queue keeps."""
    most = rules.max_count(key & 15)
    return max(0, present - most) if most else 0


def _look(sql: Sql, keys: list[int], of: LibsqlStore | LibsqlBatch) -> dict[int, int | None]:
    """By queue and state: when retention reaches the next of its ended jobs, None: there is none."""
    return {
        key: None if ended_ms is None else _due_ms(key, ended_ms, _present(of, key), of.rules(key))
        for key, ended_ms in (sql.run_each("first_ended", keys) if keys else ())
    }


def _due_ms(key: int, ended_ms: int, present: int, rules: retention.QueueRules) -> int:
    """When retention reaches the oldest of them, which ended at ended_ms."""
    return 0 if _too_many(present, rules, key) else ended_ms + rules.age_ms(key & 15) + 1


def _prune_one(batch: LibsqlBatch, limit: int) -> commands.Pruned:
    # One more than the limit is looked for, to know whether another slice would find work.
    own = batch.sql.run("past_own_retention", batch.now_ms, limit + 1)
    others, looked, more = _past_retention(batch, limit)
    ended = own[:limit] + others
    gone = [row for row in ended if not row[_IS_NEEDED]]
    removed = jobs = len(gone)
    if needed := [row[0] for row in ended if row[_IS_NEEDED]]:
        batch.count_pinned(batch.sql.run_each("pin_children", needed), 1)
    more |= unpin_children(batch, [row[0] for row in gone])
    batch.delete_jobs(gone)
    next_due = _look(batch.sql, looked, batch)
    batch.staged.retained |= next_due
    now, first_kept = batch.now_ms, batch.next_event - retention.EVENTS_MAX
    more |= len(own) > limit or any(at_ms is not None and at_ms <= now for at_ms in next_due.values())
    for find, delete, args in (
        ("expired_receipts", "delete_receipts", (now,)),
        ("idle_producers", "delete_producers", (now - retention.PRODUCER_IDLE_MS,)),
        ("superfluous_events", "delete_events", (first_kept,)),
        ("old_events", "delete_events", (now - retention.EVENTS_MAX_AGE_MS, first_kept)),
        ("old_ticks", "delete_ticks", (now - retention.TICKS_MS,)),
        ("old_triggers", "delete_triggers", (now - retention.TRIGGERS_MS,)),
    ):
        found = batch.sql.run(find, *args, limit + 1)
        more |= len(found) > limit
        if old := found[:limit]:
            batch.sql.run_rows(delete, old)
            removed += len(old)
            if delete == "delete_producers":
                batch.staged.producers |= dict.fromkeys(row[0] for row in old)
    return commands.Pruned(jobs, removed, more)


def _past_retention(batch: LibsqlBatch, limit: int) -> tuple[list[Row], list[int], bool]:
    """Jobs that the retention of queues has passed: rows as `ended_before` tells them, the queues and states that were
    looked at, and whether there are more of these."""
    found, due = list[Row](), batch.past_retention(MOST_LOOKED_AT + 1)
    looked = due[:MOST_LOOKED_AT]
    for place, key in enumerate(looked):
        if len(found) == limit:
            return found, looked[:place], True
        found += _of_state(batch, key, limit - len(found))
    return found, looked, len(due) > len(looked)


def _of_state(batch: LibsqlBatch, key: int, limit: int) -> list[Row]:
    queue_id, state, rules = key >> 4, key & 15, batch.rules(key)
    old = batch.sql.run("ended_before", queue_id, state, batch.now_ms - rules.age_ms(state), limit)
    over = min(_too_many(_present(batch, key), rules, key), limit)
    return old if over <= len(old) else batch.sql.run("oldest_ended", queue_id, state, over)


def unpin_children(batch: LibsqlBatch, parents: list[int]) -> bool:
    """These jobs need their children no more. Whether any was kept."""
    if not batch.staged.pinned or not parents:
        return False
    found = batch.sql.run_each("unpin_children", parents)
    batch.count_pinned(found, -1)
    return bool(found)


def unpin(batch: LibsqlBatch, number: int) -> None:
    """The job is about to be retried."""
    batch.count_pinned(batch.sql.run("unpin_job", number), -1)
