"""Adding flows, running parents after their children, and querying flows."""

from collections import Counter

import msgspec
import pytest

from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.jobs import job
from anvilmq_broker.domain.messages.adding import AddJobs
from anvilmq_broker.domain.messages.attempts import ErrorInfo
from anvilmq_broker.domain.messages.common import JobRef, Node
from anvilmq_broker.domain.messages.flows import (
    AddedFlows,
    AddFlows,
    ChildPage,
    GetChildren,
    GetFlow,
    GetFlows,
    ListFlows,
    NewNode,
    RetryFlow,
)
from anvilmq_broker.domain.messages.jobs import GetJob, JobFilter, ListJobs, RetryJob, Wait
from anvilmq_broker.domain.queues import limits
from anvilmq_broker.domain.state import ChildFailure, State, WaitReason
from anvilmq_broker.store import protocol
from tests.support import bundles
from tests.support.bundles import complete, fail, policy, ref, slots
from tests.support.rules import rule
from tests.support.store_driver import StoreDriver, expect_rejection
from tests.support.trees import add_flow, flat, node

SMALL = limits.Limits(max_flow_depth=3, max_flow_nodes=5, max_queue_jobs=7)


@rule("5.1")
def test_large_flow_stores_each_node_at_its_level(store: StoreDriver) -> None:
    leaves = [[node(f"{n}-{k}", name="leaf", priority=1) for k in range(5)] for n in range(14)]
    flow = add_flow(
        store,
        node("root", *(node(f"m{n}", *below, name="middle") for n, below in enumerate(leaves))),
    )
    fields = [
        job.Job.__struct_fields__.index(name)
        for name in ("name", "flow", "level", "pending", "state", "priority")
    ]
    assert Counter(tuple(row[index] for index in fields) for row in store.rows()["jobs"]) == {
        ("root", flow.ref, 1, 14, State.WAITING_CHILDREN, 0): 1,
        ("middle", flow.ref, 2, 5, State.WAITING_CHILDREN, 0): 14,
        ("leaf", flow.ref, 3, 0, State.WAITING, 1): 70,
    }
    for name, jobs in (("leaf", 70), ("middle", 14), ("root", 1)):
        running = store.claim(100)
        assert [delivery.name for delivery in running] == [name] * jobs
        store.settle(*map(complete, running))


@rule("5.1")
def test_leaves_are_claimable_and_parents_wait(store: StoreDriver) -> None:
    flow = add_flow(store, node("root", node("left", node("deep")), node("right", queue="post")))
    assert flow.states() == {
        "root": "waiting_children",
        "left": "waiting_children",
        "deep": "waiting",
        "right": "waiting",
    }
    assert [delivery.name for delivery in store.claim(9)] == ["deep"]
    assert [delivery.name for delivery in store.claim(9, "post")] == ["right"]


@rule("5.1")
def test_every_node_reports_its_position(store: StoreDriver) -> None:
    flow = add_flow(
        store,
        node(
            "root", node("left", node("deep", on_failure=ChildFailure.FAIL_PARENT)), node("right")
        ),
    )
    assert flow.job("root").node == Node(flow.ref, "", [], 0, 2, 0)
    assert flow.job("left").node == Node(flow.ref, "left", [flow.ref], ChildFailure.IGNORE, 1, 0)
    assert flow.job("deep").node == Node(
        flow.ref, "deep", [flow["left"]], ChildFailure.FAIL_PARENT, 0, 0
    )
    assert flow.job("root").pending_children == 2
    assert store.start().node == flow.job("deep").node
    assert store.job(store.add_one()).node is None


@rule("5.1")
def test_idle_worker_receives_a_leaf_instead_of_its_parent(store: StoreDriver) -> None:
    outcome = store.send(AddFlows([flat(node("root", node("leaf"), node("other")))]), slots(1))
    started = [item.delivery for item in store.effects if isinstance(item, protocol.Started)]
    assert [(item.name, item.node) for item in started] == [
        (
            "leaf",
            Node(
                outcome.roots[0],
                "leaf",
                [outcome.roots[0]],
                ChildFailure.IGNORE,
            ),
        )
    ]


