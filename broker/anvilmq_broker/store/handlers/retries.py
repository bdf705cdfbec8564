"""Retries finished jobs and flows on request."""

from __future__ import annotations

from collections.abc import Sequence

from anvilmq_broker.domain import commands, rejections
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.flows import flow
from anvilmq_broker.domain.jobs import job, lifecycle
from anvilmq_broker.domain.queues import queue_scope
from anvilmq_broker.domain.state import State
from anvilmq_broker.store.handlers import flows, pins, receipts, saving
from anvilmq_broker.store.protocol import Applied, Effect
from anvilmq_broker.store.transaction import Transaction


def retry_jobs(tx: Transaction, command: commands.RetryJob) -> Applied:
    """Run jobs that have ended once more."""
    found = tx.load(command.ref)
    if found is None:
        return Applied(rejections.job_not_found(command.ref), [])
    if not found.terminal:
        return Applied(rejections.job_state(found, "finished jobs"), [])
    if (refused := _refuse_retry(tx, [found])) is not None:
        return Applied(refused, [])
    state, effects = _retry(tx, found, command.reset_attempts)
    return Applied(commands.RetriedJob(int(state)), effects)


def retry_flows(tx: Transaction, command: commands.RetryFlow) -> Applied:
    """Retry what has failed of flows, children first, that of a command all or none."""
    nodes = flows.nodes_of(tx, command.flow)
    if not nodes:
        return Applied(rejections.flow_not_found(command.flow), [])
    failed = [it for it in reversed(nodes) if it.state in (State.FAILED, State.CANCELLED)]
    refused = queue_scope.check(nodes, command.allowed) or _refuse_retry(tx, failed)
    if refused is not None:
        return Applied(refused, [])
    effects: list[Effect] = []
    for it in failed:
        _, retried = _retry(tx, it, command.reset_attempts)
        effects += retried
    return Applied(commands.RetriedFlow(len(failed)), effects)


def _refuse_retry(tx: Transaction, jobs: Sequence[job.Job]) -> Rejection | None:
    """A singleton key that another job has, or that two of them want."""
    taken: dict[tuple[str, str, str], commands.JobRef] = {}
    for it in (one for one in jobs if one.key and one.singleton):
        held = receipts.find_receipt(tx, it.queue, it.name, it.key)
        if held is not None and held.number != it.number:
            return rejections.key_held(it, commands.JobRef(held.number, held.job_created_ms))
        place = (it.queue, it.name, it.key)
        if place in taken:
            return rejections.key_held(it, taken[place])
        taken[place] = it.ref
    return None


def _retry(tx: Transaction, it: job.Job, reset_attempts: bool) -> tuple[State, list[Effect]]:
    db, held = tx.db, list[int]()
    if it.flow is not None:
        children = db.run("edges_of_parent", it.number)
        held = [child for child, policy, state in children if flow.waits_for(State(state), policy)]
        if held:
            db.run_each("hold_edges", held, it.number)
        pins.unpin(tx, it.number)
    change = lifecycle.retry(it, len(held), tx.context, reset_attempts=reset_attempts)
    effects = saving.save(tx, change)
    db.run("drop_result", it.number)
    if it.key:
        _hold_key(tx, it)
    if it.flow is not None:
        _arm_parents(tx, it)
    return change.job.state, effects


def _hold_key(tx: Transaction, it: job.Job) -> None:
    """A singleton's key is taken again; that of RETAIN, if it is still this job's, does not expire meanwhile."""
    queue = tx.get_or_make_queue(it.queue)
    if it.singleton:
        tx.db.run("take_key_again", queue.id, it.name, it.key, it.number, it.created_ms, tx.now_ms, b"")
    else:
        tx.db.run("keep_receipt", queue.id, it.name, it.key, it.number)


def _arm_parents(tx: Transaction, it: job.Job) -> None:
    for parent, held in tx.db.run("edges_of_child", it.number):
        (above,) = tx.load_many([parent])
        if above.state is State.WAITING_CHILDREN and not held:
            tx.db.run_each("hold_edges", [it.number], parent)
            tx.db.run_pairs("set_pending", {parent: above.pending + 1})
