"""Adjusts stored deadlines after the wall clock has been set far back.

Relative delays, relative expiry times, rate limits and finish times move back with the clock.
Absolute times do not.
"""

from __future__ import annotations

from msgspec.structs import replace

from anvilmq_broker.domain.messages.checkpoints import Kind
from anvilmq_broker.domain.messages.common import Done
from anvilmq_broker.domain.messages.maintenance import FollowClock
from anvilmq_broker.domain.queues import throttling
from anvilmq_broker.domain.state import TERMINAL, State
from anvilmq_broker.store import protocol
from anvilmq_broker.store.handlers.groups import gate
from anvilmq_broker.store.handlers.queues import settings
from anvilmq_broker.store.protocol import Applied, Effect
from anvilmq_broker.store.ready_queue import UNKNOWN
from anvilmq_broker.store.rows import checkpoint_rows
from anvilmq_broker.store.schema import count_key
from anvilmq_broker.store.transaction import Transaction


def follow(tx: Transaction, group: list[FollowClock]) -> list[Applied]:
    """Move back every deadline that was calculated from a time that is now in the future."""
    return [Applied(Done(), _follow_one(tx, command.back_ms)) for command in group]


def _follow_one(tx: Transaction, back_ms: int) -> list[Effect]:
    now = tx.now_ms
    for queue in tx.all_queues():
        settings.save(tx, queue, throttling.rewind(tx.controls(queue), back_ms))
        tx.db.run("rewind_waiting_jobs", queue.id, now)
        for state in (State.DELAYED, State.WAITING_CHILDREN):
            tx.db.run("rewind_delays", queue.id, int(state), back_ms, now)
        gate.follow_clock(tx, queue, back_ms)
        tx.set_next_ready_at(queue, UNKNOWN)
    tx.db.run("rewind_expiries", back_ms, now)
    _rewind_waits(tx, back_ms)
    tx.db.run("rewind_receipts", back_ms, now)
    tx.db.run("rewind_reservations", back_ms, now)
    # Shift finish times last, because the statements above read them.
    for queue in tx.all_queues():
        for ended in sorted(TERMINAL):
            if tx.jobs_in(key := count_key(queue.id, ended)):
                tx.db.run("rewind_finish_times", queue.id, int(ended), back_ms, now)
                tx.staged.retained[key] = 0
    return [protocol.TimersMoved()]


def _rewind_waits(tx: Transaction, back_ms: int) -> None:
    """Shift the waits, except for the dates of sleeps. A handler that wakes before its date
    suspends again.
    """
    shifted = tx.db.run("rewind_waits", back_ms, tx.now_ms)
    if keys := [(number, Kind.SLEEP, name) for number, kind, name in shifted if kind == Kind.SLEEP]:
        dated = (
            (key[0], sleep)
            for key, sleep in checkpoint_rows.find(tx.db, keys).items()
            if sleep.details.dated
        )
        checkpoint_rows.put(
            tx.db,
            [(number, replace(one, due_at_ms=one.due_at_ms + back_ms)) for number, one in dated],
        )
