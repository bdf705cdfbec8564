"""Retries finished jobs and flows on request."""

from __future__ import annotations

from collections.abc import Sequence

from anvilmq_broker.domain import commands, rejections
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.flows import flow
from anvilmq_broker.domain.jobs import lifecycle
from anvilmq_broker.domain.jobs.job import Job
from anvilmq_broker.domain.queues import queue_scope
from anvilmq_broker.domain.state import State
from anvilmq_broker.store.handlers import flows, pins, receipts, saving
from anvilmq_broker.store.protocol import Applied, Effect
from anvilmq_broker.store.transaction import Transaction


def retry_job(tx: Transaction, command: commands.RetryJob) -> Applied:
    """Queue a finished job to run again."""
    job = tx.load(command.ref)
    if job is None:
        return Applied(rejections.job_not_found(command.ref), [])
    if not job.terminal:
        return Applied(rejections.job_state(job, "finished jobs"), [])
    if (rejection := _check_keys(tx, [job])) is not None:
        return Applied(rejection, [])
    state, effects = _retry(tx, job, command.reset_attempts)
    return Applied(commands.RetriedJob(state), effects)


def retry_flow(tx: Transaction, command: commands.RetryFlow) -> Applied:
    """Atomically retry a flow's failed and cancelled nodes, children first."""
    nodes = flows.nodes_of(tx, command.flow)
    if not nodes:
        return Applied(rejections.flow_not_found(command.flow), [])
    failed = [job for job in reversed(nodes) if job.state in (State.FAILED, State.CANCELLED)]
    rejection = queue_scope.check(nodes, command.allowed) or _check_keys(tx, failed)
    if rejection is not None:
        return Applied(rejection, [])
    effects: list[Effect] = []
    for job in failed:
        _, retried = _retry(tx, job, command.reset_attempts)
        effects += retried
    return Applied(commands.RetriedFlow(len(failed)), effects)


def _check_keys(tx: Transaction, jobs: Sequence[Job]) -> Rejection | None:
    """Reject the retry if a singleton key is held by another job, or is needed by two of these jobs."""
    taken: dict[tuple[str, str, str], commands.JobRef] = {}
    for job in (one for one in jobs if one.key and one.singleton):
        held = receipts.find_receipt(tx, job.queue, job.name, job.key)
        if held is not None and held.number != job.number:
            return rejections.key_held(job, commands.JobRef(held.number, held.job_created_ms))
        key = (job.queue, job.name, job.key)
        if key in taken:
            return rejections.key_held(job, taken[key])
        taken[key] = job.ref
    return None


def _retry(tx: Transaction, job: Job, reset_attempts: bool) -> tuple[State, list[Effect]]:
    db, held = tx.db, list[int]()
    if job.flow is not None:
        children = db.run("edges_of_parent", job.number)
        held = [child for child, policy, state in children if flow.waits_for(State(state), policy)]
        if held:
            db.run_each("hold_edges", held, job.number)
        pins.unpin(tx, job.number)
    change = lifecycle.retry(job, len(held), tx.context, reset_attempts=reset_attempts)
    effects = saving.save(tx, change)
    db.run("drop_result", job.number)
    if job.key:
        _hold_key(tx, job)
    if job.flow is not None:
        _block_parents(tx, job)
    return change.job.state, effects


def _hold_key(tx: Transaction, job: Job) -> None:
    """Reacquire a singleton key, or keep the job's receipt from expiring during the retry."""
    queue = tx.get_or_create_queue(job.queue)
    if job.singleton:
        tx.db.run("reacquire_key", queue.id, job.name, job.key, job.number, job.created_ms, tx.now_ms, b"")
    else:
        tx.db.run("clear_receipt_expiry", queue.id, job.name, job.key, job.number)


def _block_parents(tx: Transaction, job: Job) -> None:
    for parent, held in tx.db.run("edges_of_child", job.number):
        (parent_job,) = tx.load_many([parent])
        if parent_job.state is State.WAITING_CHILDREN and not held:
            tx.db.run_each("hold_edges", [job.number], parent)
            tx.db.run_pairs("set_pending", {parent: parent_job.pending + 1})
