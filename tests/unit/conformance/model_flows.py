"""Extends the state machine in model.py with flows, retries and deletions."""

from typing import Any, Final

from hypothesis import strategies as st
from hypothesis.stateful import precondition, rule

from anvilmq_broker.domain.messages.admin import BulkAction, BulkBatch, UpdateJob
from anvilmq_broker.domain.messages.attempts import Settlement
from anvilmq_broker.domain.messages.common import JobRef
from anvilmq_broker.domain.messages.flows import (
    AddedFlows,
    AddFlows,
    CancelFlow,
    FlowKey,
    GetChildren,
    GetFlow,
    GetFlows,
    ListFlows,
    MergedFlow,
    MergeFlow,
    NewNode,
    RetryFlow,
)
from anvilmq_broker.domain.messages.jobs import CancelJob, DeleteJob, JobFilter, RetryJob
from anvilmq_broker.domain.state import State
from anvilmq_broker.store import protocol
from tests.support import bundles
from tests.unit.conformance.model import SKEWED, StoreMachine, more, new_jobs

KEYS: Final = ("x", "y", "z", "w")
tree_jobs = st.one_of(
    new_jobs, st.builds(bundles.new_job, queue=SKEWED["queue"], name=SKEWED["name"])
)


@st.composite
def trees(draw: st.DrawFn, max_nodes: int = 5, tops: int = 1) -> list[NewNode]:
    """Generate nodes with unique sibling keys. The first `tops` nodes have no parent."""
    nodes: list[NewNode] = []
    for place in range(draw(st.integers(1, max_nodes))):
        parent = (
            -1
            if place < tops
            else draw(st.integers(max(-1 if tops > 1 else 0, place - 3), place - 1))
        )
        taken = {node.key for node in nodes if node.parent == parent}
        key = draw(st.sampled_from([key for key in KEYS if key not in taken] or [f"n{place}"]))
        job = draw(tree_jobs)
        nodes.append(NewNode(job, parent, key, draw(st.sampled_from([1, 2, 2, 3, 4]))))
    return in_order(nodes)


def in_order(nodes: list[NewNode]) -> list[NewNode]:
    """Sort the nodes into depth-first order, as the gateway does."""
    result: list[NewNode] = []

    def put(place: int, parent: int) -> None:
        new = len(result)
        node = nodes[place]
        result.append(NewNode(node.job, parent, node.key, node.on_failure))
        for child, other in enumerate(nodes):
            if other.parent == place:
                put(child, new)

    for place, node in enumerate(nodes):
        if node.parent < 0:
            put(place, -1)
    return result


BULK_STATES = {
    BulkAction.RETRY: [State.COMPLETED, State.FAILED, State.CANCELLED],
    BulkAction.PROMOTE: [State.DELAYED],
    BulkAction.CANCEL: [State.WAITING, State.ACTIVE],
    BulkAction.DELETE: [State.WAITING, State.WAITING_CHILDREN, State.FAILED],
}


class FlowMachine(StoreMachine):
    def __init__(self) -> None:
        super().__init__()
        self._flows: list[JobRef] = []

    @rule(flows=st.lists(trees(), min_size=1, max_size=2), more=more)
    def add_flows(self, flows: list[list[NewNode]], more: bool) -> None:
        self._send(AddFlows(flows), more)

    @rule(nodes=trees(max_nodes=3, tops=2), place=st.fixed_dictionaries(SKEWED), more=more)
    def merge_by_key(self, nodes: list[NewNode], place: dict[str, str], more: bool) -> None:
        self._send(MergeFlow(nodes, FlowKey(**place)), more)

    @precondition(lambda self: self._deliveries)
    @rule(data=st.data(), nodes=trees(max_nodes=2), more=more)
    def merge_by_lease(self, data: st.DataObject, nodes: list[NewNode], more: bool) -> None:
        self._send(MergeFlow(nodes, lease=self._lease(data)), more)

    @precondition(lambda self: self._flows)
    @rule(data=st.data(), reset=st.booleans(), more=more)
    def repair_flow(self, data: st.DataObject, reset: bool, more: bool) -> None:
        flow = data.draw(st.sampled_from(self._flows[::-1]))
        if data.draw(st.booleans()):
            self._send(CancelFlow(flow, "why"), more)
        else:
            self._send(RetryFlow(flow, reset), more)

    @precondition(lambda self: self._jobs)
    @rule(
        data=st.data(),
        priority=st.integers(0, 2),
        delay_ms=st.sampled_from([None, 0, 50]),
        more=more,
    )
    def edit(self, data: st.DataObject, priority: int, delay_ms: int | None, more: bool) -> None:
        lifo = data.draw(st.booleans())
        self._send(
            UpdateJob(self._job(data), priority=priority, lifo=lifo, delay_ms=delay_ms), more
        )

    @precondition(lambda self: self._jobs)
    @rule(action=st.sampled_from(list(BULK_STATES)), limit=st.integers(1, 5), more=more)
    def act_by_filter(self, action: BulkAction, limit: int, more: bool) -> None:
        self._send(BulkBatch(action, JobFilter(states=BULK_STATES[action]), limit), more)

    @precondition(lambda self: self._jobs)
    @rule(data=st.data(), reset=st.booleans(), more=more)
    def retry(self, data: st.DataObject, reset: bool, more: bool) -> None:
        self._send(RetryJob(self._job(data), reset), more)

    @precondition(lambda self: self._jobs)
    @rule(data=st.data(), force=st.booleans(), allow_missing=st.booleans(), more=more)
    def delete(self, data: st.DataObject, force: bool, allow_missing: bool, more: bool) -> None:
        self._send(DeleteJob(self._job(data), force, allow_missing), more)

    @precondition(lambda self: self._jobs)
    @rule(data=st.data(), more=more)
    def cancel_with_descendants(self, data: st.DataObject, more: bool) -> None:
        self._send(CancelJob(self._job(data), "all", cascade=True), more)

    @precondition(lambda self: self._flows)
    @rule(data=st.data(), limit=st.integers(1, 3), depth=st.integers(1, 3))
    def query_flows(self, data: st.DataObject, limit: int, depth: int) -> None:
        job = self._job(data)
        self._ask(GetFlow(job, limit == 1, depth, limit))
        self._ask(GetFlow(job, limit == 1, node_only=True))
        self._ask(GetFlows(self._flows[-3:]))
        self._ask(GetChildren(job, limit))
        self._ask(ListFlows("a" if limit == 1 else "", limit=limit))

    def _learn(self, seen: list[Any]) -> None:
        super()._learn(seen)
        for one in seen:
            outcome = one.outcome if isinstance(one, protocol.Applied) else None
            if isinstance(outcome, AddedFlows):
                roots = outcome.roots
                self._flows += roots
                self._jobs += [
                    JobRef(root.number + n, root.created_ms) for root in roots for n in range(3)
                ]
            elif isinstance(outcome, MergedFlow):
                self._flows.append(outcome.flow)
                self._jobs += [node for node in outcome.nodes if node is not None]
        del self._jobs[:-30]
        del self._flows[:-6]

    def _settlement(self, data: st.DataObject) -> Settlement:
        if data.draw(st.integers(0, 5)) == 5:
            return bundles.await_children(self._delivery(data))
        return super()._settlement(data)
