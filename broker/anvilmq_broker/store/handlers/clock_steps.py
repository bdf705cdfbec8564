"""After a long step back of the wall clock, in sets what domain/clock_step.py says of a job."""

from __future__ import annotations

from anvilmq_broker.domain import commands
from anvilmq_broker.domain.state import TERMINAL, State
from anvilmq_broker.store import protocol
from anvilmq_broker.store.protocol import Applied, Effect
from anvilmq_broker.store.ready_queue import IN_DOUBT
from anvilmq_broker.store.schema import count_key
from anvilmq_broker.store.transaction import Transaction


def follow(tx: Transaction, group: list[commands.FollowClock]) -> list[Applied]:
    """Bring nearer what hangs on a time that is now to come."""
    return [Applied(commands.Done(), _follow_one(tx, command.back_ms)) for command in group]


def _follow_one(tx: Transaction, back_ms: int) -> list[Effect]:
    now = tx.now_ms
    for queue in tx.every_queue():
        for state in (State.DELAYED, State.WAITING_CHILDREN):
            tx.db.run("bring_forward", queue.id, int(state), back_ms, now)
        tx.set_next_ready_at(queue, IN_DOUBT)
    tx.db.run("bring_expiries_forward", back_ms, now)
    tx.db.run("bring_receipts_forward", back_ms, now)
    # Last, for the others look at the ends of jobs.
    for queue in tx.every_queue():
        for ended in sorted(TERMINAL):
            if tx.jobs_in(key := count_key(queue.id, ended)):
                tx.db.run("bring_ends_forward", queue.id, int(ended), back_ms, now)
                tx.staged.retained[key] = 0
    parked = [protocol.Parked(*row) for row in tx.db.run("parked_jobs")]
    return [*parked, *(protocol.Expires(*row) for row in tx.db.run("expiring_jobs"))]
