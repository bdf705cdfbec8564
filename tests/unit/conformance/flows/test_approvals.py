"""Listing and deciding approvals, and the record of who decided."""

import json

import pytest
from msgspec.structs import replace

from anvilmq_broker.domain import filters
from anvilmq_broker.domain.messages.approvals import (
    DecideApproval,
    Decided,
    Decision,
    ListApprovals,
)
from anvilmq_broker.domain.messages.checkpoints import SendSignal
from anvilmq_broker.domain.messages.flows import (
    CancelFlow,
    GetFlow,
    GetFlows,
    ListFlows,
    MergeFlow,
    RetryFlow,
)
from anvilmq_broker.domain.messages.jobs import CancelJob, RetryJob
from anvilmq_broker.domain.state import State
from anvilmq_broker.engine.metrics import scheduler_metrics
from tests.support import bundles
from tests.support.graphs import add_graph, compiled_nodes, step, store_template
from tests.support.rules import rule

pytestmark = [pytest.mark.usefixtures("consistent_store"), rule("9.7")]


def release(store, plan=None):
    graph = add_graph(
        store,
        step("plan"),
        step("approve", "plan", signal=60_000),
        step("deploy", data={"version": "1.2", "note": "$(steps.approve.result)"}),
        step("alert", "approve", run_if="failed"),
    )
    graph.complete("plan", plan)
    return graph


def gates(store, count=1, queue=bundles.QUEUE):
    names = [f"gate-{index}" for index in range(count)]
    return add_graph(
        store,
        *(step(name, signal=0) for name in names),
        step("deploy", *names, job={"queue": queue}),
    )


def waiting(store, **options):
    return [
        (one.root.number, one.step.node.key)
        for one in store.query(ListApprovals(**options)).approvals
    ]


def decision(graph):
    return next(
        child.decision
        for child in graph.store.query(GetFlow(graph.ref)).root.children
        if child.job.is_control_node
    )


def decide(graph, approved, token_name="ops", **options):
    return graph.store.send(
        DecideApproval(graph.ref, "approve", approved, token_name=token_name, **options)
    )


def test_an_approval_shows_the_results_before_it_and_the_payloads_after_it(store):
    release(store, {"changes": 3})
    (approval,) = store.query(ListApprovals(include_data=True)).approvals
    assert [(one.name, json.loads(one.data)) for one in approval.inputs] == [
        ("plan", {"changes": 3})
    ]
    payload = {"version": "1.2", "note": "$(steps.approve.result)"}
    assert [(one.name, json.loads(one.data)) for one in approval.next_steps] == [
        ("deploy", payload)
    ]


def test_a_metric_counts_the_waiting_approvals_of_each_queue(store):
    def reported():
        families = {
            family.name: family
            for family in scheduler_metrics.snapshot(
                store.store, scheduler_metrics.SchedulerLabels()
            )
        }
        return {
            tuple(sample.labels): sample.value
            for sample in families["anvilmq_approvals_waiting"].samples
        }

    graph = release(store)
    gates(store, 2, "bank")
    assert reported() == {(bundles.QUEUE,): 1, ("bank",): 2}
    decide(graph, approved=True)
    assert reported() == {("bank",): 2}


def test_large_data_and_the_data_of_other_queues_are_omitted(store):
    steps = (
        step("plan"),
        step("approve", "plan", signal=0),
        step("pay", "approve", data=1, job={"queue": "bank"}),
    )
    add_graph(store, *steps).complete("plan", "x" * 70_000)
    (approval,) = store.query(ListApprovals(include_data=True, allowed=[bundles.QUEUE])).approvals
    assert [(one.name, one.data) for one in (*approval.inputs, *approval.next_steps)] == [
        ("plan", None),
        ("pay", None),
    ]


