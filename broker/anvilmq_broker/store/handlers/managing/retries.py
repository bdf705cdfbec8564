"""Applies the plan of a retry, or describes it in a dry run. `retry_plans` makes every decision."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from typing import Final

from msgspec.structs import replace

from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.flows import flow, step_rules
from anvilmq_broker.domain.jobs import lifecycle, view
from anvilmq_broker.domain.jobs.job import OWNER, Job
from anvilmq_broker.domain.messages.flows import PlannedRetry, PlannedStep, PlanRetry, RetriedFlow, RetryFlow
from anvilmq_broker.domain.messages.jobs import RetriedJob, RetryJob
from anvilmq_broker.domain.state import State
from anvilmq_broker.store.handlers.common import pins, receipts, removals, reservations, saving, subtrees
from anvilmq_broker.store.handlers.common.ancestry import Ancestry
from anvilmq_broker.store.handlers.durable import failures, holds
from anvilmq_broker.store.handlers.graphs import progress, slots
from anvilmq_broker.store.handlers.managing import done_steps, retry_plans, retry_slots
from anvilmq_broker.store.handlers.managing.graph_retries import Reset
from anvilmq_broker.store.handlers.managing.retry_plans import Plan
from anvilmq_broker.store.protocol import Applied, Effect, administered
from anvilmq_broker.store.rows import graph_rows, template_uses
from anvilmq_broker.store.transaction import Transaction

_MAX_PLANNED_STEPS: Final = 10_000
_MAX_OTHER_FAILED: Final = 100


def retry_job(tx: Transaction, command: RetryJob) -> Applied:
    """Queue a finished job to run again."""
    plan = retry_plans.for_job(tx, command)
    if isinstance(plan, Rejection):
        return Applied(plan, [])
    later_steps = retry_plans.later_steps(tx, plan)
    effects = apply(
        tx, plan, reset_attempts=command.reset_attempts, keep_attempts=command.keep_attempts, lifo=command.lifo
    )
    # Advance the graphs now, so that the response shows whether a retried step was released or is still held.
    effects += progress.advance(tx)
    retried = tx.load(command.ref)
    # The job is gone if it was the root of a nested tree, because a restart replaces that with a new job.
    state = retried.state if retried else State.WAITING_CHILDREN
    return Applied(RetriedJob(state, later_steps, plan.pinned_templates, plan.slots.warnings), effects)


def retry_flow(tx: Transaction, command: RetryFlow) -> Applied:
    """Atomically retry a flow's failed and cancelled nodes, children first."""
    plan = retry_plans.for_flow(tx, command)
    if isinstance(plan, Rejection):
        return Applied(plan, [])
    summary = _summarize(tx, plan)
    effects = apply(tx, plan, reset_attempts=command.reset_attempts)
    if command.done is not None and plan.done:
        effects += done_steps.complete(tx, plan.done, command.done)
    return Applied(summary, effects)


def describe(tx: Transaction, command: PlanRetry) -> Applied:
    """Return the jobs that a retry would reset, delete or mark as done, without changing anything."""
    if isinstance(command.retry, RetryFlow):
        plan = retry_plans.for_flow(tx, command.retry)
    else:
        plan = retry_plans.for_job(tx, command.retry)
    if isinstance(plan, Rejection):
        return Applied(plan, [])
    done = {step.number for step in plan.done}
    removed = {job.number for reset in plan.resets for job in reset.removed}
    markable = {number for reset in plan.chosen for number in reset.markable}
    jobs = sorted((job for reset in plan.resets for job in (*reset.jobs, *reset.removed)), key=lambda job: job.number)
    listed = jobs[:_MAX_PLANNED_STEPS]
    ancestry = Ancestry(tx, listed)
    # Sort by the path from the root, so that each item or nested step is listed directly below its parent.
    listed.sort(key=lambda job: [*reversed(ancestry.above(job.number)), job.number])
    steps = [
        PlannedStep(
            job.ref,
            ancestry.path(job.number),
            job.name,
            view.reported_state(job, tx.now_ms),
            jobless=job.is_jobless,
            done=job.number in done,
            removed=job.number in removed,
            can_be_done=job.number in markable,
        )
        for job in listed
    ]
    return Applied(PlannedRetry(steps, len(jobs) > len(listed), _summarize(tx, plan)), [])


def _summarize(tx: Transaction, plan: Plan) -> RetriedFlow:
    """Build the response for a flow's retry. If it marks steps as done, also list the failed steps that run again."""
    other_failed = _other_failed_steps(plan) if plan.done else []
    listed = other_failed[:_MAX_OTHER_FAILED]
    ancestry = Ancestry(tx, listed)
    return RetriedFlow(
        plan.retried_count,
        plan.pinned_templates,
        retry_plans.later_steps(tx, plan),
        plan.slots.warnings,
        plan.already_done,
        tuple(ancestry.path(step.number) for step in listed),
        len(other_failed),
    )


