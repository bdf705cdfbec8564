"""Cancels jobs and flows."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from anvilmq_broker.domain import rejections
from anvilmq_broker.domain.jobs import lifecycle
from anvilmq_broker.domain.jobs.job import Job
from anvilmq_broker.domain.messages.common import JobRef
from anvilmq_broker.domain.messages.flows import CancelFlow, CancelledFlow
from anvilmq_broker.domain.messages.jobs import CancelJob, CancelledJob
from anvilmq_broker.domain.queues import queue_scope
from anvilmq_broker.domain.state import InterruptCause
from anvilmq_broker.store import protocol
from anvilmq_broker.store.handlers.common import saving, subtrees
from anvilmq_broker.store.handlers.flows import flows
from anvilmq_broker.store.protocol import Applied, Effect
from anvilmq_broker.store.transaction import Transaction


def cancel_job(tx: Transaction, command: CancelJob) -> Applied:
    """Cancel a job, and its descendants if requested or if it is a node of a graph that has no job of its own."""
    job = tx.load(command.ref)
    if job is None:
        return Applied(rejections.job_not_found(command.ref), [])
    descendants = subtrees.descendants(tx, job) if command.cascade or (job.is_held and job.is_jobless) else []
    if (rejection := queue_scope.check(descendants, command.allowed)) is not None:
        return Applied(rejection, [])
    _, _, effects = cancel_all(tx, [job, *descendants], command.reason, force=command.force)
    after = tx.load(command.ref) if effects else job
    assert after is not None
    return Applied(CancelledJob(after.state, not after.terminal, job.terminal), effects)


def cancel_all(
    tx: Transaction,
    jobs: Sequence[Job],
    reason: str = "",
    causes: Mapping[int, JobRef] | None = None,
    *,
    force: bool = False,
) -> tuple[int, int, list[Effect]]:
    """Cancel jobs in order. Parents must come first, so that they do not react to their children's cancellation.

    `causes` maps the number of each job to the run that replaces it. With `force`, no handler compensates.

    Returns:
        The number of cancelled jobs, the number of jobs that were asked to stop or to compensate, and the effects.
    """
    changes = saving.ChangeBuffer(tx, jobs)
    cancelled, signalled, interrupts = 0, 0, list[Effect]()
    for job in jobs:
        # Cancelling an earlier node may have changed this one.
        current, caused_by = changes.jobs[job.number], causes[job.number] if causes else None
        if force:
            change = lifecycle.cancel(current, reason, tx.now_ms, caused_by)
        else:
            change = lifecycle.cancel_gracefully(current, reason, tx.context, caused_by)
        if change is None:
            continue
        changes.apply(change)
        cancelled += change.ended
        signalled += not change.ended
        if job.token is not None:
            cause = InterruptCause.CANCEL_REQUESTED
            interrupts.append(protocol.Interrupted(job.number, job.created_ms, job.token, cause, reason))
    return cancelled, signalled, changes.write() + interrupts


def cancel_flow(tx: Transaction, command: CancelFlow) -> Applied:
    """Cancel every unfinished node of a flow."""
    nodes = flows.nodes_of(tx, command.flow)
    if not nodes:
        return Applied(rejections.flow_not_found(command.flow), [])
    if (rejection := queue_scope.check(nodes, command.allowed)) is not None:
        return Applied(rejection, [])
    cancelled, signalled, effects = cancel_all(tx, nodes, command.reason, force=command.force)
    return Applied(CancelledFlow(cancelled, signalled), effects)
