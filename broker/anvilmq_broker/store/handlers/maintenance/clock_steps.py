"""Adjusts stored deadlines after the wall clock has been set far back.

Relative delays, relative expiry times, rate limits and finish times move back with the clock.
Absolute times do not.
"""

from anvilmq_broker.domain.messages.common import Done
from anvilmq_broker.domain.messages.maintenance import FollowClock
from anvilmq_broker.domain.queues import throttling
from anvilmq_broker.domain.state import TERMINAL
from anvilmq_broker.store import protocol, sql
from anvilmq_broker.store.handlers.groups import gate
from anvilmq_broker.store.handlers.maintenance import time_shifts
from anvilmq_broker.store.handlers.queues import settings
from anvilmq_broker.store.protocol import Applied, Effect
from anvilmq_broker.store.ready_queue import UNKNOWN
from anvilmq_broker.store.schema import count_key
from anvilmq_broker.store.transaction import Transaction


def follow(tx: Transaction, group: list[FollowClock]) -> list[Applied]:
    """Move back every deadline that was calculated from a time that is now in the future."""
    return [Applied(Done(), _follow_one(tx, command.back_ms)) for command in group]


def _follow_one(tx: Transaction, back_ms: int) -> list[Effect]:
    # The engine has normally shifted the rows already, with `SqlStore.rewind_times`.
    shift = time_shifts.load(tx.db) or time_shifts.Shift(tx.cache.now_ms, tx.now_ms, back_ms)
    while not shift.is_finished:
        shift = time_shifts.advance(tx.db, shift)
    sql.clear_time_shift(tx.db)
    # The sizes are ordered by finish times, which have just moved.
    tx.cache.history_sizes.clear()
    tx.cache.due_histories.clear()
    for queue in tx.all_queues():
        settings.save(tx, queue, throttling.rewind(tx.controls(queue), back_ms))
        gate.recompute_all(tx, queue)
        tx.set_next_ready_at(queue, UNKNOWN)
        for ended in sorted(TERMINAL):
            if tx.jobs_in(key := count_key(queue.id, ended)):
                tx.staged.retained[key] = 0
    return [protocol.TimersMoved()]
