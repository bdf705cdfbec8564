"""Cancels jobs and flows."""

from __future__ import annotations

from collections.abc import Sequence

from anvilmq_broker.domain import commands, rejections
from anvilmq_broker.domain.jobs import job, lifecycle
from anvilmq_broker.domain.queues import queue_scope
from anvilmq_broker.domain.state import InterruptCause, State
from anvilmq_broker.store import protocol
from anvilmq_broker.store.handlers import flows, saving
from anvilmq_broker.store.protocol import Applied, Effect
from anvilmq_broker.store.transaction import Transaction


def cancel(tx: Transaction, command: commands.CancelJob) -> Applied:
    """Cancel jobs in any state."""
    found = tx.load(command.ref)
    if found is None:
        return Applied(rejections.job_not_found(command.ref), [])
    below = sorted(child for (child,) in tx.db.run("below", found.number)) if command.cascade else []
    if below and (refused := queue_scope.check(tx.load_many(below), command.allowed)) is not None:
        return Applied(refused, [])
    _, _, effects = cancel_all(tx, [found], command.reason)
    _, _, cascaded = cancel_all(tx, tx.load_many(below), command.reason)
    effects += cascaded
    after = tx.load(command.ref) if effects else found
    assert after is not None
    return Applied(commands.CancelledJob(int(after.state), after.state is State.ACTIVE, found.terminal), effects)


def cancel_all(
    tx: Transaction, jobs: Sequence[job.Job], reason: str = "", caused_by: commands.JobRef | None = None
) -> tuple[int, int, list[Effect]]:
    """Cancel the jobs, those of a flow from the top down: for a parent that has ended, or will, its children then mean
    nothing any more. How many were cancelled, of how many the workers are told, the effects."""
    cancelled, signalled, effects = 0, 0, list[Effect]()
    for found in jobs:
        if found.flow is not None:
            # A node before it may have changed it.
            again = tx.load(found.ref)
            assert again is not None
            found = again
        change = lifecycle.cancel(found, reason, tx.now_ms, caused_by)
        if change is not None:
            effects += _save_cancel(tx, change)
            signalled += change.job.token is not None
            cancelled += change.job.token is None
    return cancelled, signalled, effects


def _save_cancel(tx: Transaction, change: job.Change) -> list[Effect]:
    effects, it = saving.save(tx, change), change.job
    if it.token is not None:
        cause = InterruptCause.CANCEL_REQUESTED
        effects.append(protocol.Interrupted(it.number, it.created_ms, it.token, cause, it.finish_message))
    return effects


def cancel_flows(tx: Transaction, command: commands.CancelFlow) -> Applied:
    """Cancel every node of flows that has not ended."""
    nodes = flows.nodes_of(tx, command.flow)
    if not nodes:
        return Applied(rejections.flow_not_found(command.flow), [])
    if (refused := queue_scope.check(nodes, command.allowed)) is not None:
        return Applied(refused, [])
    cancelled, signalled, effects = cancel_all(tx, nodes, command.reason)
    return Applied(commands.CancelledFlow(cancelled, signalled), effects)
