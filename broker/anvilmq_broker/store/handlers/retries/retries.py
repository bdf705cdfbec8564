"""Applies the plan of a retry, or describes it in a dry run. `retry_plans` makes every decision."""

from collections import Counter
from collections.abc import Sequence
from typing import Final

from msgspec.structs import replace

from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.flows import flow, step_rules
from anvilmq_broker.domain.jobs import lifecycle
from anvilmq_broker.domain.jobs.job import OWNER, Job
from anvilmq_broker.domain.messages.flows import (
    PlannedRetry,
    PlanRetry,
    RetriedFlow,
    RetryFlow,
)
from anvilmq_broker.domain.messages.jobs import RetriedJob, RetryJob
from anvilmq_broker.domain.state import State
from anvilmq_broker.store import sql
from anvilmq_broker.store.handlers.adding import custom_ids
from anvilmq_broker.store.handlers.changes import pins, receipts, reservations, saving
from anvilmq_broker.store.handlers.deleting import removals
from anvilmq_broker.store.handlers.durable import failures, holds
from anvilmq_broker.store.handlers.graphs import progress, slots
from anvilmq_broker.store.handlers.retries import (
    done_steps,
    planned_steps,
    retry_consent,
    retry_plans,
    retry_slots,
)
from anvilmq_broker.store.handlers.retries.graph_retries import Reset
from anvilmq_broker.store.handlers.retries.retry_plans import Plan
from anvilmq_broker.store.handlers.trees import subtrees
from anvilmq_broker.store.handlers.trees.ancestry import Ancestry
from anvilmq_broker.store.protocol import Applied, Effect, administered
from anvilmq_broker.store.rows import graph_rows, letter_rows, old_failure_rows, template_uses
from anvilmq_broker.store.transaction import Transaction

_MAX_OTHER_FAILED: Final = 100


def retry_job(tx: Transaction, command: RetryJob) -> Applied:
    """Queue a finished job to run again, and return its new state and any warnings."""
    plan = retry_consent.plan(tx, command)
    if isinstance(plan, Rejection):
        return Applied(plan, [])
    later_steps = retry_plans.later_steps(tx, plan)
    effects = apply(
        tx,
        plan,
        reset_attempts=command.reset_attempts,
        keep_attempts=command.keep_attempts,
        lifo=command.lifo,
    )
    # Advance the graphs now, so that the response shows whether a retried step was released or is
    # still held.
    effects += progress.advance(tx)
    retried = tx.load(command.ref)
    # The retry may have deleted the job. If a step runs a template that is a tree of jobs,
    # restarting the tree's root deletes the tree, and the step creates a new one. Report the job as
    # waiting for its children in that case.
    state = retried.state if retried else State.WAITING_CHILDREN
    return Applied(RetriedJob(state, later_steps, plan.pinned_templates, plan.warnings), effects)


def retry_flow(tx: Transaction, command: RetryFlow) -> Applied:
    """Atomically retry a flow's failed and cancelled nodes, children first."""
    plan = retry_consent.plan(tx, command)
    if isinstance(plan, Rejection):
        return Applied(plan, [])
    summary = _summarize(tx, plan)
    effects = apply(tx, plan, reset_attempts=command.reset_attempts)
    if command.done is not None and plan.done:
        effects += done_steps.complete(tx, plan.done, plan.done_results, command.done.token_name)
    return Applied(summary, effects)


def describe(tx: Transaction, command: PlanRetry) -> Applied:
    """Return the jobs that a retry would reset, delete or mark as done, changing nothing."""
    plan = retry_consent.plan(tx, command.retry)
    if isinstance(plan, Rejection):
        return Applied(plan, [])
    steps, is_truncated = planned_steps.describe(tx, plan)
    return Applied(PlannedRetry(steps, is_truncated, _summarize(tx, plan)), [])


