"""Records the children that a handler calls (rule 10.5).

A durable handler *calls* a child by adding it and awaiting its result. An ordinary parent waits in
the `waiting_children` state, but a caller does not, because that state would let the next job in
its group start. The caller is suspended instead, and `suspensions.wake_callers` wakes it.
"""

from __future__ import annotations

from collections.abc import Sequence

from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.jobs.job import Job
from anvilmq_broker.domain.messages.checkpoints import Checkpoint, Kind
from anvilmq_broker.domain.messages.common import JobRef
from anvilmq_broker.domain.messages.flows import NewNode
from anvilmq_broker.store.handlers.common import deadlocks, subtrees
from anvilmq_broker.store.handlers.durable.ledger import Ledger
from anvilmq_broker.store.rows import checkpoint_rows
from anvilmq_broker.store.transaction import Transaction


def check(tx: Transaction, caller: Job, nodes: Sequence[NewNode]) -> Rejection | None:
    """Return a rejection if the calls would deadlock, or exceed the caller's checkpoint limit."""
    if (rejection := deadlocks.check(tx, caller, nodes)) is not None:
        return rejection
    added = [Checkpoint(Kind.CALL, node.key) for node in nodes if node.parent < 0]
    return Ledger(tx, [caller.number]).check(caller.number, added)


def record(tx: Transaction, caller: Job, children: dict[str, JobRef]) -> None:
    """Turn children that have just been added into calls."""
    edges = [(caller.number, child.number, 0) for child in children.values()]
    tx.db.run_rows("set_edges_held", edges)
    ledger = Ledger(tx, [caller.number])
    ledger.add(
        caller.number, [Checkpoint(Kind.CALL, key, child=child) for key, child in children.items()]
    )
    ledger.write()


def called_jobs(tx: Transaction, job: Job) -> list[Job]:
    """Return the jobs that a durable handler has called, with their descendants.

    Restarting the handler's job deletes these jobs (rule 10.6).
    """
    # Each call has a checkpoint that names the child job. The saved results of steps are not
    # needed.
    checkpoints = checkpoint_rows.load(tx.db, [job.number], steps=False)[job.number]
    children = tx.load_many(
        [checkpoint.child.number for checkpoint in checkpoints if checkpoint.child]
    )
    called: list[Job] = []
    while children:
        trees = subtrees.load(tx, children)
        called += trees.jobs
        # A load is limited in size, so it may cover only the first few children. `tops` lists those
        # children, and the next round loads the rest.
        children = children[len(trees.tops) :]
    return called
