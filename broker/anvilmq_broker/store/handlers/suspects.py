"""Keeps jobs that may have crashed a worker apart from each other (rule 1.14).

When a worker dies, all of its jobs stall, and the broker cannot tell which one was responsible. If they always
restarted together, they would all reach `max_stalled`. A worker therefore gets only one such suspect at a time.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from anvilmq_broker.store.protocol import Slot
from anvilmq_broker.store.rows.job_rows import DeliveryRow
from anvilmq_broker.store.transaction import Transaction

RECHECK_MS: Final = 100
"""How often to look for a worker while all of a queue's ready jobs are suspected of crashing workers."""


def assign(tx: Transaction, heads: list[DeliveryRow], slots: Sequence[Slot]) -> tuple[int, list[Slot]]:
    """Match jobs to worker slots so that no worker runs two jobs that are suspected of causing crashes.

    Return how many jobs from the start of `heads` can run, and the slots reordered to match those jobs.
    """
    stalled = {head.number for head in heads if head.stalled}
    workers: dict[int, str | None] = dict(
        tx.db.run_each("suspects_among", sorted(stalled | tx.cache.suspects | tx.started_suspects))
    )
    tx.finished_suspects |= {number for number in tx.cache.suspects if workers.get(number) is None}
    busy, ordered = set(workers.values()), list(slots)
    for index, head in enumerate(heads):
        if head.number not in workers:
            continue
        position = next((at for at in range(index, len(ordered)) if ordered[at].worker_id not in busy), None)
        if position is None:
            return index, ordered
        ordered.insert(index, ordered.pop(position))
        busy.add(ordered[index].worker_id)
        tx.started_suspects.add(head.number)
    return len(heads), ordered
