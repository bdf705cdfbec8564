"""Exempts the jobs of a graph from the default retention until its root has completed (rule 1.12).
The same applies to a flow while it is one of its scheduler's latest runs (rule 6.14).

A pruning pass pins such a job when it would otherwise delete it, and sets `graph_completed_at`. The
job then leaves the retention indexes, so later passes do not read it. Releasing a job only unpins
it, and the next pass decides again whether to keep it.
"""

from collections import defaultdict
from collections.abc import Mapping
from typing import Final

import msgspec

from anvilmq_broker.domain.state import State
from anvilmq_broker.store import schema, sql
from anvilmq_broker.store.handlers.changes import pins
from anvilmq_broker.store.transaction import Transaction

_NOT_COMPLETED: Final = 0
"""The `graph_completed_at` of a job whose graph can continue, or whose scheduler keeps its flow."""


class Expiry(msgspec.Struct, frozen=True):
    """Why a default setting would remove a job.

    Attributes:
        is_over_count: Whether the job exceeds its queue's count. Otherwise it is too old.
        cutoff_ms: The queue keeps the jobs that finished at this time or later.
    """

    is_over_count: bool
    cutoff_ms: int


def keep(tx: Transaction, expiries: Mapping[int, Expiry]) -> set[int]:
    """Pin those of the expired jobs that their graphs keep, and return their numbers."""
    if not expiries:
        return set()
    open_graphs: set[int] = set()
    completed_at = defaultdict[int, int](int)
    for number, state, finished_at_ms in sql.graph_roots_above(tx.db, sorted(expiries)):
        if state == State.COMPLETED:
            assert finished_at_ms is not None
            completed_at[number] = max(completed_at[number], finished_at_ms)
        else:
            open_graphs.add(number)
    kept = {
        number: at_ms
        for number, at_ms in completed_at.items()
        if not expiries[number].is_over_count and at_ms >= expiries[number].cutoff_ms
    }
    kept |= dict.fromkeys(sorted(open_graphs), _NOT_COMPLETED)
    for (number,) in sorted(sql.jobs_of_kept_runs(tx.db, sorted(expiries))):
        kept[number] = _NOT_COMPLETED
    if kept:
        pins.count_pinned(tx, sql.keep_for_graphs(tx.db, kept), 1)
    return set(kept)


def release_expired(tx: Transaction, key: int, limit: int) -> None:
    """Unpin up to `limit` kept jobs under a (queue, state) key whose retention time has ended."""
    queue_id = schema.queue_of(key)
    state = schema.counter_of(key)
    if not tx.jobs_in(schema.count_key(queue_id, schema.pinned_counter(state))):
        return
    rules = tx.rules(key)
    cutoff_ms = tx.now_ms - rules.age_ms(state)
    rows = sql.kept_for_completed_graphs(tx.db, queue_id, state, cutoff_ms, limit)
    if not rules.has_default_age(state):
        # The queue has its own retention time, which also applies to the graphs that can continue.
        rows += sql.kept_for_open_graphs(tx.db, queue_id, state, cutoff_ms, limit - len(rows))
    if rows:
        pins.unpin(tx, sorted(number for (number,) in rows))


def without_kept(tx: Transaction, rows: list[sql.PruningRow]) -> list[sql.PruningRow]:
    """Pin the jobs that their graphs keep among those chosen for space, and return the others."""
    over_count = Expiry(is_over_count=True, cutoff_ms=tx.now_ms)
    in_flows = {row.id: over_count for row in rows if row.level and not row.is_needed}
    kept = keep(tx, in_flows)
    return [row for row in rows if row.id not in kept]
