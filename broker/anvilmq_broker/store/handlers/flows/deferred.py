"""Executes the tasks that earlier commands left pending."""

from anvilmq_broker.domain import rejections
from anvilmq_broker.domain.messages.common import Done
from anvilmq_broker.domain.messages.long_calls import RunDeferred
from anvilmq_broker.store.deferred_work import (
    AdvanceGraphs,
    EndHold,
    InsertFlows,
    ReleaseHistory,
    ReviewSlots,
)
from anvilmq_broker.store.handlers.changes import damage
from anvilmq_broker.store.handlers.flows import flows
from anvilmq_broker.store.handlers.graphs import progress, slots
from anvilmq_broker.store.handlers.groups import gate
from anvilmq_broker.store.handlers.maintenance import restore_hold, run_history
from anvilmq_broker.store.protocol import Applied, Contained, Effect
from anvilmq_broker.store.transaction import Transaction


def run_next(tx: Transaction, _command: RunDeferred) -> Applied:
    """Remove the oldest deferred task, if there is one, and execute it."""
    if not tx.staged.deferred.by_id:
        return Applied(Done(), [])
    task_id, task = next(iter(tx.staged.deferred.by_id.items()))
    tx.staged.deferred, payload = tx.staged.deferred.take(tx.db, task_id)
    if isinstance(task, InsertFlows):
        return flows.insert_accepted(tx, task, payload)
    if isinstance(task, AdvanceGraphs):
        return progress.resume(tx, task)
    # The other tasks each handle one page of rows, and add a new task if more remain.
    if isinstance(task, EndHold):
        return Applied(Done(), restore_hold.restart_page(tx, task))
    if isinstance(task, ReleaseHistory):
        run_history.release_page(tx)
    elif isinstance(task, ReviewSlots):
        slots.review(tx, task)
    else:  # The task is RecomputeGroups.
        gate.recompute_page(tx, task)
    return Applied(Done(), [])


def discard_next(tx: Transaction, error: Exception) -> Applied:
    """Give up the oldest task, which raised an error that no single job explains."""
    task_id, task = next(iter(tx.staged.deferred.by_id.items()))
    tx.staged.deferred, _ = tx.staged.deferred.take(tx.db, task_id)
    effects: list[Effect] = [Contained(type(task).__name__, error)]
    if isinstance(task, InsertFlows):
        return flows.finish_task(tx, task, [rejections.unexpected(error)], effects)
    for number in task.nodes if isinstance(task, AdvanceGraphs) else ():
        effects += damage.set_aside(tx, number, error)
    return Applied(Done(), effects + progress.advance(tx))
