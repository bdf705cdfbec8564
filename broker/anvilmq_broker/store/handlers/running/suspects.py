"""Keeps jobs that may have crashed a worker apart from each other (rule 1.14).

When a worker dies, all of its jobs stall, and the broker cannot tell which one was responsible. If
they always restarted together, they would all reach `max_stalled`. A worker therefore gets only one
such suspect at a time, unless it declares the highest stall limit, as the runner of pods does.
"""

from collections.abc import Sequence
from typing import Final

from anvilmq_broker.domain.jobs import policies
from anvilmq_broker.domain.queues.limits import MAX_STALLED
from anvilmq_broker.store import ready_queue, schema, sql
from anvilmq_broker.store.cache import Queue
from anvilmq_broker.store.protocol import Slot
from anvilmq_broker.store.sql import DeliveryRow
from anvilmq_broker.store.transaction import Transaction

RECHECK_MS: Final = 100
"""How often to look for a worker while all of a queue's ready jobs are suspected of crashing
workers.
"""


def assign(
    tx: Transaction, queue: Queue, heads: list[DeliveryRow], slots: Sequence[Slot]
) -> tuple[int, list[Slot]]:
    """Match jobs to worker slots so that no worker runs two suspects.

    `heads` are the next jobs in the queue. Return how many of them can start, counting from the
    first, and the slots reordered so that each of those jobs gets the slot at its own index.
    """
    stalled = {head.number for head in heads if head.stalled}
    rows = sql.suspects_among(tx.db, sorted(stalled | tx.cache.suspects | tx.started_suspects))
    # The worker is None for a suspect that is not running.
    worker_by_suspect: dict[int, str | None] = {
        number: worker_id for number, _, worker_id, _ in rows
    }
    stall_limits: dict[int, int] = {number: limit for number, _, _, limit in rows}
    tx.finished_suspects |= {
        number for number in tx.cache.suspects if worker_by_suspect.get(number) is None
    }
    busy_workers = set(worker_by_suspect.values())
    ordered_slots = list(slots)
    for index, head in enumerate(heads):
        if head.number not in worker_by_suspect:
            continue  # The job is not a suspect, so any slot will do.
        # The slots before `index` are already assigned to earlier jobs.
        usable_positions = (
            candidate
            for candidate in range(index, len(ordered_slots))
            if _accepts_suspect(ordered_slots[candidate], busy_workers)
        )
        position = next(usable_positions, None)
        if position is None:
            return index, ordered_slots
        chosen = ordered_slots[position]
        if tx.admit_last_start and _must_run_alone(head, stall_limits[head.number], chosen):
            # One more stall would fail this job. The engine's callback decides whether it starts
            # in the chosen slot now, or waits for an idle worker.
            candidates = [
                slot for slot in ordered_slots[position:] if _accepts_suspect(slot, busy_workers)
            ]
            if not tx.admit_last_start(queue.name, candidates):
                return index, ordered_slots
        ordered_slots.insert(index, ordered_slots.pop(position))
        busy_workers.add(ordered_slots[index].worker_id)
        tx.started_suspects.add(head.number)
    return len(heads), ordered_slots


def _must_run_alone(head: DeliveryRow, own_limit: int, slot: Slot) -> bool:
    """Return whether one more stall would fail a job that has stalled repeatedly.

    A single stall is no reason to empty a worker, because losing a node stalls all of its jobs.
    """
    worker_limit = slot.leases.max_stalled if slot.leases else None
    return worker_limit != MAX_STALLED and head.stalled >= max(
        2, policies.stall_limit(own_limit, worker_limit)
    )


def _accepts_suspect(slot: Slot, busy: set[str | None]) -> bool:
    return slot.worker_id not in busy or (
        slot.leases is not None and slot.leases.max_stalled == MAX_STALLED
    )


def heads_without_suspects(
    tx: Transaction, queue: Queue, above: int, limit: int
) -> list[DeliveryRow]:
    """Return the first due jobs that are not suspects, at the next priority after `above`.

    The front of the queue, where stalled jobs are requeued, is read before the other due jobs.
    """
    first = ready_queue.next_priority_head(tx.db, queue.id, above)
    if first is None:
        return []
    staged, key = tx.staged, (queue.id, first.priority)
    rows = sql.unsuspected_front_jobs(
        tx.db, *key, staged.suspects_from.get(key, schema.MAX_JOB_NUMBER), limit
    )
    if not rows:
        # Every job now at the front is a suspect. Record where these jobs begin, so that later
        # calls need not scan them again. Any job that is moved to the front later goes ahead of
        # this position, so it is still found.
        staged.suspects_from = {**staged.suspects_from, key: staged.next_front + 1}
    rows += sql.unsuspected_due_jobs(tx.db, *key, tx.now_ms, limit - len(rows))
    return ready_queue.load(tx.db, [number for (number,) in rows])