def _summarize(tx: Transaction, plan: Plan) -> RetriedFlow:
    """Build the response for a flow's retry. If it marks steps as done, also list the failed steps
    that run again.
    """
    other_failed = _other_failed_steps(plan) if plan.done else []
    listed = other_failed[:_MAX_OTHER_FAILED]
    ancestry = Ancestry(tx, listed)
    return RetriedFlow(
        plan.retried_count,
        plan.pinned_templates,
        retry_plans.later_steps(tx, plan),
        plan.warnings,
        plan.already_done,
        tuple(ancestry.path(step.number) for step in listed),
        len(other_failed),
    )


def _other_failed_steps(plan: Plan) -> list[Job]:
    """Return the failed and cancelled graph steps of a plan, except those that it marks as done.

    Steps that never started or were skipped are left out.
    """
    done = {step.number for step in plan.done}
    steps = []
    for reset in plan.chosen:
        for job in (*reset.jobs, *reset.removed):
            is_failed_or_cancelled = job.state in (State.FAILED, State.CANCELLED)
            was_skipped = job.finish_reason in step_rules.SKIPPED
            is_unsuccessful = is_failed_or_cancelled and not was_skipped
            is_started_step = job.graph_flags and job.starts
            if is_started_step and is_unsuccessful and job.number not in done:
                steps.append(job)
    return sorted(steps, key=lambda job: job.number)


def apply(tx: Transaction, plan: Plan, **options: bool) -> list[Effect]:
    """Apply a checked plan and return its effects. `options` are passed to `lifecycle.retry`.

    This stores the runs' new concurrency limits and requeues the jobs of each reset. It then takes
    a concurrency slot for each run in `plan.slots.taken`. Those runs cannot wait in line for a
    slot, because they contain a retried job that starts at once.
    """
    effects: list[Effect] = []
    retry_slots.renew(tx, plan.slots.renewals)
    for index, reset in enumerate(plan.resets):
        effects += _discard_progress(tx, reset)
        jobs = reset.jobs
        if index > 0 or reset.removed:
            # Reload the jobs, because an earlier reset or a deletion of their children may have
            # changed them.
            jobs = tx.load_many([job.number for job in jobs])
        if len(jobs) == 1 and jobs[0].on_hold:
            # A held durable job has not finished, so `_requeue` does not apply to it. A plan that
            # restarts a held job resets no other job.
            effects += holds.restart(tx, jobs[0])
        else:
            effects += _requeue(tx, jobs, reset, plan, options)
    for run, limit in plan.slots.taken:
        # Take the slot now. Otherwise another retry in this transaction could count on the same
        # free slot.
        slots.take(tx, run, limit)
    return effects


def _discard_progress(tx: Transaction, reset: Reset) -> list[Effect]:
    """Discard the stored state that a reset's jobs must not reuse, and return the effects.

    A retry either restarts a job from scratch or resumes it. Restarted jobs lose their children,
    steps, checkpoints and concurrency slots. Resumed graphs switch to the current revisions of
    their templates.

    Control nodes, such as approvals, are those that no worker runs. They lose their signals and
    decisions even if they are not restarted, so an approval is asked for again.
    """
    effects = removals.delete_all(tx, reset.removed)
    _switch_to_current_templates(tx, reset)
    restarted = [job for job in reset.jobs if job.number in reset.restarted]
    # The OWNER flag marks a graph that decides when its own steps start, such as a nested run.
    if restarted_graphs := [job.number for job in restarted if job.graph_flags & OWNER]:
        sql.delete_graph_steps(tx.db, restarted_graphs)
        if tx.has_run_slots:
            slots.release(tx, restarted_graphs)
    # A control node stores its signals as checkpoints.
    starting_afresh = [
        job.number
        for job in reset.jobs
        if job.durable and (job.is_control_node or job.number in reset.restarted)
    ]
    if starting_afresh:
        sql.delete_checkpoints(tx.db, starting_afresh)
    if control_nodes := [job.number for job in reset.jobs if job.is_control_node]:
        sql.clear_decisions(tx.db, control_nodes)
    return effects


