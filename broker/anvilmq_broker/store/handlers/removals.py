"""Deletes jobs on request."""

from __future__ import annotations

from anvilmq_broker.domain import commands, rejections
from anvilmq_broker.domain.flows import flow
from anvilmq_broker.domain.jobs.job import Job, log_removal
from anvilmq_broker.domain.queues import queue_scope
from anvilmq_broker.domain.state import InterruptCause
from anvilmq_broker.store import protocol
from anvilmq_broker.store.handlers import pins, receipts, saving
from anvilmq_broker.store.protocol import Applied, Effect
from anvilmq_broker.store.transaction import Transaction


def delete_job(tx: Transaction, command: commands.DeleteJob) -> Applied:
    """Delete a job and all of its descendants atomically."""
    target = tx.load(command.ref)
    if target is None:
        missing = commands.DeletedJobs(0)
        return Applied(missing if command.allow_missing else rejections.job_not_found(command.ref), [])
    descendants = sorted(child for (child,) in tx.db.run("descendants", target.number)) if target.flow else []
    deleted = [target, *tx.load_many(descendants)]
    if (rejection := queue_scope.check(deleted, command.allowed)) is not None:
        return Applied(rejection, [])
    active = next((job for job in deleted if job.token is not None), None)
    if active is not None and not command.force:
        return Applied(rejections.job_active(active), [])
    effects = _detach_from_parents(tx, target) if target.flow else []
    for job in deleted:
        effects += _release_resources(tx, job)
    for row in tx.db.run_each("remove_jobs", [job.number for job in deleted]):
        pins.uncount(tx, *row)
    tx.mark_deleted()
    return Applied(commands.DeletedJobs(len(deleted)), effects)


def _detach_from_parents(tx: Transaction, job: Job) -> list[Effect]:
    effects: list[Effect] = []
    for parent, held in tx.db.run("edges_of_child", job.number):
        tx.db.run("delete_edge", parent, job.number)
        if held:
            step = flow.on_child_removed(tx.load_many([parent])[0], tx.context)
            effects += saving.update_parent(tx, step, job.number)
    return effects


def _release_resources(tx: Transaction, job: Job) -> list[Effect]:
    queue = tx.get_or_create_queue(job.queue)
    effects: list[Effect] = [protocol.Removed(job.number, job.created_ms)]
    if job.token is not None:
        cause = InterruptCause.REMOVED
        effects.append(protocol.Interrupted(job.number, job.created_ms, job.token, cause))
        effects.append(protocol.Freed(job.queue, job.number, job.token, 0, job.started_at_ms))
        tx.staged.ended.add(job.token)
    log_removal(job, tx.log)
    if not job.terminal:
        receipts.end_receipt(tx, job, queue)
    tx.mark_dequeued(queue, job)
    return effects
