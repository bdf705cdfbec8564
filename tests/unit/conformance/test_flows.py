"""Trees of jobs: adding them, the gate of a parent, what readers see."""

from collections import Counter

import msgspec
import pytest

from anvilmq_broker.domain import commands
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.jobs import job
from anvilmq_broker.domain.queues import limits
from anvilmq_broker.domain.state import ChildFailure, State, WaitReason
from anvilmq_broker.store import protocol
from tests.support import bundles
from tests.support.bundles import complete, fail, policy, ref, slots
from tests.support.rules import rule
from tests.support.store_driver import StoreDriver
from tests.support.trees import flat, node, plant

SMALL = limits.Limits(max_flow_depth=3, max_flow_nodes=5, max_queue_jobs=7)


def refused(outcome: object) -> Rejection:
    assert isinstance(outcome, Rejection), outcome
    return outcome


@rule("5.1")
def test_a_flow_with_many_nodes_alike_has_each_in_its_place(store: StoreDriver) -> None:
    leaves = [[node(f"{n}-{k}", name="leaf", priority=1) for k in range(5)] for n in range(14)]
    flow = plant(store, node("root", *(node(f"m{n}", *below, name="middle") for n, below in enumerate(leaves))))
    fields = [
        job.Job.__struct_fields__.index(name) for name in ("name", "flow", "level", "pending", "state", "priority")
    ]
    assert Counter(tuple(row[place] for place in fields) for row in store.rows()["jobs"]) == {
        ("root", flow.ref, 1, 14, State.WAITING_CHILDREN, 0): 1,
        ("middle", flow.ref, 2, 5, State.WAITING_CHILDREN, 0): 14,
        ("leaf", flow.ref, 3, 0, State.WAITING, 1): 70,
    }
    for name, jobs in (("leaf", 70), ("middle", 14), ("root", 1)):
        running = store.claim(100)
        assert [it.name for it in running] == [name] * jobs
        store.settle(*map(complete, running))


@rule("5.1")
def test_a_tree_is_added_at_once_with_leaves_to_claim_and_inner_nodes_waiting(store: StoreDriver) -> None:
    flow = plant(store, node("root", node("left", node("deep")), node("right", queue="post")))
    assert flow.states() == {
        "root": "waiting_children",
        "left": "waiting_children",
        "deep": "waiting",
        "right": "waiting",
    }
    assert [it.name for it in store.claim(9)] == ["deep"]
    assert [it.name for it in store.claim(9, "post")] == ["right"]


@rule("5.1")
def test_every_node_tells_its_place(store: StoreDriver) -> None:
    flow = plant(store, node("root", node("left", node("deep", on_failure=ChildFailure.FAIL_PARENT)), node("right")))
    assert flow.job("root").node == commands.Node(flow.ref, "", [], 0, 2, 0)
    assert flow.job("left").node == commands.Node(flow.ref, "left", [flow.ref], ChildFailure.IGNORE, 1, 0)
    assert flow.job("deep").node == commands.Node(flow.ref, "deep", [flow["left"]], ChildFailure.FAIL_PARENT, 0, 0)
    assert flow.job("root").pending_children == 2
    assert store.start().node == flow.job("deep").node
    assert store.job(store.add_one()).node is None


@rule("5.1")
def test_a_leaf_starts_at_once_when_a_worker_is_idle_and_a_parent_never_does(store: StoreDriver) -> None:
    outcome = store.send(commands.AddFlows([flat(node("root", node("leaf"), node("other")))]), slots(1))
    started = [it.delivery for it in store.effects if isinstance(it, protocol.Started)]
    assert [(it.name, it.node) for it in started] == [
        (
            "leaf",
            commands.Node(
                commands.JobRef(outcome.first_numbers[0], outcome.created_ms),
                "leaf",
                [commands.JobRef(outcome.first_numbers[0], outcome.created_ms)],
                ChildFailure.IGNORE,
            ),
        )
    ]


