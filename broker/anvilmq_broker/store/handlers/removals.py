"""Retries and removals of jobs, and what is done to a whole flow, in the libSQL store."""

from __future__ import annotations

from anvilmq_broker.domain import commands, rejections
from anvilmq_broker.domain.flows import flow
from anvilmq_broker.domain.jobs import job
from anvilmq_broker.domain.queues import queue_scope
from anvilmq_broker.domain.state import InterruptCause
from anvilmq_broker.store import protocol
from anvilmq_broker.store.handlers import pins, receipts, saving
from anvilmq_broker.store.protocol import Applied, Effect
from anvilmq_broker.store.transaction import Transaction


def delete_jobs(tx: Transaction, command: commands.DeleteJob) -> Applied:
    """Remove jobs and what is below them, that of a command all or none."""
    found = tx.load(command.ref)
    if found is None:
        missing = commands.DeletedJobs(0)
        return Applied(missing if command.allow_missing else rejections.job_not_found(command.ref), [])
    below = sorted(child for (child,) in tx.db.run("below", found.number)) if found.flow else []
    gone = [found, *tx.load_many(below)]
    if (refused := queue_scope.check(gone, command.allowed)) is not None:
        return Applied(refused, [])
    active = next((it for it in gone if it.token is not None), None)
    if active is not None and not command.force:
        return Applied(rejections.job_active(active), [])
    effects = _forget_in_parents(tx, found) if found.flow else []
    for it in gone:
        effects += _leave(tx, it)
    for row in tx.db.run_each("remove_jobs", [it.number for it in gone]):
        pins.uncount(tx, *row)
    tx.mark_deleted()
    return Applied(commands.DeletedJobs(len(gone)), effects)


def _forget_in_parents(tx: Transaction, it: job.Job) -> list[Effect]:
    effects: list[Effect] = []
    for parent, held in tx.db.run("edges_of_child", it.number):
        tx.db.run("delete_edge", parent, it.number)
        if held:
            step = flow.on_child_removed(tx.load_many([parent])[0], tx.context)
            effects += saving.carry_out(tx, step, it.number)
    return effects


def _leave(tx: Transaction, it: job.Job) -> list[Effect]:
    queue = tx.get_or_make_queue(it.queue)
    effects: list[Effect] = [protocol.Removed(it.number, it.created_ms)]
    if it.token is not None:
        cause = InterruptCause.REMOVED
        effects.append(protocol.Interrupted(it.number, it.created_ms, it.token, cause))
        effects.append(protocol.Freed(it.queue, it.number, it.token, 0, it.started_at_ms))
        tx.staged.ended.add(it.token)
    job.log_removal(it, tx.log)
    if not it.terminal:
        receipts.end_receipt(tx, it, queue)
    tx.left_line(queue, it)
    return effects
