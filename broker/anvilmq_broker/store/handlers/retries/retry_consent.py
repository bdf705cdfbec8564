"""Refuses a retry that may repeat work or give a wrong result, unless it is forced (rule 1.5)."""

from typing import Final

from msgspec.structs import replace

from anvilmq_broker.domain import confirmations, rejections
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.jobs.job import Job
from anvilmq_broker.domain.messages.flows import RetryFlow
from anvilmq_broker.domain.messages.jobs import RetryJob
from anvilmq_broker.domain.state import State
from anvilmq_broker.store.handlers.groups import overtaken_jobs
from anvilmq_broker.store.handlers.retries import retry_plans
from anvilmq_broker.store.handlers.retries.retry_plans import Plan
from anvilmq_broker.store.handlers.ticks import run_dates
from anvilmq_broker.store.transaction import Transaction

_MAX_WARNINGS: Final = 10
_WITHOUT_CHILD: Final = "would run without the result of the child that failed it. Retry that child first, or their flow"


def plan(tx: Transaction, command: RetryJob | RetryFlow) -> Plan | Rejection:
    """Plan the retry of a job or a flow that a user has named."""
    if isinstance(command, RetryFlow):
        planned = retry_plans.for_flow(tx, command)
    else:
        planned = retry_plans.for_job(tx, command)
    if isinstance(planned, Rejection):
        return planned
    overtaken = _overtaken(tx, planned, by_filter=False)
    if not command.force:
        accepts_disorder = isinstance(command, RetryJob) and command.include_overtaken
        rejection = _check(tx, command, planned)
        if rejection is None and overtaken and not accepts_disorder:
            job = overtaken[0]
            problem = overtaken_jobs.problem(job.group_id, by_filter=False)
            rejection = rejections.retry_needs_force(job, overtaken_jobs.CAUSE, problem)
        elif rejection is not None and overtaken:
            # Forcing the retry would accept both objections.
            warning = overtaken_jobs.warning(overtaken[0].ref, overtaken[0].group_id)
            rejection = replace(rejection, message=f"{rejection.message}. Also, {warning}")
        if rejection is not None:
            return rejection
    warnings = [overtaken_jobs.warning(job.ref, job.group_id) for job in overtaken[:_MAX_WARNINGS]]
    jobs = [job for reset in planned.resets for job in reset.jobs]
    repeats = (*planned.tick_warnings, *run_dates.of_retried_direct_runs(tx, jobs))
    planned = planned._replace(order_warnings=tuple(warnings), tick_warnings=repeats)
    if command.confirmed is None:
        return planned
    later_steps = retry_plans.later_steps(tx, planned)
    change = confirmations.check(command.confirmed, planned.warnings, later_steps=later_steps)
    return change or planned


def keep_order(tx: Transaction, planned: Plan | Rejection) -> Plan | Rejection:
    """Reject the plan of a filter if it would run a job that may have been overtaken."""
    if isinstance(planned, Rejection):
        return planned
    overtaken = _overtaken(tx, planned, by_filter=True)
    return _skipped_for_order(overtaken[0]) if overtaken else planned


def refused_for_order(tx: Transaction, jobs: list[Job]) -> dict[int, Rejection]:
    """Return a rejection for each of a filter's jobs that may have been overtaken."""
    overtaken = overtaken_jobs.among(tx, jobs, by_filter=True)
    return {job.number: _skipped_for_order(job) for job in overtaken}


def _overtaken(tx: Transaction, planned: Plan, *, by_filter: bool) -> list[Job]:
    """Return the overtaken jobs that a plan runs again, or deletes in order to add them again."""
    done = {step.number for step in planned.done}
    jobs = [job for reset in planned.resets for job in (*reset.jobs, *reset.removed)]
    repeated = [job for job in jobs if job.number not in done]
    return overtaken_jobs.among(tx, repeated, by_filter=by_filter)


def _skipped_for_order(job: Job) -> Rejection:
    problem = overtaken_jobs.problem(job.group_id, by_filter=True)
    remedy = overtaken_jobs.FILTER_REMEDY
    return rejections.retry_needs_force(job, overtaken_jobs.CAUSE, problem, remedy)


def _check(tx: Transaction, command: RetryJob | RetryFlow, planned: Plan) -> Rejection | None:
    jobs = [job for reset in planned.chosen for job in reset.jobs]
    if not jobs:
        return None
    ref = command.ref if isinstance(command, RetryJob) else command.flow
    removed = [job for reset in planned.chosen for job in reset.removed]
    named = next((job for job in (*jobs, *removed) if job.number == ref.number), None)
    named = named or tx.load(ref) or jobs[0]
    if isinstance(command, RetryJob) and named.state is State.COMPLETED:
        asks_to_repeat = command.restart or command.if_state == State.COMPLETED
        if not asks_to_repeat:
            problem = "has completed, so a retry would repeat its work"
            return rejections.retry_needs_force(named, "completed", problem)
    if names := retry_plans.later_steps(tx, planned):
        problem = (
            f"cannot resume safely, because these steps ran after the failure and may have undone earlier ones: "
            f"{', '.join(names)}. To start afresh, use `anvilmq job retry ID --restart` on the job that ran them"
        )
        return rejections.retry_needs_force(named, "later_steps", problem)
    if planned.incomplete_parents:
        parent = planned.incomplete_parents[0]
        return rejections.retry_needs_force(parent, "failed_child", _WITHOUT_CHILD)
    return None


def refused_parents(tx: Transaction, jobs: list[Job]) -> dict[int, Rejection]:
    """Return a rejection for each parent that a filter would retry without a child that it needs.

    Leaving out a parent can in turn leave its own parent without a child.
    """
    refused: dict[int, Rejection] = {}
    while parents := retry_plans.incomplete_parents(tx, jobs, {job.number for job in jobs}):
        refused |= {parent.number: _skipped(parent) for parent in parents}
        jobs = [job for job in jobs if job.number not in refused]
    return refused


def _skipped(parent: Job) -> Rejection:
    # A filter cannot be forced.
    remedy = "name it by its ID"
    return rejections.retry_needs_force(parent, "failed_child", _WITHOUT_CHILD, remedy)
