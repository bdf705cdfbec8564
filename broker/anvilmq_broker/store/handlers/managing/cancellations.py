"""Cancels jobs and flows."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from anvilmq_broker.domain import rejections
from anvilmq_broker.domain.flows import cleanup, graph, slots
from anvilmq_broker.domain.jobs import lifecycle
from anvilmq_broker.domain.jobs.job import CLEANING, CLEANUP, Job
from anvilmq_broker.domain.messages.approvals import Decision
from anvilmq_broker.domain.messages.common import JobRef
from anvilmq_broker.domain.messages.flows import CancelFlow, CancelledFlow
from anvilmq_broker.domain.messages.graphs import Step
from anvilmq_broker.domain.messages.jobs import CancelJob, CancelledJob
from anvilmq_broker.domain.queues import queue_scope
from anvilmq_broker.domain.state import InterruptCause
from anvilmq_broker.store import protocol
from anvilmq_broker.store.handlers.common import damage, saving, subtrees
from anvilmq_broker.store.handlers.flows import flows
from anvilmq_broker.store.handlers.managing import slot_timeouts
from anvilmq_broker.store.protocol import Applied, Effect
from anvilmq_broker.store.rows import approval_rows, graph_rows
from anvilmq_broker.store.transaction import Transaction


def cancel_job(tx: Transaction, command: CancelJob) -> Applied:
    """Cancel a job, and its descendants if requested or if it is a node of a graph that has no job of its own."""
    job = tx.load(command.ref)
    if job is None:
        return Applied(rejections.job_not_found(command.ref), [])
    descendants = subtrees.descendants(tx, job) if command.cascade or (job.is_held and job.is_jobless) else []
    if (rejection := queue_scope.check(descendants, command.allowed)) is not None:
        return Applied(rejection, [])
    if job.is_jobless and not job.terminal:
        approval_rows.put_decision(tx.db, job.number, Decision(False, command.token_name, tx.now_ms))
    if command.handler_removed and job.graph_flags and not job.terminal:
        graph_rows.require(tx.db, job.number)
    _, _, effects = cancel_all(tx, [job, *descendants], command.reason, force=command.force, target=job.number)
    after = tx.load(command.ref) if effects else job
    assert after is not None
    return Applied(CancelledJob(after.state, not after.terminal, job.terminal), effects)


def cancel_calls(tx: Transaction) -> list[Effect]:
    """Cancel the jobs that compensating handlers have called, with their descendants (rule 10.10)."""
    numbers = tx.staged.cancelled_calls
    tx.staged.cancelled_calls = []
    effects: list[Effect] = []
    while numbers and (called := tx.load_many(numbers)):
        trees = subtrees.load(tx, called)
        effects += cancel_all(tx, trees.jobs, "the job that called it was cancelled")[2]
        numbers = [job.number for job in called[len(trees.tops) :]]
    return effects


def cancel_all(
    tx: Transaction,
    jobs: Sequence[Job],
    reason: str = "",
    causes: Mapping[int, JobRef] | None = None,
    *,
    force: bool = False,
    target: int = 0,
    timed_out: bool = False,
    reasons: Mapping[int, str] | None = None,
) -> tuple[int, int, list[Effect]]:
    """Cancel jobs in order. Parents must come first, so that they do not react to their children's cancellation.

    Args:
        causes: Maps the number of each job to the run that replaces it.
        force: Whether to cancel clean-up steps too, and let no handler compensate.
        target: The job that the request names. It is cancelled even if it is a clean-up step.
        timed_out: Whether the target is a graph that has passed its deadline, and therefore fails.
        reasons: With `force`, the reasons that replace `reason` for some of the jobs, by number.

    Returns:
        The number of cancelled jobs, the number of jobs that were asked to stop or to clean up, and the effects.
    """
    changes = saving.ChangeBuffer(tx, jobs)
    cancelled = 0
    signalled = 0
    interrupts: list[Effect] = []
    spared: set[int] = set()
    waiting: dict[int, int] = {}
    if not force:
        spared, waiting = _spare_cleanup(tx, jobs, target, timed_out=timed_out)
    for job in jobs:
        if job.number in spared:
            continue
        # Cancelling an earlier node may have changed this one.
        current = changes.jobs[job.number]
        caused_by = causes[job.number] if causes else None
        is_late = timed_out and job.number == target
        if job.number in waiting:
            change = cleanup.stop(current, reason, waiting[job.number], tx.now_ms, caused_by, timed_out=is_late)
            if change is None:
                signalled += 1
            tx.staged.graph_nodes.add(job.number)
        elif is_late:
            change = cleanup.exceed_deadline(current, tx.now_ms)
        elif force:
            own_reason = reasons.get(job.number, reason) if reasons else reason
            change = lifecycle.cancel(current, own_reason, tx.now_ms, caused_by)
        else:
            change = lifecycle.cancel_gracefully(current, reason, tx.context, caused_by)
        if change is None:
            continue
        changes.apply(change)
        if change.ended:
            cancelled += 1
        else:
            signalled += 1
        if job.token is not None:
            cause = InterruptCause.CANCEL_REQUESTED
            interrupts.append(protocol.Interrupted(job.number, job.created_ms, job.token, cause, reason))
    return cancelled, signalled, changes.write() + interrupts


def _spare_cleanup(
    tx: Transaction, jobs: Sequence[Job], target: int, *, timed_out: bool
) -> tuple[set[int], dict[int, int]]:
    """Return the jobs that belong to clean-up, and the time limit of each node that must wait for them."""
    is_whole_flow_late = timed_out and jobs[0].level == 1
    owing = set() if is_whole_flow_late else _flows_owing_cleanup(tx, jobs)
    has_cleanup = any(job.graph_flags & CLEANUP and not job.terminal for job in jobs)
    if not owing and not has_cleanup:
        return set(), {}
    edges = tx.db.run_each("ancestor_edges", [job.number for job in jobs if job.level > 1])
    parents = {child: parent for parent, child, *_ in edges}
    spared, waiting = cleanup.spare(jobs, parents, target, owing)
    definitions = graph_rows.definitions(tx.db, sorted(waiting)) if waiting else {}
    steps = {number: graph.step_of(node) for number, node in definitions.items()}
    # A graph that is still waiting for its slot has nothing to undo, and must not run anything without the slot.
    if idle := _jobs_without_slot(jobs, parents, steps):
        started = [job for job in jobs if job.number not in idle]
        spared, waiting = cleanup.spare(started, parents, target, owing)
    limits = {number: step.cleanup_limit_ms for number, step in steps.items() if number in waiting}
    has_own_cleanup = any(not job.terminal for job in jobs if job.number in spared)
    if timed_out and limits.get(target) == 0 and not has_own_cleanup:
        # Only an outer graph's clean-up needs this wait. Without a limit, a step could defeat the deadline.
        infos = graph_rows.infos(tx.db, min(owing)).values()
        limits[target] = max(info.cleanup_limit_ms for _, info in infos)
    return spared, limits


def _flows_owing_cleanup(tx: Transaction, jobs: Sequence[Job]) -> set[int]:
    """Return the flows that have an unfinished clean-up step, and a node among these jobs with unfinished children."""
    busy = {job.flow.number for job in jobs if job.flow and job.is_jobless and job.pending > 1}
    if not busy:
        return set()
    return {flow for (flow,) in tx.db.run_each("flows_with_cleanup", sorted(busy))}


def _jobs_without_slot(jobs: Sequence[Job], parents: Mapping[int, int], steps: Mapping[int, Step]) -> set[int]:
    """Return the limited graphs that have not started, and their descendants. Parents must come first."""
    idle = set()
    for job in jobs:
        is_limited = job.number in steps and steps[job.number].concurrency is not None
        if (is_limited and job.is_unopened) or parents.get(job.number) in idle:
            idle.add(job.number)
    return idle


def expire_graph(tx: Transaction, ref: JobRef) -> list[Effect]:
    """Apply whichever time limit of a graph has passed (rules 9.11 and 9.14)."""
    job = tx.load(ref)
    if job is None or job.terminal or not lifecycle.has_expired(job.starts, job.expires_at_ms, tx.now_ms):
        return []
    if (definition := graph_rows.definitions(tx.db, [job.number]).get(job.number)) is None:
        return damage.set_aside(tx, job.number, damage.MissingSteps())
    nodes = subtrees.descendants(tx, job)
    step = graph.step_of(definition)
    if job.awaits_slot:
        messages = slot_timeouts.describe(tx, nodes)
        effects = saving.save(tx, slots.time_out(job, messages.run, tx.now_ms))
        return effects + cancel_all(tx, nodes, messages.other_steps, force=True, reasons=messages.failed_steps)[2]
    if job.graph_flags & CLEANING:
        is_in_line = any(node.awaits_slot for node in nodes)
        problem = cleanup.CLEANUP_TIMED_OUT_IN_LINE if is_in_line else cleanup.CLEANUP_TIMED_OUT
        effects = saving.save(tx, cleanup.fail(job, [job.finish_message, problem], tx.now_ms))
        return effects + cancel_all(tx, nodes, problem, force=True)[2]
    if not job.is_stopping:
        return cancel_all(tx, [job, *nodes], cleanup.DEADLINE_EXCEEDED, target=job.number, timed_out=True)[2]
    # Clean-up no longer waits for the steps that have ignored their cancellation.
    if not step.cleanup_steps:
        effects = saving.save(tx, cleanup.finish_stopped(job, tx.now_ms))
        return effects + cancel_all(tx, [node for node in nodes if node.is_stopping], force=True)[2]
    tx.staged.graph_nodes.update(node.number for node in nodes if node.graph_flags & CLEANUP)
    return saving.save(tx, cleanup.begin(job, step.cleanup_limit_ms, tx.now_ms))


def cancel_flow(tx: Transaction, command: CancelFlow) -> Applied:
    """Cancel every unfinished node of a flow."""
    nodes = flows.nodes_of(tx, command.flow)
    if not nodes:
        return Applied(rejections.flow_not_found(command.flow), [])
    if (rejection := queue_scope.check(nodes, command.allowed)) is not None:
        return Applied(rejection, [])
    cancelled, signalled, effects = cancel_all(tx, nodes, command.reason, force=command.force)
    return Applied(CancelledFlow(cancelled, signalled), effects)
