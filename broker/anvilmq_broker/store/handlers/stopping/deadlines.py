"""Names the steps that a graph was waiting for when it reached a time limit (rule 9.11)."""

from collections.abc import Sequence
from typing import Final

from anvilmq_broker.domain.jobs.job import Job, truncate_message
from anvilmq_broker.domain.state import State
from anvilmq_broker.store.handlers.trees.ancestry import Ancestry
from anvilmq_broker.store.transaction import Transaction

_MAX_NAMES: Final = 3


def describe(tx: Transaction, problem: str, descendants: Sequence[Job]) -> str:
    """Return `problem`, followed by the paths of the steps that were in progress.

    Running steps are named if there are any. Otherwise, the message names the steps that were
    waiting for a worker, a delay, an approval or a slot.
    """
    steps = [job for job in descendants if job.state is State.ACTIVE]
    activity = "running"
    if not steps:
        steps = [job for job in descendants if _is_waiting(job)]
        activity = "waiting"
    if not steps:
        return problem
    named = steps[:_MAX_NAMES]
    ancestry = Ancestry(tx, named)
    names = ", ".join(repr(ancestry.path(job.number)) for job in named)
    if len(steps) > len(named):
        names += f" and {len(steps) - len(named)} more"
    subject = f"step {names} was" if len(steps) == 1 else f"steps {names} were"
    return truncate_message(f"{problem} while {subject} {activity}")


def _is_waiting(job: Job) -> bool:
    """Return whether a step is waiting for something other than the steps of its own flow."""
    if job.state in (State.WAITING, State.DELAYED) or job.awaits_slot:
        return True
    # The `pending` count of a control node is one more than its unfinished children, so a node that
    # has started and has none is an approval.
    return job.is_control_node and not job.terminal and job.pending == 1 and bool(job.started_at_ms)
