"""Ends the hold that lets someone inspect a restored database (rule 8.7)."""

from typing import Final

from anvilmq_broker.domain.messages.maintenance import ResumeBroker, ResumedBroker
from anvilmq_broker.store import sql
from anvilmq_broker.store.deferred_work import EndHold
from anvilmq_broker.store.protocol import Applied, Effect, Resumed, TimersMoved
from anvilmq_broker.store.transaction import Transaction

_PAGE_SIZE: Final = 2_000


def resume(tx: Transaction, _command: ResumeBroker) -> Applied:
    """Restart the time limits that began during the hold, and then let jobs start and timers fire.

    If one transaction cannot restart them all, the hold lasts until deferred tasks have done so.
    """
    if not tx.staged.restore_held_at_ms:
        return Applied(ResumedBroker(False), [])
    if _pending_tasks(tx):
        return Applied(ResumedBroker(True), [])
    return Applied(ResumedBroker(True), restart_page(tx, EndHold(tx.now_ms)))


def restart_page(tx: Transaction, task: EndHold) -> list[Effect]:
    """Restart a page of time limits, and end the hold after the last one."""
    held_at_ms = tx.staged.restore_held_at_ms
    rows = sql.held_expiries(tx.db, task.from_ms, held_at_ms, task.resumed_at_ms, _PAGE_SIZE)
    if rows:
        sql.restart_held_expiries(tx.db, [number for _, number in rows], task.resumed_at_ms)
    if len(rows) == _PAGE_SIZE:
        last_expiry_ms, _ = rows[-1]
        next_page = EndHold(task.resumed_at_ms, last_expiry_ms)
        tx.staged.deferred = tx.staged.deferred.add(tx.db, next_page)
        return []
    sql.clear_restore_hold(tx.db)
    tx.staged.restore_held_at_ms = 0
    return [TimersMoved(), Resumed()]


def forget_resumption(tx: Transaction) -> None:
    """Keep restored data on hold, although its backup was made while the hold was ending."""
    for task_id in _pending_tasks(tx):
        tx.staged.deferred, _ = tx.staged.deferred.take(tx.db, task_id)


def _pending_tasks(tx: Transaction) -> list[int]:
    tasks = tx.staged.deferred.by_id
    return [task_id for task_id, task in tasks.items() if isinstance(task, EndHold)]