@rule("5.2")
def test_parent_runs_only_after_its_last_child_finishes(store: StoreDriver) -> None:
    flow = add_flow(store, node("root", node("a"), node("b")))
    a, b = store.claim(9)
    assert store.claim(9) == []
    store.settle(complete(a))
    assert (flow.states()["root"], flow.job("root").pending_children) == ("waiting_children", 1)
    assert store.claim(9) == []
    store.settle(complete(b))
    assert [delivery.name for delivery in store.claim(9)] == ["root"]


@rule("5.2")
def test_replayed_settlement_counts_once(store: StoreDriver) -> None:
    flow = add_flow(store, node("root", node("a"), node("b"), node("c")))
    a, b, _ = store.claim(9)
    for _ in range(3):
        store.settle(complete(a))
        store.settle(complete(a), complete(b))
    assert flow.job("root").pending_children == 1
    assert store.claim(9) == []


@rule("5.2")
def test_children_finishing_together_queue_the_parent_once(store: StoreDriver) -> None:
    flow = add_flow(store, node("root", node("a"), node("b"), node("c")))
    store.settle(*map(complete, store.claim(9)))
    assert flow.states()["root"] == "waiting"
    queued = [effect for effect in store.effects if isinstance(effect, protocol.Queued)]
    assert queued == [protocol.Queued(bundles.QUEUE, store.now_ms)]
    (root,) = store.claim(9)
    assert store.settle_one(complete(root)) is State.COMPLETED


@rule("5.2")
@pytest.mark.parametrize("trouble", ["cancel", "stall", "expiry", "timeout", "attempts"])
def test_any_child_failure_counts_as_finished(store: StoreDriver, trouble: str) -> None:
    options = policy(max_attempts=1, max_stalled=0, attempt_timeout_ms=5)
    flow = add_flow(store, node("root", node("a", policy=options, expires_after_ms=10)))
    if trouble == "cancel":
        store.cancel(flow["a"])
    elif trouble == "expiry":
        store.clock.advance(10)
        store.reap(expired=[flow["a"]])
    else:
        running = store.start()
        if trouble == "attempts":
            store.settle(fail(running))
        else:
            store.reap(
                **{{"stall": "stalled", "timeout": "timed_out"}[trouble]: [bundles.lease(running)]}
            )
    (root,) = store.claim(9)
    assert (root.name, root.node and root.node.failed_children) == ("root", 1)


@rule("5.2")
def test_parent_waits_while_a_child_retries(store: StoreDriver) -> None:
    add_flow(
        store, node("root", node("a", policy=policy(max_attempts=2, backoff=bundles.NO_BACKOFF)))
    )
    store.settle(fail(store.start()))
    again = store.start()
    assert again.name == "a"
    store.settle(fail(again))
    assert store.start().name == "root"


@rule("5.2")
def test_parent_delay_and_expiry_start_when_its_children_finish(store: StoreDriver) -> None:
    flow = add_flow(store, node("root", node("a"), delay_ms=50, expires_after_ms=200, priority=7))
    store.clock.advance(1_000)
    store.settle(complete(store.start()))
    assert (flow.states()["root"], flow.job("root").due_at_ms) == ("delayed", store.now_ms + 50)
    assert flow.job("root").expires_at_ms == store.now_ms + 200
    assert protocol.Expires(flow.ref.number, store.now_ms + 200) in store.effects
    store.clock.advance(50)
    assert store.start().priority == 7


@rule("5.2")
def test_parent_keeps_its_lifo_and_run_at_options(store: StoreDriver) -> None:
    at = store.now_ms + 500
    add_flow(
        store,
        node("root", node("later", node("a"), run_at_ms=at), node("first", node("b"), lifo=True)),
    )
    store.settle(*map(complete, store.claim(2)))
    store.add_one(name="plain")
    assert [delivery.name for delivery in store.claim(9)] == ["first", "plain"]
    store.clock.advance(500)
    assert store.start().name == "later"


@rule("5.2")
def test_waiting_parent_reports_its_reason_and_can_expire(store: StoreDriver) -> None:
    flow = add_flow(store, node("root", node("a"), node("b"), expires_at_ms=store.now_ms + 10))
    wait = flow.job("root").wait
    assert wait == Wait(
        WaitReason.CHILDREN, flow["a"], since_at_ms=store.now_ms, pending_children=2
    )
    store.clock.advance(10)
    store.reap(expired=[flow.ref])
    assert flow.states() == {"root": "cancelled", "a": "waiting", "b": "waiting"}
    store.settle(*map(complete, store.claim(9)))
    assert store.claim(9) == []


