"""Cancels jobs and flows."""

from __future__ import annotations

from collections.abc import Sequence

from anvilmq_broker.domain import commands, rejections
from anvilmq_broker.domain.jobs import lifecycle
from anvilmq_broker.domain.jobs.job import Change, Job
from anvilmq_broker.domain.queues import queue_scope
from anvilmq_broker.domain.state import InterruptCause, State
from anvilmq_broker.store import protocol
from anvilmq_broker.store.handlers import flows, saving
from anvilmq_broker.store.protocol import Applied, Effect
from anvilmq_broker.store.transaction import Transaction


def cancel_job(tx: Transaction, command: commands.CancelJob) -> Applied:
    """Cancel a job, and its descendants if requested."""
    job = tx.load(command.ref)
    if job is None:
        return Applied(rejections.job_not_found(command.ref), [])
    descendants = sorted(child for (child,) in tx.db.run("descendants", job.number)) if command.cascade else []
    if descendants and (rejection := queue_scope.check(tx.load_many(descendants), command.allowed)) is not None:
        return Applied(rejection, [])
    _, _, effects = cancel_all(tx, [job], command.reason)
    _, _, cascaded = cancel_all(tx, tx.load_many(descendants), command.reason)
    effects += cascaded
    after = tx.load(command.ref) if effects else job
    assert after is not None
    return Applied(commands.CancelledJob(after.state, after.state is State.ACTIVE, job.terminal), effects)


def cancel_all(
    tx: Transaction, jobs: Sequence[Job], reason: str = "", caused_by: commands.JobRef | None = None
) -> tuple[int, int, list[Effect]]:
    """Cancel jobs in order. Parents must come first, so that they do not react to their children's cancellation.

    Returns:
        The number of cancelled jobs, the number of active jobs that were asked to stop, and the effects.
    """
    cancelled, signalled, effects = 0, 0, list[Effect]()
    for job in jobs:
        if job.flow is not None:
            # Cancelling an earlier node may have changed this one.
            reloaded = tx.load(job.ref)
            assert reloaded is not None
            job = reloaded
        change = lifecycle.cancel(job, reason, tx.now_ms, caused_by)
        if change is not None:
            effects += _save_cancel(tx, change)
            signalled += change.job.token is not None
            cancelled += change.job.token is None
    return cancelled, signalled, effects


def _save_cancel(tx: Transaction, change: Change) -> list[Effect]:
    effects, job = saving.save(tx, change), change.job
    if job.token is not None:
        cause = InterruptCause.CANCEL_REQUESTED
        effects.append(protocol.Interrupted(job.number, job.created_ms, job.token, cause, job.finish_message))
    return effects


def cancel_flow(tx: Transaction, command: commands.CancelFlow) -> Applied:
    """Cancel every unfinished node of a flow."""
    nodes = flows.nodes_of(tx, command.flow)
    if not nodes:
        return Applied(rejections.flow_not_found(command.flow), [])
    if (rejection := queue_scope.check(nodes, command.allowed)) is not None:
        return Applied(rejection, [])
    cancelled, signalled, effects = cancel_all(tx, nodes, command.reason)
    return Applied(commands.CancelledFlow(cancelled, signalled), effects)