@rule("5.2")
def test_a_parent_runs_when_its_last_child_has_ended_and_not_before(store: StoreDriver) -> None:
    flow = plant(store, node("root", node("a"), node("b")))
    a, b = store.claim(9)
    assert store.claim(9) == []
    store.settle(complete(a))
    assert (flow.states()["root"], flow.job("root").pending_children) == ("waiting_children", 1)
    assert store.claim(9) == []
    store.settle(complete(b))
    assert [it.name for it in store.claim(9)] == ["root"]


@rule("5.2")
def test_a_replayed_settlement_counts_once(store: StoreDriver) -> None:
    flow = plant(store, node("root", node("a"), node("b"), node("c")))
    a, b, _ = store.claim(9)
    for _ in range(3):
        store.settle(complete(a))
        store.settle(complete(a), complete(b))
    assert flow.job("root").pending_children == 1
    assert store.claim(9) == []


@rule("5.2")
def test_children_that_end_in_one_transaction_release_once(store: StoreDriver) -> None:
    flow = plant(store, node("root", node("a"), node("b"), node("c")))
    store.settle(*map(complete, store.claim(9)))
    assert flow.states()["root"] == "waiting"
    queued = [it for it in store.effects if isinstance(it, protocol.Queued)]
    assert queued == [protocol.Queued(bundles.QUEUE, store.now_ms)]
    (root,) = store.claim(9)
    assert store.settle_one(complete(root)) is State.COMPLETED


@rule("5.2")
@pytest.mark.parametrize("trouble", ["cancel", "stall", "expiry", "timeout", "attempts"])
def test_a_child_that_fails_in_any_way_counts_as_ended(store: StoreDriver, trouble: str) -> None:
    options = policy(max_attempts=1, max_stalled=0, attempt_timeout_ms=5)
    flow = plant(store, node("root", node("a", policy=options, expires_after_ms=10)))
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
            store.reap(**{{"stall": "stalled", "timeout": "timed_out"}[trouble]: [bundles.lease(running)]})
    (root,) = store.claim(9)
    assert (root.name, root.node and root.node.failed_children) == ("root", 1)


@rule("5.2")
def test_a_retry_of_a_child_is_not_its_end(store: StoreDriver) -> None:
    plant(store, node("root", node("a", policy=policy(max_attempts=2, backoff=bundles.NO_BACKOFF))))
    store.settle(fail(store.start()))
    again = store.start()
    assert again.name == "a"
    store.settle(fail(again))
    assert store.start().name == "root"


@rule("5.2")
def test_what_a_parent_asked_for_counts_from_its_release(store: StoreDriver) -> None:
    flow = plant(store, node("root", node("a"), delay_ms=50, expires_after_ms=200, priority=7))
    store.clock.advance(1_000)
    store.settle(complete(store.start()))
    assert (flow.states()["root"], flow.job("root").due_at_ms) == ("delayed", store.now_ms + 50)
    assert flow.job("root").expires_at_ms == store.now_ms + 200
    assert protocol.Expires(flow.ref.number, flow.ref.created_ms, store.now_ms + 200) in store.effects
    store.clock.advance(50)
    assert store.start().priority == 7


@rule("5.2")
def test_a_lifo_parent_goes_before_its_class_and_an_own_time_still_holds(store: StoreDriver) -> None:
    at = store.now_ms + 500
    plant(store, node("root", node("later", node("a"), run_at_ms=at), node("first", node("b"), lifo=True)))
    store.settle(*map(complete, store.claim(2)))
    store.add_one(name="plain")
    assert [it.name for it in store.claim(9)] == ["first", "plain"]
    store.clock.advance(500)
    assert store.start().name == "later"


@rule("5.2")
def test_a_parent_that_waits_says_so_and_may_expire_or_be_cancelled(store: StoreDriver) -> None:
    flow = plant(store, node("root", node("a"), node("b"), expires_at_ms=store.now_ms + 10))
    wait = flow.job("root").wait
    assert wait == commands.Wait(WaitReason.CHILDREN, flow["a"], since_at_ms=store.now_ms, pending_children=2)
    store.clock.advance(10)
    store.reap(expired=[flow.ref])
    assert flow.states() == {"root": "cancelled", "a": "waiting", "b": "waiting"}
    store.settle(*map(complete, store.claim(9)))
    assert store.claim(9) == []


