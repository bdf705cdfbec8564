"""Ends the hold that lets someone inspect a restored database (rule 8.7)."""

from __future__ import annotations

from anvilmq_broker.domain.messages.maintenance import ResumeBroker, ResumedBroker
from anvilmq_broker.store.protocol import Applied, Resumed, TimersMoved
from anvilmq_broker.store.transaction import Transaction


def resume(tx: Transaction, _command: ResumeBroker) -> Applied:
    """Let jobs start and timers fire once this transaction has committed. Time limits that began
    during the hold restart.
    """
    if not tx.staged.restore_held_at_ms:
        return Applied(ResumedBroker(False), [])
    tx.db.run("clear_restore_hold")
    tx.db.run("restart_held_expiries", tx.staged.restore_held_at_ms, tx.now_ms)
    tx.staged.restore_held_at_ms = 0
    return Applied(ResumedBroker(True), [TimersMoved(), Resumed()])