def _switch_to_current_templates(tx: Transaction, reset: Reset) -> None:
    """Make the graphs that a retry resumes use the current revisions of their templates.

    `template_uses` stores which revisions each graph uses. A resumed graph gets new rows there. A
    restarted graph only loses its rows, because it looks its template up when it starts again.
    """
    if reset.graphs:  # This is empty for a retry of ordinary jobs.
        template_uses.end(tx.db, sorted({*reset.templates, *reset.restarted}))
    for number, template in reset.templates.items():
        if template is not None:
            template_uses.begin(tx.db, number, template)
        elif steps := reset.nesting_steps.get(number):
            # This graph has no template itself, but these steps of it may run one.
            template_uses.begin_without_template(
                tx.db, number, graph_rows.definitions(tx.db, steps).values()
            )


def _requeue(
    tx: Transaction, jobs: Sequence[Job], reset: Reset, plan: Plan, options: dict[str, bool]
) -> list[Effect]:
    """Move finished jobs back to an unfinished state, and return the effects.

    A parent waits again for its retried and unfinished children. A node of a graph is *held*, which
    means that it waits for its graph to release it.

    Args:
        reset: The part of `plan` that covers `jobs`. It says which of them start from scratch.
    """
    if not jobs:
        return []
    # Discard the failures that durable handlers have saved. `called` holds the numbers of the child
    # jobs that those handlers called.
    called = failures.reset(tx, jobs)
    # A finished job may be pinned, which exempts it from retention. An unfinished job needs no pin.
    pins.unpin(tx, sorted(job.number for job in jobs))
    old_failure_rows.forget(tx.db, tx.staged, [job.number for job in jobs])
    letter_rows.mark_retried(tx.db, [job.number for job in jobs])
    changes = saving.ChangeBuffer(tx, jobs)
    pending = _wait_for_children(tx, jobs, called, changes)
    for job in jobs:
        restart = reset.restarted.get(job.number)  # None if the job keeps its progress.
        if job.graph_flags:
            # `renewals` has the runs whose concurrency limits change. A run with a new limit needs
            # the OWNER flag, which makes its steps wait until it has a slot.
            node = retry_slots.with_owner_flag(job, plan.slots.renewals)
            change = step_rules.hold_again(
                node, pending[job.number], tx.context, restart, **options
            )
            tx.staged.graph_nodes.add(job.number)  # Its graph will check whether it can proceed.
        else:
            # A job that starts from scratch has no earlier work to compensate for.
            fresh = job if restart is None else replace(job, compensates=False, compensating=False)
            change = lifecycle.retry(fresh, pending[job.number], tx.context, **options)
        changes.apply(replace(change, before=job))
    effects = changes.write()
    sql.drop_results(tx.db, [job.number for job in jobs])
    # The jobs take back their idempotency keys, custom IDs and deduplication IDs.
    custom_ids.restore(tx, jobs)
    receipts.restore_receipts(tx, jobs)
    reservations.restore(tx, jobs)
    audit_effects = administered("retry", jobs)
    return effects + audit_effects


def _wait_for_children(
    tx: Transaction, jobs: Sequence[Job], called: set[int], changes: saving.ChangeBuffer
) -> Counter[int]:
    """Record in `changes` the children that each retried job must wait for, and return their count
    by parent.

    A parent does not wait for the children in `called`, because its handler runs again and awaits
    those calls itself.
    """
    pending = Counter[int]()
    if retried := {job.number for job in jobs if job.flow is not None}:
        edges = sql.child_edges(tx.db, sorted(retried), subtrees.NO_LIMIT)
        for parent, child, failure_policy, state in edges:
            if child in called:
                continue
            if child in retried or flow.waits_for(State(state), failure_policy):
                pending[parent] += 1
                changes.held[parent, child] = True  # A held edge makes the parent wait.
    return pending