@rule("5.4")
def test_children_are_listed_in_order_in_any_state(store: StoreDriver) -> None:
    once = policy(max_attempts=1)
    flow = add_flow(
        store, node("root", node("a"), node("b", policy=once), node("c", node("d")), node("e"))
    )
    store.cancel(flow["e"], "not now")
    running = {item.name: item for item in store.claim(9)}
    error = ErrorInfo("ValueError", "no")
    store.settle(complete(running["a"], b"1"), fail(running["b"], error))
    page = store.query(GetChildren(flow.ref))
    assert [(item.key, item.state, item.value, item.error) for item in page.children] == [
        ("a", State.COMPLETED, b"1", None),
        ("b", State.FAILED, b"", error),
        ("c", State.WAITING_CHILDREN, b"", None),
        ("e", State.CANCELLED, b"", None),
    ]
    assert page.children[3].finish_message == "not now"
    assert [item.ref for item in page.children] == [flow[key] for key in "abce"]
    first = store.query(GetChildren(flow.ref, limit=3))
    assert len(first.children) == 3
    assert store.query(GetChildren(flow.ref, 3, first.next)).children == page.children[3:]
    assert store.query(GetChildren(flow["a"])) == ChildPage([])


@rule("5.4")
def test_child_page_is_limited_by_result_size(store: StoreDriver) -> None:
    flow = add_flow(store, node("root", *(node(f"n{n}") for n in range(3))))
    store.settle(*(complete(delivery, bytes(3 << 20)) for delivery in store.claim(9)))
    page = store.query(GetChildren(flow.ref))
    assert (len(page.children), page.next) == (1, flow["n0"].number)


@rule("1.12")
def test_child_result_is_kept_until_the_parent_finishes(store: StoreDriver) -> None:
    at_once = policy(retain_completed_ms=0)
    flow = add_flow(store, node("root", node("a", policy=at_once), node("b"), node("c")))
    running = {item.name: item for item in store.claim(9)}
    store.settle(complete(running["a"], b"1"), complete(running["b"], b"2"))
    store.clock.advance(90_000_000)
    assert store.prune_all() == 0
    assert [item.value for item in store.query(GetChildren(flow.ref)).children] == [b"1", b"2", b""]
    store.settle(complete(running["c"]))
    store.settle(complete(store.start()))
    assert store.prune_all() == 2
    assert flow.states() == {"root": "completed", "c": "completed"}


@rule("1.12")
def test_children_of_an_unfinished_parent_are_exempt_from_the_count_limit(
    store: StoreDriver,
) -> None:
    flow = add_flow(store, node("root", node("a"), node("b")))
    first, _ = store.claim(2)
    store.settle(complete(first, b"1"))
    for _ in range(10):
        store.send(AddJobs([bundles.new_job() for _ in range(1_000)]))
        store.settle(*map(complete, store.claim(1_000)))
    assert store.prune_all() == 0
    assert store.query(GetChildren(flow.ref)).children[0].value == b"1"


@rule("1.12")
def test_retried_child_is_pruned_after_its_parent_finishes(store: StoreDriver) -> None:
    at_once = policy(retain_completed_ms=0, retain_failed_ms=0)
    flow = add_flow(store, node("root", node("a", policy=at_once), node("b")))
    running = {delivery.name: delivery for delivery in store.claim(9)}
    store.settle(fail(running["a"], non_retryable=True))
    assert store.prune_all() == 0
    store.send(RetryJob(flow["a"]))
    store.settle(complete(running["b"]), complete(store.start()))
    assert store.prune_all() == 0
    store.settle(complete(store.start()))
    assert store.prune_all() == 1
    assert flow.states() == {"root": "completed", "b": "completed"}


