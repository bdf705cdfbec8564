"""Pauses the time limit (the clock) of a graph's clean-up while it only waits for concurrency slots
(rule 9.11).

A clean-up step can run a template that limits its concurrent runs, so the nested run may have to
wait for a slot. `note_waiter` then marks the flow. Each time that nodes of a marked flow advance,
`review` pauses or resumes its clocks. The mark is removed when no clean-up is waiting any more.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator
from typing import Final

import msgspec
from msgspec.structs import replace

from anvilmq_broker.domain.flows import cleanup, graph
from anvilmq_broker.domain.jobs.job import CLEANING, CLEANUP, HELD, OWNER, UNRESOLVED, Job
from anvilmq_broker.domain.state import State
from anvilmq_broker.store import schema, sql
from anvilmq_broker.store.handlers.changes import saving
from anvilmq_broker.store.protocol import Effect, Expires
from anvilmq_broker.store.rows import graph_rows
from anvilmq_broker.store.transaction import Transaction

_UNOPENED: Final = OWNER | UNRESOLVED


class _Node(msgspec.Struct, frozen=True):
    """The part of an unfinished job that shows whether it is running or waiting."""

    number: int
    state: int
    graph_flags: int
    has_started: bool
    has_timer: bool

    @property
    def awaits_slot(self) -> bool:
        """Whether this is a graph that is waiting for a slot.

        No flag records that wait. A graph that has not started gets a timer to limit its wait for a
        slot, so the timer is taken as the sign that it is waiting.
        """
        is_unstarted_graph = (self.graph_flags & _UNOPENED) == _UNOPENED
        return is_unstarted_graph and self.has_timer


_Children = defaultdict[int, list[_Node]]


def note_waiter(tx: Transaction, job: Job) -> None:
    """Mark the flow of `job`, a graph that has begun to wait for a slot, for `review` to check.

    A top-level graph (level 1) is ignored, because it cannot be part of another graph's clean-up.
    """
    if job.flow is not None and job.level > 1:
        tx.staged.waiting_cleanups[job.flow.number] = True


def review(tx: Transaction, jobs: Iterable[Job]) -> list[Effect]:
    """Pause or resume the clean-up clocks of these jobs' flows, if `note_waiter` marked them."""
    staged = tx.staged.waiting_cleanups
    cached = tx.cache.waiting_cleanups
    if not staged and not cached:
        return []
    effects: list[Effect] = []
    for flow in sorted({job.flow.number for job in jobs if job.flow}):
        # This transaction's changes override the committed state.
        may_be_waiting = staged.get(flow, flow in cached)
        if may_be_waiting:
            effects += _review_flow(tx, flow)
    return effects


def _review_flow(tx: Transaction, flow: int) -> list[Effect]:
    """Pause the clock of each clean-up in a flow that only waits for slots. Resume the others.

    This also records whether the flow still has such a waiter, and so needs further reviews.
    """
    rows = sql.unfinished_nodes_of_flow(tx.db, flow)
    tx.staged.graph_work += len(rows) // graph_rows.ROWS_PER_UNIT
    children: _Children = defaultdict(list)
    cleaning = []
    for row in sorted(rows, key=lambda row: row.id):
        graph_flags = row.traits >> schema.GRAPH_SHIFT
        node = _Node(
            row.id,
            row.state,
            graph_flags,
            has_started=bool(row.started_at),
            has_timer=bool(row.expires_at),
        )
        if row.parent_id is not None:
            children[row.parent_id].append(node)
        if node.graph_flags & CLEANING:
            cleaning.append(row.id)
    effects: list[Effect] = []
    has_waiters = False
    for owner in cleaning:
        steps = [step for step in children[owner] if step.graph_flags & CLEANUP]
        nodes = list(_with_descendants(steps, children))
        waiters = [node.number for node in nodes if node.awaits_slot]
        is_working = any(_is_working(node, children) for node in nodes)
        blocking_waiters = [] if is_working else waiters
        effects += _set_clock(tx, owner, blocking_waiters)
        if waiters:
            has_waiters = True
    tx.staged.waiting_cleanups[flow] = has_waiters
    return effects


def _with_descendants(nodes: list[_Node], children: _Children) -> Iterator[_Node]:
    for node in nodes:
        yield node
        yield from _with_descendants(children[node.number], children)


def _is_working(node: _Node, children: _Children) -> bool:
    """Return whether a node is running or free to run, rather than waiting for other nodes.

    `children` has the unfinished children of each node.
    """
    if node.state == State.ACTIVE:
        return True
    if children[node.number]:
        return False
    if node.has_started:
        return True  # For example, an approval that is waiting for its signal.
    is_held_back_by_graph = node.graph_flags & HELD
    return not is_held_back_by_graph


def _set_clock(tx: Transaction, number: int, waiters: list[int]) -> list[Effect]:
    """Pause a graph's clean-up clock if there are `waiters`, and resume it if there are none.

    `waiters` are the nested runs that the clean-up is blocked on, because they are waiting for
    slots.
    """
    # `left_ms` is the clean-up's remaining time, and is stored only while the clock is paused.
    # `pause_left_ms` is how much longer the clock may spend paused, over all of its pauses.
    ((left_ms, pause_left_ms),) = sql.get_cleanup_clock(tx.db, number)
    is_paused = left_ms is not None
    should_be_paused = bool(waiters)
    if is_paused == should_be_paused:
        return []
    (owner,) = tx.load_many([number])
    clock = cleanup.Clock(owner.expires_at_ms, left_ms, pause_left_ms)
    if should_be_paused:
        # The clock may pause for as long as the first waiter may wait for its slot.
        (first_waiter,) = graph_rows.definitions(tx.db, waiters[:1]).values()
        limit = graph.step_of(first_waiter).concurrency
        clock = clock.paused(limit.wait_ms(is_nested=True) if limit else 0, tx.now_ms)
    else:
        clock = clock.resumed(tx.now_ms)
    sql.set_cleanup_clock(tx.db, number, clock.left_ms, clock.pause_left_ms)
    saving.save_without_events(tx, [(owner, replace(owner, expires_at_ms=clock.expires_at_ms))])
    return [Expires(number, clock.expires_at_ms)]