@rule("5.4")
def test_children_values_are_told_at_any_time_in_the_order_of_adding(store: StoreDriver) -> None:
    once = policy(max_attempts=1)
    flow = plant(store, node("root", node("a"), node("b", policy=once), node("c", node("d")), node("e")))
    store.cancel(flow["e"], "not now")
    running = {it.name: it for it in store.claim(9)}
    error = commands.ErrorInfo("ValueError", "no")
    store.settle(complete(running["a"], b"1"), fail(running["b"], error))
    page = store.query(commands.GetChildren(flow.ref))
    assert [(it.key, it.state, it.value, it.error) for it in page.children] == [
        ("a", State.COMPLETED, b"1", None),
        ("b", State.FAILED, b"", error),
        ("c", State.WAITING_CHILDREN, b"", None),
        ("e", State.CANCELLED, b"", None),
    ]
    assert page.children[3].finish_message == "not now"
    assert [it.ref for it in page.children] == [flow[key] for key in "abce"]
    first = store.query(commands.GetChildren(flow.ref, limit=3))
    assert len(first.children) == 3
    assert store.query(commands.GetChildren(flow.ref, 3, first.next)).children == page.children[3:]
    assert store.query(commands.GetChildren(flow["a"])) == commands.ChildPage([])


@rule("5.4")
def test_a_page_of_values_is_cut_by_their_size(store: StoreDriver) -> None:
    flow = plant(store, node("root", *(node(f"n{n}") for n in range(3))))
    store.settle(*(complete(it, bytes(3 << 20)) for it in store.claim(9)))
    page = store.query(commands.GetChildren(flow.ref))
    assert (len(page.children), page.next) == (1, flow["n0"].number)


@rule("1.12")
def test_a_childs_value_outlives_its_retention_while_the_parent_is_open(store: StoreDriver) -> None:
    at_once = policy(retain_completed_ms=0)
    flow = plant(store, node("root", node("a", policy=at_once), node("b"), node("c")))
    running = {it.name: it for it in store.claim(9)}
    store.settle(complete(running["a"], b"1"), complete(running["b"], b"2"))
    store.clock.advance(90_000_000)
    assert store.prune_all() == 0
    assert [it.value for it in store.query(commands.GetChildren(flow.ref)).children] == [b"1", b"2", b""]
    store.settle(complete(running["c"]))
    store.settle(complete(store.start()))
    assert store.prune_all() == 2
    assert flow.states() == {"root": "completed", "c": "completed"}


@rule("1.12")
def test_children_of_an_open_parent_stay_when_the_queue_has_too_many_ended_jobs(store: StoreDriver) -> None:
    flow = plant(store, node("root", node("a"), node("b")))
    first, _ = store.claim(2)
    store.settle(complete(first, b"1"))
    for _ in range(10):
        store.send(commands.AddJobs([bundles.new_job() for _ in range(1_000)]))
        store.settle(*map(complete, store.claim(1_000)))
    assert store.prune_all() == 0
    assert store.query(commands.GetChildren(flow.ref)).children[0].value == b"1"


@rule("1.12")
def test_a_child_that_was_kept_and_then_retried_goes_when_its_new_time_comes(store: StoreDriver) -> None:
    at_once = policy(retain_completed_ms=0, retain_failed_ms=0)
    flow = plant(store, node("root", node("a", policy=at_once), node("b")))
    running = {it.name: it for it in store.claim(9)}
    store.settle(fail(running["a"], non_retryable=True))
    assert store.prune_all() == 0
    store.send(commands.RetryJob(flow["a"]))
    store.settle(complete(running["b"]), complete(store.start()))
    assert store.prune_all() == 0
    store.settle(complete(store.start()))
    assert store.prune_all() == 1
    assert flow.states() == {"root": "completed", "b": "completed"}


