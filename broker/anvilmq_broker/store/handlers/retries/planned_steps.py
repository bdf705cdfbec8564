"""Lists the jobs of a retry's plan for its dry run."""

from typing import Final

from anvilmq_broker.domain.jobs import view
from anvilmq_broker.domain.messages.flows import PlannedStep
from anvilmq_broker.store.handlers.retries.retry_plans import Plan
from anvilmq_broker.store.handlers.trees.ancestry import Ancestry
from anvilmq_broker.store.transaction import Transaction

_MAX_PLANNED_STEPS: Final = 10_000


def describe(tx: Transaction, plan: Plan) -> tuple[list[PlannedStep], bool]:
    """Return the first jobs that a plan resets, deletes or marks as done, and whether there are
    more.
    """
    done = {step.number for step in plan.done}
    removed = {job.number for reset in plan.resets for job in reset.removed}
    markable = {number for reset in plan.chosen for number in reset.markable}
    jobs = sorted(
        (job for reset in plan.resets for job in (*reset.jobs, *reset.removed)),
        key=lambda job: job.number,
    )
    listed = jobs[:_MAX_PLANNED_STEPS]
    ancestry = Ancestry(tx, listed)
    # Sort by the path from the root, so that each item or nested step is listed directly below its
    # parent.
    listed.sort(key=lambda job: [*reversed(ancestry.above(job.number)), job.number])
    steps = [
        PlannedStep(
            job.ref,
            ancestry.path(job.number),
            job.name,
            view.reported_state(job, tx.now_ms),
            is_control_node=job.is_control_node,
            done=job.number in done,
            removed=job.number in removed,
            can_be_done=job.number in markable,
        )
        for job in listed
    ]
    return steps, len(jobs) > len(listed)


def paths_to_run(tx: Transaction, plan: Plan) -> list[str]:
    """Return the paths of steps that run, except graphs and loops whose own steps are listed."""
    steps, _ = describe(tx, plan)
    containers = {step.path.rpartition(".")[0] for step in steps}
    return [
        step.path or step.name
        for step in steps
        if not (step.is_control_node and step.path in containers)
    ]
