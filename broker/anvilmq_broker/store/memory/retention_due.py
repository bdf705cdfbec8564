"""When retention will next find something in the memory store."""

from __future__ import annotations

from collections import Counter
from typing import TYPE_CHECKING

from anvilmq_broker.domain.jobs import lifecycle
from anvilmq_broker.domain.queues import retention
from anvilmq_broker.store.memory import flows

if TYPE_CHECKING:
    from anvilmq_broker.store.memory.store import MemoryStore


def next_due(store: MemoryStore) -> int | None:
    """See protocol.Store.prune_at_ms. Goes through everything: this store is for tests and short lives."""
    rules, moments = retention.DEFAULT, [_first_kept(store)]
    ended: Counter[tuple[str, int]] = Counter()
    for entry in store.jobs.values():
        it = entry.job
        if it.terminal and not flows.is_needed(store, it.number):
            own = lifecycle.prune_at_ms(it)
            moments.append(it.finished_at_ms + rules.age_ms(it.state) + 1 if own is None else own)
            if own is None:
                ended[it.queue, it.state] += 1
    if any(rules.max_count(state) and count > rules.max_count(state) for (_, state), count in ended.items()):
        return 0
    moments += [it.expires_at_ms for it in store.receipts.values() if it.expires_at_ms]
    moments += [it[2] + retention.PRODUCER_IDLE_MS + 1 for it in store.producers.values()]
    moments += [fired_at + retention.TICKS_MS + 1 for fired_at, _ in store.ticks.values()]
    moments += [at_ms + retention.TRIGGERS_MS for _, at_ms, _ in store.triggers.values()]
    return min((moment for moment in moments if moment is not None), default=None)


def _first_kept(store: MemoryStore) -> int | None:
    events = store.events.items()
    if any(first < store.numbers["event"] - retention.EVENTS_MAX for first, _ in events):
        return 0
    return min((at_ms + retention.EVENTS_MAX_AGE_MS + 1 for _, (at_ms, _) in events), default=None)
