"""Refuses the jobs that would close a cycle of groups whose handlers wait for each other's calls
(rule 10.5).
"""

from collections.abc import Sequence
from typing import Final

from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.flows import flow
from anvilmq_broker.domain.jobs.job import Job
from anvilmq_broker.domain.messages.flows import NewNode
from anvilmq_broker.store import sql
from anvilmq_broker.store.transaction import Transaction

_MAX_LENGTH: Final = 32
"""Longer cycles are left to the health checks, which report the jobs that wait behind them."""

_Group = tuple[int, str]
"""The ID of a queue, and a group in it."""


def check(tx: Transaction, parent: Job, nodes: Sequence[NewNode]) -> Rejection | None:
    """Return a rejection if a job's new descendant could never start while the job waits for it."""
    level = {
        (queue.id, node.job.group_id): index
        for index, node in reversed(list(enumerate(nodes)))
        if node.job.group_id and (queue := tx.find_queue(node.job.queue))
    }
    blocked, visited = _blocked_groups(tx, parent) if level else set(), set(level)
    for length in range(_MAX_LENGTH if blocked else 0):
        if indexes := [level[group] for group in blocked & level.keys()]:
            index = min(indexes)
            cause = "a caller blocks that group while it waits"
            if length:
                cause = "that group is waiting for a call into the caller's group, which would be a deadlock"
            message = (
                f"a call into group {nodes[index].job.group_id!r} would never start, because {cause}; "
                "use another group, or run the work in a step"
            )
            return flow.with_node_path(
                Rejection("INVALID_FIELD", message, "group_id"), nodes, index, "children"
            )
        rows = sql.awaited_groups(tx.db, [(*group, index) for group, index in level.items()])
        if not (
            level := {
                (queue, group): index
                for queue, group, index in rows
                if (queue, group) not in visited
            }
        ):
            break
        visited |= level.keys()
    return None


def _blocked_groups(tx: Transaction, job: Job) -> set[_Group]:
    """Return the groups of a job, and of the jobs that are waiting for it in calls of their own."""
    holders = [job]
    while job.level > 1 and (edges := sql.ancestor_edges(tx.db, [job.number])):
        (parent,) = tx.load_many(
            [next(edge.parent_id for edge in edges if edge.child_id == job.number)]
        )
        if parent.terminal:
            break
        if job.called:
            holders.append(parent)
        job = parent
    return {
        (tx.get_or_create_queue(holder.queue).id, holder.group_id)
        for holder in holders
        if holder.group_id
    }