def _other_failed_steps(plan: Plan) -> list[Job]:
    """Return the failed or cancelled steps that the plan runs again, leaving out those that never started."""
    done = {step.number for step in plan.done}
    steps = []
    for reset in plan.chosen:
        for job in (*reset.jobs, *reset.removed):
            is_unsuccessful = job.state > State.COMPLETED and job.finish_reason not in step_rules.SKIPPED
            if job.graph_flags and job.starts and is_unsuccessful and job.number not in done:
                steps.append(job)
    return sorted(steps, key=lambda job: job.number)


def apply(tx: Transaction, plan: Plan, **options: bool) -> list[Effect]:
    """Carry out a checked plan and return its effects. `options` are passed to `lifecycle.retry`."""
    effects: list[Effect] = []
    retry_slots.renew(tx, plan.slots.renewals)
    for index, reset in enumerate(plan.resets):
        effects += _discard_progress(tx, reset)
        jobs = reset.jobs
        if index > 0 or reset.removed:
            # Reload the jobs, because an earlier reset or a deletion of their children may have changed them.
            jobs = tx.load_many([job.number for job in jobs])
        if len(jobs) == 1 and jobs[0].on_hold:
            # A held durable job has not finished, so it is restarted instead of retried.
            effects += holds.restart(tx, jobs[0])
        else:
            effects += _requeue(tx, jobs, reset, plan, options)
    for run, limit in plan.slots.taken:
        # Take the slot now. Otherwise another retry in this transaction could count on the same free slot.
        slots.take(tx, run, limit)
    return effects


def _discard_progress(tx: Transaction, reset: Reset) -> list[Effect]:
    """Delete the children, steps and checkpoints of the restarted jobs, and return the effects.

    Graphs that continue instead of restarting switch to their current templates. Approvals are asked again.
    """
    effects = removals.delete_all(tx, reset.removed)
    if reset.graphs:
        template_uses.end(tx.db, sorted({*reset.templates, *reset.restarted}))
    for number, template in reset.templates.items():
        if template is not None:
            template_uses.begin(tx.db, number, template)
        elif steps := reset.nesting_steps.get(number):
            template_uses.begin_without_template(tx.db, number, graph_rows.definitions(tx.db, steps).values())
    restarted = [job for job in reset.jobs if job.number in reset.restarted]
    if owners := [job.number for job in restarted if job.graph_flags & OWNER]:
        tx.db.run_each("delete_graph_steps", owners)
        if tx.has_run_slots:
            slots.release(tx, owners)
    for job in reset.jobs:
        if job.durable and (job.is_jobless or job.number in reset.restarted):
            # The checkpoints of a jobless node are the signals that it received, so any retry discards them.
            tx.db.run("delete_checkpoints", job.number)
    if jobless := [job.number for job in reset.jobs if job.is_jobless]:
        tx.db.run_each("clear_decisions", jobless)
    return effects


def _requeue(tx: Transaction, jobs: Sequence[Job], reset: Reset, plan: Plan, options: dict[str, bool]) -> list[Effect]:
    """Retry the jobs of one reset, and return the effects.

    A parent waits again for its retried and unfinished children. A node of a graph waits for its graph to release it.
    """
    if not jobs:
        return []
    called = failures.reset(tx, jobs)  # Discards saved failures, and returns the jobs that these handlers called.
    pins.unpin(tx, sorted(job.number for job in jobs))
    changes = saving.ChangeBuffer(tx, jobs)
    pending = Counter[int]()
    if nodes := {job.number for job in jobs if job.flow is not None}:
        for parent, child, policy, state in tx.db.run_each("child_edges", sorted(nodes), subtrees.NO_LIMIT):
            # A called child does not hold its caller back. The handler runs again, and waits inside its call instead.
            if child not in called and (child in nodes or flow.waits_for(State(state), policy)):
                pending[parent] += 1
                changes.held[parent, child] = True
    for job in jobs:
        restart = reset.restarted.get(job.number)
        if job.graph_flags:
            gated = retry_slots.with_gate(job, plan.slots.renewals)
            change = step_rules.hold_again(gated, pending[job.number], tx.context, restart, **options)
            tx.staged.graph_nodes.add(job.number)
        else:
            fresh = job if restart is None else replace(job, compensates=False, compensating=False)
            change = lifecycle.retry(fresh, pending[job.number], tx.context, **options)
        changes.apply(replace(change, before=job))
    effects = changes.write()
    tx.db.run_each("drop_results", [job.number for job in jobs])
    receipts.restore_receipts(tx, jobs)
    reservations.restore(tx, jobs)
    return effects + administered("retry", jobs)