def test_only_started_and_undecided_steps_are_listed(store):
    loop = add_graph(
        store, step("each", for_each=[1], job={"queue": "other"}), step("later", "each", signal=0)
    )
    first, second, cancelled = gates(store, 2), gates(store, queue="bank"), gates(store)
    store.send(CancelFlow(cancelled.ref))
    a, b = first.ref.number, second.ref.number
    assert waiting(store) == [(b, "gate-0"), (a, "gate-1"), (a, "gate-0")]
    assert (
        waiting(store, queue="bank")
        == waiting(store, allowed=["b*"])
        == waiting(store, ref=second.ref)
        == [(b, "gate-0")]
    )
    assert (waiting(store, ref=first["gate-1"]), waiting(store, ref=loop.ref)) == (
        [(a, "gate-1")],
        [],
    )
    listed = store.query(ListFlows(awaiting_approval=True)).jobs
    assert [(root.number, root.waiting_approvals) for root in listed] == [(b, 1), (a, 2)]
    second.signal("gate-0")
    assert [root.waiting_approvals for root in store.query(ListFlows()).jobs] == [0, 0, 2, 0]
    assert store.query(GetFlows([first.ref])).flows[0].root.waiting_approvals == 2


@pytest.mark.parametrize(
    "options", [{"limit": 150}, {"include_data": True}, {"queue": "bank"}], ids=str
)
def test_pages_cover_every_approval_once(store, options, monkeypatch):
    monkeypatch.setattr(filters, "MAX_SCANNED_ROWS", 200)
    flows = [gates(store, queue="bank"), gates(store, 250), gates(store)]
    seen, page = [], store.query(ListApprovals(**options))
    while seen.extend(one.step.number for one in page.approvals) or page.next:
        page = store.query(ListApprovals(after=page.next, **options))
    assert len(seen) == len(set(seen)) == (1 if "queue" in options else 252)
    roots = store.query(ListFlows(awaiting_approval=True)).jobs
    assert [root.number for root in roots] == [flow.ref.number for flow in reversed(flows)]


@pytest.mark.parametrize("approved", [True, False])
def test_the_first_decision_wins_and_is_recorded(store, approved):
    graph = release(store)
    first = decide(graph, approved, value=b'"go"', reason="too risky")
    assert first == Decided(Decision(approved, "ops", graph.job("approve").finished_at_ms))
    assert decide(graph, approved, "other", value=b'"go"') == Decided(first.decision, existing=True)
    opposite = decide(graph, not approved, "other")
    assert opposite.reason == "JOB_STATE"
    assert (
        f"was already {'approved' if approved else 'rejected'} by 'ops' at 20" in opposite.message
    )
    assert decision(graph) == first.decision
    if approved:
        assert decide(graph, approved, value=b'"stop"').reason == "SIGNAL_EXISTS"
        assert graph.complete("deploy")["note"] == "go"
    else:
        graph.complete("alert")
        assert graph.job("").finish_message == "step 'approve' was rejected: too risky"


def test_rejected_step_is_called_rejected_but_its_state_is_cancelled(store):
    graph = add_graph(
        store,
        step("approve", signal=60_000),
        step("deploy", "approve"),
        step("alert", run_if="failed", data={"state": "$(steps.approve.state)"}),
    )
    decide(graph, False)
    assert graph.complete("alert") == {"state": "cancelled"}
    assert graph.job("deploy").finish_message == "skipped because step 'approve' was rejected"
    assert graph.job("").finish_message == "step 'approve' was rejected"


def test_signalling_or_cancelling_the_step_is_a_decision_but_cancelling_the_flow_is_not(store):
    signalled, cancelled, abandoned = gates(store), gates(store), gates(store)
    store.send(SendSignal(signalled.ref, "gate-0", b"true", token_name="a"))
    store.send(CancelJob(cancelled["gate-0"], token_name="b"))
    store.send(CancelJob(abandoned.ref, token_name="c"))
    assert [(one.approved, one.token_name) for one in map(decision, (signalled, cancelled))] == [
        (True, "a"),
        (False, "b"),
    ]
    assert decision(abandoned) is None
    assert "no longer waiting" in store.send(DecideApproval(abandoned.ref, "gate-0", True)).message


def test_an_early_approval_keeps_the_time_at_which_it_was_given(store):
    graph = add_graph(store, step("plan"), step("approve", "plan", signal=0))
    early = decide(graph, True).decision
    store.clock.advance(5_000)
    graph.complete("plan")
    assert (decision(graph), graph.job("approve").finished_at_ms) == (early, early.at_ms + 5_000)