@rule("1.12")
@rule("5.7")
def test_child_results_are_kept_for_retrying_a_failed_parent(store: StoreDriver) -> None:
    flow = add_flow(store, node("root", node("a"), node("b")))
    store.settle(*(complete(item, b"1") for item in store.claim(2)))
    store.settle(fail(store.start(), non_retryable=True))
    store.clock.advance(2 * 86_400_000)
    assert store.prune_all() == 0
    store.send(RetryFlow(flow.ref, reset_attempts=True))
    assert [item.value for item in store.query(GetChildren(flow.ref)).children] == [b"1", b"1"]
    store.settle(complete(store.start()))
    assert store.prune_all() == 2
    assert flow.states() == {"root": "completed"}


@rule("1.12")
def test_children_of_a_failed_parent_are_pruned_with_it(store: StoreDriver) -> None:
    child = node("a", node("b", policy=policy(retain_completed_ms=0)))
    flow = add_flow(store, node("root", child, policy=policy(retain_failed_ms=7 * 86_400_000)))
    store.settle(complete(store.start()))
    store.settle(complete(store.start()))
    store.settle(fail(store.start(), non_retryable=True))
    store.clock.advance(2 * 86_400_000)
    assert store.prune_all() == 1
    store.clock.advance(6 * 86_400_000)
    assert store.prune_all() == 2
    assert flow.states() == {}


@rule("5.5")
@rule("5.1")
def test_multiple_flows_are_added_atomically(store: StoreDriver) -> None:
    good, bad = flat(node("a", node("b"))), flat(node("c", node("d", key="held")))
    assert len(store.send(AddFlows([good, good])).roots) == 2
    store.add_one(name="d", key="held")
    before = store.rows()
    outcome = expect_rejection(store.send(AddFlows([good, bad])))
    assert (outcome.reason, outcome.index) == ("IDEMPOTENCY_KEY_REUSED", 1)
    assert outcome.field == "root.children[0].job.idempotency_key"
    assert store.rows() == before


@rule("5.5")
def test_reused_key_rejects_the_flow_and_reports_whether_it_is_a_repeat(store: StoreDriver) -> None:
    def tree(digest: bytes) -> list[NewNode]:
        return flat(node("root", node("a", key="k", singleton=True, digest=digest)))

    added = store.send(AddFlows([tree(b"one")]))
    before = store.rows()
    for digest, same in ((b"one", "true"), (b"two", "false")):
        outcome = expect_rejection(store.send(AddFlows([tree(digest)])))
        assert outcome.metadata["same_request"] == same
        assert outcome.metadata["flow_id"] < outcome.metadata["job_id"]
    assert store.rows() == before
    twice = expect_rejection(store.send(AddFlows([tree(b"x") + tree(b"x")[:0]] * 2)))
    assert twice.reason == "IDEMPOTENCY_KEY_REUSED"
    store.cancel(JobRef(added.roots[0].number + 1, store.now_ms))
    assert not isinstance(store.send(AddFlows([tree(b"two")])), Rejection)


@rule("2.1")
def test_root_key_is_held_for_its_receipt_ttl(store: StoreDriver) -> None:
    tree = node("root", node("leaf"), key="k", policy=policy(receipt_ttl_ms=1_000))
    add_flow(store, tree)
    for _ in range(2):
        store.settle(complete(store.start()))
    store.clock.advance(999)
    assert expect_rejection(store.send(AddFlows([flat(tree)]))).reason == "IDEMPOTENCY_KEY_REUSED"
    store.clock.advance(1)
    assert isinstance(store.send(AddFlows([flat(tree)])), AddedFlows)


@rule("5.5")
def test_duplicate_keys_in_one_request_are_rejected(store: StoreDriver) -> None:
    same = node("a", key="k")
    outcome = expect_rejection(
        store.send(AddFlows([flat(node("root", same, msgspec.structs.replace(same, key="b")))]))
    )
    assert (outcome.reason, outcome.field) == (
        "IDEMPOTENCY_KEY_REUSED",
        "root.children[1].job.idempotency_key",
    )
    outcome = expect_rejection(store.send(AddFlows([flat(same), flat(same)])))
    assert (outcome.reason, outcome.index) == ("IDEMPOTENCY_KEY_REUSED", 1)