@rule("1.12")
@rule("5.7")
def test_a_parent_that_failed_finds_its_children_s_values_when_it_is_tried_again(store: StoreDriver) -> None:
    flow = plant(store, node("root", node("a"), node("b")))
    store.settle(*(complete(it, b"1") for it in store.claim(2)))
    store.settle(fail(store.start(), non_retryable=True))
    store.clock.advance(2 * 86_400_000)
    assert store.prune_all() == 0
    store.send(commands.RetryFlow(flow.ref, reset_attempts=True))
    assert [it.value for it in store.query(commands.GetChildren(flow.ref)).children] == [b"1", b"1"]
    store.settle(complete(store.start()))
    assert store.prune_all() == 2
    assert flow.states() == {"root": "completed"}


@rule("1.12")
def test_the_children_of_a_parent_that_failed_go_with_it(store: StoreDriver) -> None:
    flow = plant(store, node("root", node("a", node("b", policy=policy(retain_completed_ms=0)))))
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
def test_many_trees_are_added_or_none(store: StoreDriver) -> None:
    good, bad = flat(node("a", node("b"))), flat(node("c", node("d", key="held")))
    assert len(store.send(commands.AddFlows([good, good])).first_numbers) == 2
    store.add_one(name="d", key="held")
    before = store.rows()
    outcome = refused(store.send(commands.AddFlows([good, bad])))
    assert (outcome.reason, outcome.index) == ("IDEMPOTENCY_KEY_REUSED", 1)
    assert outcome.field == "root.children[0].job.idempotency_key"
    assert store.rows() == before


@rule("5.5")
def test_a_key_in_use_refuses_the_tree_and_tells_a_repeat_from_another_request(store: StoreDriver) -> None:
    def tree(digest: bytes) -> list[commands.NewNode]:
        return flat(node("root", node("a", key="k", singleton=True, digest=digest)))

    added = store.send(commands.AddFlows([tree(b"one")]))
    before = store.rows()
    for digest, same in ((b"one", "true"), (b"two", "false")):
        outcome = refused(store.send(commands.AddFlows([tree(digest)])))
        assert outcome.metadata["same_request"] == same
        assert outcome.metadata["flow_id"] < outcome.metadata["job_id"]
    assert store.rows() == before
    twice = refused(store.send(commands.AddFlows([tree(b"x") + tree(b"x")[:0]] * 2)))
    assert twice.reason == "IDEMPOTENCY_KEY_REUSED"
    store.cancel(commands.JobRef(added.first_numbers[0] + 1, added.created_ms))
    assert not isinstance(store.send(commands.AddFlows([tree(b"two")])), Rejection)


@rule("2.1")
def test_the_key_of_a_root_lives_after_its_end_as_long_as_the_root_says(store: StoreDriver) -> None:
    tree = node("root", node("leaf"), key="k", policy=policy(receipt_ttl_ms=1_000))
    plant(store, tree)
    for _ in range(2):
        store.settle(complete(store.start()))
    store.clock.advance(999)
    assert refused(store.send(commands.AddFlows([flat(tree)]))).reason == "IDEMPOTENCY_KEY_REUSED"
    store.clock.advance(1)
    assert isinstance(store.send(commands.AddFlows([flat(tree)])), commands.AddedFlows)


@rule("5.5")
def test_two_nodes_of_one_request_with_one_key_are_refused(store: StoreDriver) -> None:
    same = node("a", key="k")
    outcome = refused(store.send(commands.AddFlows([flat(node("root", same, msgspec.structs.replace(same, key="b")))])))
    assert (outcome.reason, outcome.field) == (
        "IDEMPOTENCY_KEY_REUSED",
        "root.children[1].job.idempotency_key",
    )
    outcome = refused(store.send(commands.AddFlows([flat(same), flat(same)])))
    assert (outcome.reason, outcome.index) == ("IDEMPOTENCY_KEY_REUSED", 1)


@rule("5.6")
@pytest.mark.parametrize("bounds", [SMALL])
def test_a_tree_that_is_too_deep_too_large_or_without_room_writes_nothing(store: StoreDriver) -> None:
    before = store.rows()
    deep = node("1", node("2", node("3", node("4"))))
    large = node("root", *(node(str(n)) for n in range(5)))
    for tree, reason, value in ((deep, "FLOW_TOO_DEEP", "4"), (large, "FLOW_TOO_LARGE", "6")):
        outcome = refused(store.send(commands.AddFlows([flat(node("fine")), flat(tree)])))
        assert (outcome.reason, outcome.index, outcome.metadata["value"]) == (reason, 1, value)
    fits = node("root", *(node(str(n)) for n in range(4)))
    assert refused(store.send(commands.AddFlows([flat(fits), flat(fits)]))).reason == "QUEUE_FULL"
    assert store.rows() == before
    plant(store, node("1", node("2", node("3"), node("3b"), node("3c"))))


