"""Moves graphs forward after the changes that a handler made, within a budget for each transaction.

Handlers only note which nodes may be able to proceed. Examining a node reads everything from the
rows, so it is safe to examine one late, or more than once. Nodes that do not fit in the budget are
left to a deferred task.
"""

from typing import Final

from anvilmq_broker.domain.messages.common import Done
from anvilmq_broker.store import sql
from anvilmq_broker.store.deferred_work import AdvanceGraphs
from anvilmq_broker.store.handlers.changes import damage
from anvilmq_broker.store.handlers.graphs import slots
from anvilmq_broker.store.handlers.graphs.waves import Wave
from anvilmq_broker.store.protocol import Applied, Effect
from anvilmq_broker.store.rows.graph_rows import ROWS_PER_UNIT
from anvilmq_broker.store.transaction import Transaction

BUDGET: Final = 400
"""Units of work per transaction, and again per deferred task. See `graph_rows` for the unit."""
_WAVE_UNITS: Final = 8
"""The cost of a wave's statements. It limits how far one transaction follows a chain of skipped
steps.
"""
_MAX_CANDIDATES: Final = 1_000


def advance(tx: Transaction) -> list[Effect]:
    """Examine the noted nodes, and then the nodes that those unblock."""
    staged, effects = tx.staged, list[Effect]()
    while True:
        if staged.ended_watches:
            slots.release_finished(tx)
        if staged.finished_steps:
            staged.graph_nodes.update(
                row[0] for row in sql.graph_dependents(tx.db, staged.finished_steps)
            )
            staged.finished_steps = []
        if not staged.graph_nodes:
            return effects
        if staged.graph_work >= BUDGET:
            staged.deferred = staged.deferred.add(tx.db, AdvanceGraphs(sorted(staged.graph_nodes)))
            staged.graph_nodes = set()
            return effects
        if numbers := _take_ready(tx):
            effects += _run_wave(tx, numbers)
        staged.graph_work += _WAVE_UNITS


def resume(tx: Transaction, step: AdvanceGraphs) -> Applied:
    """Continue with the nodes of a deferred task, and of the steps after it while they fit."""
    staged = tx.staged
    staged.graph_nodes.update(step.nodes)
    for step_id, following in staged.deferred.by_id.items():
        if len(staged.graph_nodes) >= BUDGET or not isinstance(following, AdvanceGraphs):
            break
        staged.deferred, _ = staged.deferred.take(tx.db, step_id)
        staged.graph_nodes.update(following.nodes)
    staged.graph_work = 0
    return Applied(Done(), advance(tx))


def _run_wave(tx: Transaction, numbers: list[int]) -> list[Effect]:
    def run() -> list[Effect]:
        return Wave(tx, numbers, BUDGET - tx.staged.graph_work).run()

    effects = tx.contain(run) if tx.is_isolating else run()
    return damage.set_aside(tx, numbers[0], effects) if isinstance(effects, Exception) else effects


def _take_ready(tx: Transaction) -> list[int]:
    """Remove the oldest noted nodes, and return those that are ready and fit in the budget."""
    staged = tx.staged
    candidates = sorted(staged.graph_nodes)[:_MAX_CANDIDATES]
    staged.graph_nodes.difference_update(candidates)
    staged.graph_work += len(candidates) // ROWS_PER_UNIT
    numbers: list[int] = []
    units = 0
    for number, weight, children in sorted(sql.ready_graph_nodes(tx.db, candidates)):
        if numbers and (tx.is_isolating or staged.graph_work + units >= BUDGET):
            staged.graph_nodes.add(number)
        else:
            numbers.append(number)
            units += weight + children // ROWS_PER_UNIT
    # The wave spends its own share on results and items, so that it always gets something done.
    staged.graph_work += units
    return numbers
