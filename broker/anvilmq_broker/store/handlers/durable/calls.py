"""Records the children that a handler calls (rule 10.5).

A durable handler *calls* a child by adding it and awaiting its result. An ordinary parent waits in
the `waiting_children` state, but a caller does not, because that state would let the next job in
its group start. The caller is suspended instead, and `suspensions.wake_callers` wakes it.
"""

from collections.abc import Iterator, Sequence

from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.jobs import checkpoints
from anvilmq_broker.domain.jobs.job import Job
from anvilmq_broker.domain.messages.checkpoints import Checkpoint, Details, Kind
from anvilmq_broker.domain.messages.common import JobRef
from anvilmq_broker.domain.messages.flows import NewNode
from anvilmq_broker.domain.state import State
from anvilmq_broker.store import sql
from anvilmq_broker.store.handlers.durable.ledger import Ledger
from anvilmq_broker.store.handlers.groups import deadlocks
from anvilmq_broker.store.handlers.trees import subtrees
from anvilmq_broker.store.rows import checkpoint_rows
from anvilmq_broker.store.transaction import Transaction


def check(tx: Transaction, caller: Job, nodes: Sequence[NewNode]) -> Rejection | None:
    """Return a rejection if the calls would deadlock, or exceed the caller's checkpoint limit."""
    if (rejection := deadlocks.check(tx, caller, nodes)) is not None:
        return rejection
    added = [Checkpoint(Kind.CALL, node.key) for node in nodes if node.parent < 0]
    return Ledger(tx, [caller.number]).check(caller.number, added)


def record(
    tx: Transaction, caller: Job, children: dict[str, JobRef], *, cancel_with_caller: bool
) -> None:
    """Turn children that have just been added into calls."""
    edges = [(caller.number, child.number, 0) for child in children.values()]
    sql.set_edges_held(tx.db, edges)
    ledger = Ledger(tx, [caller.number])
    details = Details(cancel_with_caller=cancel_with_caller)
    ledger.add(
        caller.number,
        [
            Checkpoint(Kind.CALL, key, child=child, details=details)
            for key, child in children.items()
        ],
    )
    ledger.write()


def called_jobs(tx: Transaction, job: Job) -> list[Job]:
    """Return the jobs that a durable handler has called, with their descendants.

    Restarting the handler's job deletes these jobs (rule 10.6).
    """
    # Each call has a checkpoint that names the child job. The saved results of steps are not
    # needed.
    stored = checkpoint_rows.load(tx.db, [job.number], steps=False)[job.number]
    children = [checkpoint.child.number for checkpoint in stored if checkpoint.child]
    return [node for trees in load_subtrees(tx, children) for node in trees.jobs]


def load_subtrees(tx: Transaction, numbers: Sequence[int]) -> Iterator[subtrees.Subtrees]:
    """Yield called jobs and their descendants, in batches that are loaded one at a time."""
    while children := tx.load_many(numbers):
        trees = subtrees.load(tx, children)
        yield trees
        # A load is limited in size, so it may cover only the first few children. `tops` lists those
        # children, and the next round loads the rest.
        numbers = [child.number for child in children[len(trees.tops) :]]


def abandon(tx: Transaction, callers: Sequence[int]) -> list[int]:
    """Mark the unfinished calls of cancelled jobs, so that a retry resumes them. Return the numbers
    of the jobs that they called.
    """
    by_caller = checkpoint_rows.load(tx.db, callers, steps=False, finished_calls=False)
    marked = []
    children = []
    for caller, stored in by_caller.items():
        for call in stored:
            # A call that has a turn finished once, and runs again because someone retried it.
            is_awaited = not call.details.turn and not call.details.ended_job
            if call.child and call.details.cancel_with_caller and is_awaited:
                marked.append((caller, checkpoints.with_details(call, ended_job=True)))
                children.append(call.child.number)
    checkpoint_rows.put(tx.db, marked)
    return children


def without_inner_calls(trees: subtrees.Subtrees) -> list[Job]:
    """Return the jobs of the trees, except for calls inside them and their descendants."""
    tops = {job.number for job in trees.tops}
    kept: dict[int, Job] = {}
    for job in trees.jobs:
        if job.number in tops or (trees.parents[job.number] in kept and not job.called):
            kept[job.number] = job
    return list(kept.values())


def find_stopping(tx: Transaction, callers: Sequence[Job]) -> Job | None:
    """Return a job under these callers that was cancelled together with its caller, and that has
    not stopped yet.
    """
    cancelled = [job.number for job in callers if job.durable and job.state is State.CANCELLED]
    by_caller = checkpoint_rows.load(tx.db, cancelled, steps=False)
    awaited = [
        call.child.number
        for stored in by_caller.values()
        for call in stored
        if call.child and not call.details.turn
    ]
    for trees in load_subtrees(tx, awaited):
        for job in trees.jobs:
            if not job.terminal and (job.cancel_requested or job.compensating):
                return job
    return None