@rule("5.1")
def test_a_flow_is_told_as_a_tree_from_any_node(store: StoreDriver) -> None:
    flow = plant(store, node("root", node("a", node("deep", node("deeper"))), node("b"), node("c")))
    whole = store.query(commands.GetFlow(flow["deep"], from_root=True))
    assert whole.root.job == store.query(commands.GetJob(flow.ref, full=False)).job
    assert [it.job.node.key for it in whole.root.children] == ["a", "b", "c"]
    assert not whole.root.truncated
    assert whole.counts == {State.WAITING: 3, State.WAITING_CHILDREN: 3}
    part = store.query(commands.GetFlow(flow.ref, depth=2, max_children=2)).root
    assert ([it.job.node.key for it in part.children], part.truncated) == (["a", "b"], True)
    assert (part.children[0].children, part.children[0].truncated) == ([], True)
    assert store.query(commands.GetFlow(flow["a"])).root.children[0].job.node.key == "deep"
    assert refused(store.query(commands.GetFlow(store.add_one()))).reason == "FLOW_NOT_FOUND"
    assert refused(store.query(commands.GetFlow(commands.JobRef(999, 1)))).reason == "JOB_NOT_FOUND"


@rule("5.1")
def test_flows_are_listed_by_their_roots_and_summed_up(store: StoreDriver) -> None:
    one, two = plant(store, node("root", node("a"))), plant(store, node("root", node("b", queue="post"), queue="post"))
    (running,) = store.claim(1)
    store.settle(complete(running))
    assert [it.number for it in store.query(commands.ListFlows()).jobs] == [two.ref.number, one.ref.number]
    assert [ref(it) for it in store.query(commands.ListFlows("post")).jobs] == [two.ref]
    assert [ref(it) for it in store.query(commands.ListFlows(states=[State.WAITING])).jobs] == [one.ref]
    assert store.query(commands.ListFlows(allowed=["p*"])).jobs == [
        store.query(commands.GetJob(two.ref, full=False)).job
    ]
    page = store.query(commands.ListFlows(limit=1))
    assert page.next == two.ref.number
    assert [ref(it) for it in store.query(commands.ListFlows(limit=1, after=page.next)).jobs] == [one.ref]
    found = store.query(commands.GetFlows([one.ref, two["b"], commands.JobRef(99, 1)])).flows
    assert [(ref(it.root), it.started_at_ms, it.counts) for it in found] == [
        (one.ref, store.now_ms, {State.COMPLETED: 1, State.WAITING: 1})
    ]
    of_flow = store.query(commands.ListJobs(commands.JobFilter(flow=one.ref)))
    assert list(map(ref, of_flow.jobs)) == [one["a"], one.ref]


@rule("5.2")
def test_a_restart_changes_nothing_about_a_flow(store: StoreDriver) -> None:
    flow = plant(store, node("root", node("a"), node("b")))
    a, b = store.claim(9)
    store.settle(complete(a))
    before = store.rows()
    store.reopen()
    assert store.rows() == before
    store.settle(complete(b))
    assert [it.name for it in store.claim(9)] == ["root"]
    assert flow.states() == {"root": "active", "a": "completed", "b": "completed"}


@rule("5.8")
def test_what_was_added_is_told_for_the_metrics(store: StoreDriver) -> None:
    store.send(commands.AddFlows([flat(node("a", node("b", queue="post"))), flat(node("c"))]))
    assert protocol.FlowsAdded(2, 3) in store.effects
    added = [it for it in store.effects if isinstance(it, protocol.Added)]
    assert added == [protocol.Added(bundles.QUEUE, 2), protocol.Added("post", 1)]
