"""Commands that change many flow nodes run a fixed number of statements. On PostgreSQL, each one is
a round trip.
"""

import pytest
from msgspec.structs import replace

from anvilmq_broker.domain.messages.admin import BulkAction, BulkBatch
from anvilmq_broker.domain.messages.attempts import Settle
from anvilmq_broker.domain.messages.flows import (
    AddFlows,
    CancelFlow,
    GetChildren,
    GetFlow,
    GetFlows,
    ListFlows,
    RetryFlow,
)
from anvilmq_broker.domain.messages.jobs import CancelJob, DeleteJob, GetJob, JobFilter, ListJobs
from anvilmq_broker.domain.messages.maintenance import Reap
from anvilmq_broker.domain.state import ChildFailure, State
from tests.support.bundles import QUEUE, fail, lease, policy, ref
from tests.support.graphs import add_graph, step
from tests.support.trees import add_flow, flat, node

MAX_STATEMENTS = 28


@pytest.fixture
def statements(store, monkeypatch):
    """The names of the statements that the store has run."""
    names = []

    def recording(run):
        def record(name, *args, **options):
            names.append(name)
            return run(name, *args, **options)

        return record

    database = store.store.database
    for method in ("run", "run_rows", "run_each", "run_pairs", "insert"):
        monkeypatch.setattr(database, method, recording(getattr(database, method)))
    return names


def workload(store, width, on_failure, grouped):
    """Yield labelled commands that each affect every branch of a new flow."""

    def branch(n):
        options = {"key": f"{width}-{n}", "singleton": n % 2 == 0, "on_failure": on_failure}
        leaf = node(
            "leaf",
            policy=policy(max_stalled=0),
            group_id=f"g{width}-{n}" if grouped else "",
            **options,
        )
        return node(f"branch-{n}", leaf, queue="parents", **options)

    flow = add_flow(store, node("root", *map(branch, range(width)), queue="parents")).ref
    yield "fail", Settle([fail(one, non_retryable=True) for one in store.claim(width)])
    yield "retry flow", RetryFlow(flow)
    yield "cancel flow", CancelFlow(flow)
    yield "retry by filter", BulkBatch(BulkAction.RETRY, JobFilter(states=[State.CANCELLED]))
    yield "stall", Reap(stalled=[lease(one) for one in store.claim(width)])
    store.send(RetryFlow(flow))
    yield "cancel with descendants", CancelJob(flow, cascade=True)
    store.send(RetryFlow(flow))
    yield "cancel by filter", BulkBatch(BulkAction.CANCEL, JobFilter(QUEUE, [State.WAITING]))
    store.send(RetryFlow(flow))
    yield "delete by filter", BulkBatch(BulkAction.DELETE, JobFilter(QUEUE, [State.WAITING]))
    yield "delete", DeleteJob(flow)


@pytest.mark.parametrize("grouped", [False, True])
@pytest.mark.parametrize("on_failure", ChildFailure)
def test_statements_do_not_depend_on_the_size_of_the_flow(store, statements, on_failure, grouped):
    def measure(width):
        measured = {}
        for label, command in workload(store, width, on_failure, grouped):
            first_event = store.store.cache.next_event
            statements.clear()
            store.send(command)
            measured[label] = list(statements)
            assert store.store.cache.next_event - first_event >= width, label
            assert store.store.violations() == [], label
        return measured

    small, large = measure(4), measure(100)
    assert large == small
    assert max(map(len, large.values())) <= MAX_STATEMENTS


def test_flow_queries_run_the_same_statements_for_any_number_of_results(store, statements):
    def measure(width):
        tree = node("root", *(node(f"leaf-{n}") for n in range(width)))
        flows = [add_flow(store, tree).ref for _ in range(width)]
        statements.clear()
        assert len(store.query(GetFlow(flows[0])).root.children) == width
        assert len(store.query(GetChildren(flows[0])).children) == width
        assert len(store.query(GetFlows(flows)).flows) == width
        assert len(store.query(ListFlows(limit=width)).jobs) == width
        return list(statements)

    assert measure(2) == measure(20)


def test_single_node_equals_the_one_in_its_tree_and_is_read_without_the_rest_of_the_flow(
    store, statements
):
    flow = add_graph(store, step("each", for_each=["x", "y"]), finally_steps=[step("undo")])
    for target in [flow.ref, flow["each"], flow["each/1"], flow["undo"]]:
        whole = store.query(GetFlow(target)).root
        statements.clear()
        single = store.query(GetFlow(target, include_source=True, node_only=True)).root
        assert (single.job, single.step, single.children) == (whole.job, whole.step, [])
        assert not {"flow_edges", "flow_states", "graph_infos", "item_states"} & set(statements)


@pytest.mark.parametrize("limits", [{}, {"depth": 1}, {"depth": 2}, {"max_children": 1}])
def test_subtree_equals_the_one_in_its_tree_and_is_read_without_the_rest_of_the_flow(
    store, statements, limits
):
    def outline(tree):
        return tree.job, tree.step, tree.truncated, [outline(child) for child in tree.children]

    flow = add_graph(store, step("each", for_each=["x", "y"]), finally_steps=[step("undo")])
    for target in [flow.ref, flow["each"], flow["each/1"]]:
        whole = store.query(GetFlow(target, **limits)).root
        statements.clear()
        subtree = store.query(GetFlow(target, subtree_only=True, **limits)).root
        assert outline(subtree) == outline(whole)
        assert not {"flow_edges", "flow_states", "graph_infos", "item_states"} & set(statements)


def test_adding_flows_behind_a_backlog_checks_the_ready_queue_once(store, statements):
    tree = node("root", node("a", labels={"l": "v"}), node("b"))
    add_flow(store, tree)
    store.start()
    statements.clear()
    store.batch(*[AddFlows([flat(tree)])] * 5)
    assert statements.count("next_due_by_priority") == 1


@pytest.mark.parametrize("full", [False, True])
def test_page_of_jobs_is_loaded_with_a_few_statements(store, statements, full):
    add_flow(store, node("root", *(node(f"leaf-{n}", data=b"%d" % n) for n in range(99))))
    store.send(Settle([fail(one) for one in store.claim(50)]))
    statements.clear()
    page = store.query(ListJobs(JobFilter(), 100, full=full))
    assert len(statements) <= MAX_STATEMENTS
    assert len(page.jobs) == 100
    assert sum(bool(job.last_error) for job in page.jobs) == 50  # Only listings have this field.
    listed = [replace(job, last_error="") for job in page.jobs]
    assert listed == [store.query(GetJob(ref(job), full=full)).job for job in page.jobs]