@rule("5.6")
@pytest.mark.parametrize("bounds", [SMALL])
def test_flow_over_a_limit_writes_nothing(store: StoreDriver) -> None:
    before = store.rows()
    deep = node("1", node("2", node("3", node("4"))))
    large = node("root", *(node(str(n)) for n in range(5)))
    for tree, reason, value in ((deep, "FLOW_TOO_DEEP", "4"), (large, "FLOW_TOO_LARGE", "6")):
        outcome = expect_rejection(store.send(AddFlows([flat(node("fine")), flat(tree)])))
        assert (outcome.reason, outcome.index, outcome.metadata["value"]) == (reason, 1, value)
    fits = node("root", *(node(str(n)) for n in range(4)))
    assert expect_rejection(store.send(AddFlows([flat(fits), flat(fits)]))).reason == "QUEUE_FULL"
    assert store.rows() == before
    add_flow(store, node("1", node("2", node("3"), node("3b"), node("3c"))))


@rule("5.1")
def test_flow_can_be_fetched_from_any_node(store: StoreDriver) -> None:
    flow = add_flow(
        store, node("root", node("a", node("deep", node("deeper"))), node("b"), node("c"))
    )
    whole = store.query(GetFlow(flow["deep"], from_root=True))
    assert whole.root.job == store.query(GetJob(flow.ref, full=False)).job
    assert [child.job.node.key for child in whole.root.children] == ["a", "b", "c"]
    assert not whole.root.truncated
    assert whole.counts == {State.WAITING: 3, State.WAITING_CHILDREN: 3}
    part = store.query(GetFlow(flow.ref, depth=2, max_children=2)).root
    assert ([child.job.node.key for child in part.children], part.truncated) == (["a", "b"], True)
    assert (part.children[0].children, part.children[0].truncated) == ([], True)
    assert store.query(GetFlow(flow["a"])).root.children[0].job.node.key == "deep"
    assert expect_rejection(store.query(GetFlow(store.add_one()))).reason == "FLOW_NOT_FOUND"
    assert expect_rejection(store.query(GetFlow(JobRef(999, 1)))).reason == "JOB_NOT_FOUND"


@rule("5.1")
def test_flows_can_be_listed_and_summarized(store: StoreDriver) -> None:
    one, two = (
        add_flow(store, node("root", node("a"))),
        add_flow(store, node("root", node("b", queue="post"), queue="post")),
    )
    (running,) = store.claim(1)
    store.settle(complete(running))
    assert [item.number for item in store.query(ListFlows()).jobs] == [
        two.ref.number,
        one.ref.number,
    ]
    assert [ref(item) for item in store.query(ListFlows("post")).jobs] == [two.ref]
    assert [ref(item) for item in store.query(ListFlows(states=[State.WAITING])).jobs] == [one.ref]
    assert store.query(ListFlows(allowed=["p*"])).jobs == [
        store.query(GetJob(two.ref, full=False)).job
    ]
    page = store.query(ListFlows(limit=1))
    assert page.next == two.ref.number
    assert [ref(item) for item in store.query(ListFlows(limit=1, after=page.next)).jobs] == [
        one.ref
    ]
    result = store.query(GetFlows([one.ref, two["b"], JobRef(99, 1)])).flows
    assert [(ref(item.root), item.started_at_ms, item.counts) for item in result] == [
        (one.ref, store.now_ms, {State.COMPLETED: 1, State.WAITING: 1})
    ]
    of_flow = store.query(ListJobs(JobFilter(flow=one.ref)))
    assert list(map(ref, of_flow.jobs)) == [one["a"], one.ref]


@rule("5.2")
def test_flow_survives_a_restart(store: StoreDriver) -> None:
    flow = add_flow(store, node("root", node("a"), node("b")))
    a, b = store.claim(9)
    store.settle(complete(a))
    before = store.rows()
    store.reopen()
    assert store.rows() == before
    store.settle(complete(b))
    assert [delivery.name for delivery in store.claim(9)] == ["root"]
    assert flow.states() == {"root": "active", "a": "completed", "b": "completed"}


@rule("5.8")
def test_added_flows_emit_metric_effects(store: StoreDriver) -> None:
    store.send(AddFlows([flat(node("a", node("b", queue="post"))), flat(node("c"))]))
    assert protocol.FlowsAdded(2, 3) in store.effects
    added = [effect for effect in store.effects if isinstance(effect, protocol.Added)]
    assert added == [protocol.Added(bundles.QUEUE, 2), protocol.Added("post", 1)]
