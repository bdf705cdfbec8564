"""Refuses a retry that may repeat work or give a wrong result, unless it is forced (rule 1.5)."""

from __future__ import annotations

from typing import Final

from anvilmq_broker.domain import rejections
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.jobs.job import Job
from anvilmq_broker.domain.messages.flows import RetryFlow
from anvilmq_broker.domain.messages.jobs import RetryJob
from anvilmq_broker.domain.state import State
from anvilmq_broker.store.handlers.managing import retry_plans
from anvilmq_broker.store.handlers.managing.retry_plans import Plan
from anvilmq_broker.store.transaction import Transaction

_WITHOUT_CHILD: Final = "would run without the result of the child that failed it. Retry that child first, or their flow"


def plan(tx: Transaction, command: RetryJob | RetryFlow) -> Plan | Rejection:
    """Plan the retry of a job or a flow that a user has named."""
    if isinstance(command, RetryFlow):
        planned = retry_plans.for_flow(tx, command)
    else:
        planned = retry_plans.for_job(tx, command)
    if isinstance(planned, Rejection) or command.force:
        return planned
    return _check(tx, command, planned) or planned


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
