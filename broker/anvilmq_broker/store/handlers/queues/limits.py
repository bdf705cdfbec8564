"""Applies a queue's pause and limits to claims, and reports when claiming can continue (rule 4.1).

Limited jobs stay in the ready queue untouched, so they keep their order and their attempts.
"""

from collections.abc import Iterable

from anvilmq_broker.domain.queues import throttling
from anvilmq_broker.domain.state import State
from anvilmq_broker.store.cache import Queue
from anvilmq_broker.store.protocol import Queued
from anvilmq_broker.store.ready_queue import NEVER
from anvilmq_broker.store.rows import queue_rows
from anvilmq_broker.store.schema import count_key, counter_of, queue_of
from anvilmq_broker.store.transaction import Transaction


def allowance(tx: Transaction, queue: Queue, requested: int) -> int:
    """Return how many of the requested jobs can start now."""
    return throttling.allowance(tx.controls(queue), _active(tx, queue), requested, tx.now_ms)


def record_starts(tx: Transaction, queue: Queue, starts: int) -> None:
    """Count started jobs against the queue's rate limits."""
    if starts and throttling.counts_starts(tx.controls(queue)):
        after = tx.staged.controls[queue.id] = throttling.record_starts(
            tx.controls(queue), starts, tx.now_ms
        )
        queue_rows.save_rate_state(tx.db, queue.id, after)


def refund_starts(tx: Transaction, queue: Queue, started_ms: Iterable[int]) -> list[Queued]:
    """Give back the starts counted at these times, and return the effect that resumes claiming."""
    if not throttling.counts_starts(controls := tx.controls(queue)):
        return []
    for at_ms in started_ms:
        controls = throttling.refund_start(controls, at_ms)
    tx.staged.controls[queue.id] = controls
    queue_rows.save_rate_state(tx.db, queue.id, controls)
    return _wakeup(tx, queue)


def next_start_at(tx: Transaction, queue: Queue) -> int:
    """Return when the limits next let a job start, or NEVER if that depends on another command."""
    if throttling.is_blocked(tx.controls(queue), _active(tx, queue)):
        return NEVER
    return throttling.rate_limited_until(tx.controls(queue), tx.now_ms)


def wakeups(tx: Transaction) -> list[Queued]:
    """Return an effect for each queue that may have dropped below its concurrency limit.

    This reads the job counts, so it covers every way in which a job can stop being active.
    """
    effects = []
    for key in tx.staged.counts:
        queue = (
            tx.find_queue(tx.queue_name(queue_of(key))) if counter_of(key) == State.ACTIVE else None
        )
        if queue and tx.controls(queue).settings.max_active:
            effects += _wakeup(tx, queue)
    return effects


def _wakeup(tx: Transaction, queue: Queue) -> list[Queued]:
    at_ms = max(tx.ready_hint(queue), next_start_at(tx, queue))
    return [] if at_ms == NEVER else [Queued(queue.name, at_ms)]


def _active(tx: Transaction, queue: Queue) -> int:
    return tx.jobs_in(count_key(queue.id, State.ACTIVE))
