"""Adds the decisions of approvals, and the states of a loop's items, to the tree of a graph."""

from collections import Counter, defaultdict
from collections.abc import Iterator

from msgspec.structs import replace

from anvilmq_broker.domain.jobs import view
from anvilmq_broker.domain.messages.flows import FlowTree
from anvilmq_broker.domain.messages.graphs import StepKind
from anvilmq_broker.domain.state import State
from anvilmq_broker.store import sql
from anvilmq_broker.store.db.protocol import Database
from anvilmq_broker.store.rows import approval_rows


def add_to(db: Database, tree: FlowTree, now_ms: int) -> FlowTree:
    """Return the tree with its details. The counts include the items that the tree omits."""
    kinds = {node.job.number: node.step.kind for node in walk(tree) if node.step}
    decisions = approval_rows.decisions(
        db, [number for number, kind in kinds.items() if kind is StepKind.SIGNAL]
    )
    counts = defaultdict[int, Counter[int]](Counter)
    if loops := [number for number, kind in kinds.items() if kind is StepKind.FOR_EACH]:
        for loop, state, run_at in sql.item_states(db, loops):
            counts[loop][int(view.effective_state(State(state), run_at, now_ms))] += 1

    def describe(node: FlowTree) -> FlowTree:
        number, children = node.job.number, [describe(child) for child in node.children]
        return replace(
            node,
            children=children,
            decision=decisions.get(number),
            item_counts=dict(counts[number]),
        )

    return describe(tree) if decisions or counts else tree


def walk(tree: FlowTree) -> Iterator[FlowTree]:
    """Yield every node of a tree, parents first."""
    yield tree
    for child in tree.children:
        yield from walk(child)
