"""Retries finished jobs and flows on request."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

from anvilmq_broker.domain import rejections
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.flows import flow
from anvilmq_broker.domain.jobs import lifecycle
from anvilmq_broker.domain.jobs.job import Job
from anvilmq_broker.domain.messages.flows import RetriedFlow, RetryFlow
from anvilmq_broker.domain.messages.jobs import RetriedJob, RetryJob
from anvilmq_broker.domain.queues import queue_scope
from anvilmq_broker.domain.state import State
from anvilmq_broker.store.handlers.common import pins, receipts, reservations, saving, subtrees
from anvilmq_broker.store.handlers.durable import calls
from anvilmq_broker.store.handlers.flows import flows
from anvilmq_broker.store.protocol import Applied, Effect, administered
from anvilmq_broker.store.transaction import Transaction


def retry_job(tx: Transaction, command: RetryJob) -> Applied:
    """Queue a finished job to run again."""
    job = tx.load(command.ref)
    if job is None:
        return Applied(rejections.job_not_found(command.ref), [])
    if not job.terminal:
        return Applied(rejections.job_state(job, "finished jobs"), [])
    if command.if_state not in (0, job.state):
        return Applied(rejections.job_state(job, f"{State(command.if_state).name.lower()} jobs"), [])
    if (rejection := _check_keys(tx, [job])) is not None:
        return Applied(rejection, [])
    cleared = calls.clear(tx, job, command.allowed) if command.restart and job.durable else []
    if isinstance(cleared, Rejection):
        return Applied(cleared, [])
    (retried,), effects = retry_all(
        tx, [job], reset_attempts=command.reset_attempts, keep_attempts=command.keep_attempts, lifo=command.lifo
    )
    return Applied(RetriedJob(retried.state), cleared + effects)


def retry_flow(tx: Transaction, command: RetryFlow) -> Applied:
    """Atomically retry a flow's failed and cancelled nodes, children first."""
    nodes = flows.nodes_of(tx, command.flow)
    if not nodes:
        return Applied(rejections.flow_not_found(command.flow), [])
    failed = [job for job in reversed(nodes) if job.state in (State.FAILED, State.CANCELLED)]
    rejection = queue_scope.check(nodes, command.allowed) or _check_keys(tx, failed)
    if rejection is not None:
        return Applied(rejection, [])
    _, effects = retry_all(tx, failed, reset_attempts=command.reset_attempts)
    return Applied(RetriedFlow(len(failed)), effects)


def _check_keys(tx: Transaction, jobs: Sequence[Job]) -> Rejection | None:
    return next(iter(key_conflicts(tx, jobs).values()), None)


def key_conflicts(tx: Transaction, jobs: Sequence[Job]) -> dict[int, Rejection]:
    """Return a rejection for each job that cannot take back its singleton key or deduplication ID."""
    conflicts = receipts.key_conflicts(tx, jobs)
    return conflicts | reservations.conflicts(tx, [job for job in jobs if job.number not in conflicts])


def retry_all(tx: Transaction, jobs: Sequence[Job], **options: bool) -> tuple[list[Job], list[Effect]]:
    """Retry finished jobs that have no key conflicts, with the options of `lifecycle.retry`.

    Return the updated jobs and the effects.
    """
    changes = saving.ChangeBuffer(tx, jobs)
    pending = Counter[int]()
    if nodes := {job.number for job in jobs if job.flow is not None}:
        pins.unpin(tx, sorted(nodes))
        for parent, child, policy, state in tx.db.run_each("child_edges", sorted(nodes), subtrees.NO_LIMIT):
            if child in nodes or flow.waits_for(State(state), policy):
                pending[parent] += 1
                changes.held[parent, child] = True
    for job in jobs:
        changes.apply(lifecycle.retry(job, pending[job.number], tx.context, **options))
    effects = changes.write()
    if jobs:
        tx.db.run_each("drop_results", [job.number for job in jobs])
    receipts.restore_receipts(tx, jobs)
    reservations.restore(tx, jobs)
    return [changes.jobs[job.number] for job in jobs], effects + administered("retry", jobs)