def test_a_retry_deletes_the_decision_and_a_stale_one_is_refused(store):
    graph = release(store)
    seen_at_ms = graph.job("approve").started_at_ms
    decide(graph, False)
    graph.complete("alert")
    store.clock.advance(1)
    store.send(RetryFlow(graph.ref))
    assert (decision(graph), waiting(store)) == (None, [(graph.ref.number, "approve")])
    store.send(RetryJob(graph["plan"]))
    for _ in range(2):
        assert "review it again" in decide(graph, True, if_started_at_ms=seen_at_ms).message
        if graph.job("plan").state is State.WAITING:
            graph.complete("plan")
    assert decide(
        graph, True, if_started_at_ms=graph.job("approve").started_at_ms
    ).decision.approved


def test_a_step_is_decided_by_its_id_alone_and_other_steps_are_refused(store):
    graph = release(store)
    for ref, name in (
        (graph.ref, "deploy"),
        (graph.ref, ""),
        (graph["deploy"], ""),
        (graph["approve"], "other"),
    ):
        refusal = store.send(DecideApproval(ref, name, False))
        assert (refusal.reason, refusal.field) == ("INVALID_FIELD", "step")
    assert store.send(DecideApproval(graph["approve"], "", True)).decision.approved


def test_a_loop_counts_the_items_that_the_tree_omits(store):
    graph = add_graph(store, step("each", for_each=[1, 2, 3, 4], parallelism=1))
    graph.complete("each")
    graph.fail("each")
    (loop,) = store.query(GetFlow(graph.ref, depth=2)).root.children
    assert loop.item_counts == dict.fromkeys(
        [State.COMPLETED, State.FAILED, State.WAITING, State.WAITING_CHILDREN], 1
    )


def test_a_nested_approval_has_a_path_and_an_item(store):
    store_template(store, "region", step("approve", signal=0), step("deploy", "approve"))
    graph = add_graph(store, step("each", template="region", for_each=["eu", "us"]))
    listed = store.query(ListApprovals()).approvals
    assert [(one.path, one.item) for one in listed] == [
        ("each.1.approve", '"us"'),
        ("each.0.approve", '"eu"'),
    ]
    for path in ("approve", "each.2.approve", "each.0.deploy"):
        assert store.send(DecideApproval(graph.ref, path, True)).field == "step"
    assert store.send(DecideApproval(graph.ref, "each.0.approve", True)).decision.approved
    assert store.query(ListFlows(awaiting_approval=True)).jobs[0].waiting_approvals == 1


def test_an_approval_in_a_called_graph_belongs_to_that_graphs_queue(store):
    graph = add_graph(store, step("caller"), labels={"private": "note"})
    root, *steps = compiled_nodes(
        step("approve", signal=0), step("pay", "approve", job={"queue": "bank"})
    )
    lease = bundles.lease(graph.start("caller"))
    store.send(MergeFlow([replace(root, key="payment"), *steps], lease=lease, call=True))
    (approval,) = store.query(ListApprovals(allowed=["bank"])).approvals
    assert (approval.path, approval.root.labels) == ("caller.payment.approve", {})
    for command in (
        DecideApproval(graph.ref, approval.path, False),
        SendSignal(graph.ref, "approve", b"1"),
    ):
        assert store.send(replace(command, allowed=[bundles.QUEUE])).reason == "SCOPE_MISSING"
    assert store.send(DecideApproval(graph.ref, approval.path, True)).decision.approved


@pytest.mark.parametrize("value", [b"false", b" false\n"])
def test_false_does_not_approve_a_step(store, value):
    root = gates(store).ref
    rejection = store.send(SendSignal(root, "gate-0", value))
    assert rejection.field == "value"
    assert rejection.message == "value: false would approve the step; reject the step instead"
    assert store.send(DecideApproval(root, "gate-0", True, value=value)).field == "value"
    assert store.claim() == []
    store.send(SendSignal(root, "gate-0", b'{"value": false}'))
    assert len(store.claim()) == 1
