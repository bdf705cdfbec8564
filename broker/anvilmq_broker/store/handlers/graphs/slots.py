"""Grants and frees the slots of templates that limit their concurrent runs (rule 9.14).

Each row of the `slots` table is a graph that holds a slot or waits in line for one. A graph keeps
its slot until all of its jobs have finished. To detect that cheaply, the row names one unfinished
job, the *watched* job, which is the graph's own job at first. The graph is checked again only when
its watched job ends.

The limit is read from the template whenever a slot is granted, so edits apply at once. Each row
also stores a copy of the limit, which is used only if the template has been deleted.
"""

from collections.abc import Sequence
from typing import Final

from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.flows import slots
from anvilmq_broker.domain.jobs.job import Job
from anvilmq_broker.domain.messages.graphs import RunLimit
from anvilmq_broker.store import sql
from anvilmq_broker.store.deferred_work import ReviewSlots
from anvilmq_broker.store.handlers.changes import pins
from anvilmq_broker.store.rows.run_limits import CurrentLimits
from anvilmq_broker.store.transaction import Transaction

_WAITERS_PER_READ: Final = 25
_ROWS_PER_REVIEW: Final = 100
_GRANTS_PER_REVIEW: Final = 200
"""A review step ends with the line in which it reaches this number."""


def check_nesting(tx: Transaction, job: Job, limit: RunLimit | None) -> Rejection | None:
    """Reject a nested or called run that needs an outer run's slot, because they could deadlock."""
    if limit is None:
        return None
    enclosing_slots = {slot for _, slot, _ in sql.slots_around(tx.db, job.number)}
    if slots.digest(limit) not in enclosing_slots:
        return None
    message = "it needs the same slot as a run that contains or calls it; give it another concurrency name or key"
    return Rejection("INVALID_FIELD", message)


def take(tx: Transaction, job: Job, limit: RunLimit) -> bool:
    """Request a slot for a graph, and return whether it may start. If not, it waits in line."""
    # None if the graph neither holds a slot nor is in line.
    held = sql.holds_slot(tx.db, job.number)
    if held is not None:
        return bool(held)
    limits = CurrentLimits(tx.db)
    if limits.max_holders(limit.template, limit.limit) is None:
        return True  # The template no longer has a limit.
    slot = slots.digest(limit)
    sql.join_slot_line(tx.db, job.number, slot, limit.template, limit.limit, tx.now_ms)
    tx.staged.run_slot_watches[job.number] = True
    granted = _grant(tx, slot, limits)
    # Any other graphs that got a slot must be examined, so that they start too.
    tx.staged.graph_nodes.update(granted - {job.number})
    return job.number in granted


def has_room(tx: Transaction, slot: str, runs: int, max_holders: int) -> bool:
    """Return whether `runs` more runs could all get a slot now, without overtaking a waiter."""
    if sql.first_slot_waiters(tx.db, slot, 1):
        return False
    holders: int = sql.count_slot_holders(tx.db, slot)
    return holders + runs <= max_holders


def jobs_in_held_slots(tx: Transaction, jobs: Sequence[Job]) -> set[int]:
    """Return the numbers of those jobs that belong to a run that holds a slot."""
    nodes = [job.number for job in jobs if job.flow is not None]
    if not nodes or not tx.has_run_slots:
        return set()
    return {number for (number,) in sql.jobs_in_held_slots(tx.db, nodes)}


def release_finished(tx: Transaction) -> None:
    """Free the slot or place in line of each graph whose watched job was its last to end.

    A graph that holds a slot and still has an unfinished job keeps the slot, and its row watches
    that job instead.
    """
    staged = tx.staged
    ended = sorted(staged.ended_watches)
    staged.ended_watches = set()
    for number in ended:
        staged.run_slot_watches[number] = False
    finished = []
    for graph, holds_slot in sql.slots_watching(tx.db, ended):
        # A graph that is still in line watches its own job. That job ended before any step started,
        # so there is no unfinished job to look for.
        remaining = sql.unfinished_job_of_graph(tx.db, graph) if holds_slot else None
        if remaining is None:
            finished.append(graph)
        else:
            sql.set_slot_watch(tx.db, graph, remaining)
            staged.run_slot_watches[remaining] = True
    release(tx, finished)


def release(tx: Transaction, graphs: Sequence[int]) -> None:
    """Remove graphs from their slots or lines, and grant the freed slots to the next waiters."""
    if not graphs:
        return
    freed = {slot for (slot,) in sql.delete_slots(tx.db, graphs)}
    if freed and tx.staged.pinned:
        # Some finished jobs of these runs were exempt from retention (pinned) while the runs held
        # their slots. Retention may now delete them.
        pinned = {number for (number,) in sql.pinned_jobs_of_graphs(tx.db, graphs)}
        if pinned:
            pins.unpin(tx, sorted(pinned))
    limits = CurrentLimits(tx.db)
    for slot in sorted(freed):
        tx.staged.graph_nodes |= _grant(tx, slot, limits)


def review(tx: Transaction, task: ReviewSlots) -> None:
    """Apply a template's edited limit to one page of waiters, and defer the next page.

    If the template no longer has a limit, its waiters all start. Otherwise they get whatever slots
    are free under the new limit. The waiters can be in many lines, because each concurrency key has
    its own.
    """
    if not tx.has_run_slots:
        return
    rows = sql.slots_page(tx.db, task.after, _ROWS_PER_REVIEW)
    # The position at which the next task continues, or None if this is the last.
    next_after: int | None = None
    if len(rows) == _ROWS_PER_REVIEW:
        next_after, *_ = rows[-1]
    waiters = {
        graph: slot
        for graph, slot, template, holds_slot in rows
        if template == task.template and not holds_slot
    }
    limits = CurrentLimits(tx.db)
    # `max_holders` returns None if the template exists and has no limit. `own_limit` is its
    # fallback for a deleted template. Only None matters here, so the 1 is arbitrary.
    is_limit_removed = bool(waiters) and limits.max_holders(task.template, own_limit=1) is None
    if is_limit_removed:
        # These runs no longer need slots, so take them out of line. If they stayed, they could be
        # stuck behind the runs of other templates that share the line.
        release(tx, list(waiters))
        tx.staged.graph_nodes.update(waiters)  # These nodes are examined and started later.
    else:
        granted: set[int] = set()
        for slot in dict.fromkeys(waiters.values()):
            granted |= _grant(tx, slot, limits)
            if len(granted) >= _GRANTS_PER_REVIEW:
                # The next task repeats this page, to reach its remaining lines.
                next_after = task.after
                break
        tx.staged.graph_nodes |= granted
    if next_after is not None:
        tx.staged.deferred = tx.staged.deferred.add(tx.db, ReviewSlots(task.template, next_after))


def _grant(tx: Transaction, slot: str, limits: CurrentLimits) -> set[int]:
    """Give slots to the first waiters while their templates' limits allow. Return those graphs."""
    holders = sql.count_slot_holders(tx.db, slot)
    granted: set[int] = set()
    while True:
        admitted = []
        for graph, template, own_limit in sql.first_slot_waiters(tx.db, slot, _WAITERS_PER_READ):
            max_holders = limits.max_holders(template, own_limit)
            if max_holders is not None and holders >= max_holders:
                break
            admitted.append(graph)
            holders += 1
        if admitted:
            sql.grant_slots(tx.db, admitted)
        granted.update(admitted)
        if len(admitted) < _WAITERS_PER_READ:
            return granted
