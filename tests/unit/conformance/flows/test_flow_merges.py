"""Adding children to an existing job, including from its own running attempt."""

import pytest

from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.messages.attempts import Report
from anvilmq_broker.domain.messages.common import Done, JobRef, LeaseRef, Node
from anvilmq_broker.domain.messages.flows import FlowKey, GetFlow, MergedFlow, MergeFlow
from anvilmq_broker.domain.queues import limits
from anvilmq_broker.domain.state import AttemptOutcome, ChildFailure, FinishReason, State
from anvilmq_broker.store import protocol
from tests.support import bundles
from tests.support.bundles import NO_BACKOFF, await_children, complete, fail, lease, policy, release
from tests.support.rules import rule
from tests.support.store_driver import StoreDriver, expect_rejection
from tests.support.trees import add_flow, flat, merge, node

KEY = FlowKey(bundles.QUEUE, "parent", "k")


@rule("5.5")
@pytest.mark.parametrize("delay_ms", [0, 60_000])
def test_waiting_or_delayed_job_gets_children_and_waits_for_them(
    store: StoreDriver, delay_ms: int
) -> None:
    parent = store.add_one(name="parent", key="k", delay_ms=delay_ms)
    due = store.now_ms + delay_ms
    merged = merge(store, node("a", node("deep")), node("b"), key=KEY)
    assert isinstance(merged, MergedFlow)
    assert (merged.flow, merged.target, merged.existing) == (parent, parent, False)
    assert merged.target_state == store.state(parent) == State.WAITING_CHILDREN
    job = store.job(parent)
    assert (job.node, job.pending_children) == (Node(parent, "", [], 0, 2, 0), 2)
    running = {delivery.name: delivery for delivery in store.claim(9)}
    assert running.keys() == {"deep", "b"}
    store.settle(*map(complete, running.values()))
    store.settle(complete(store.start()))
    assert (store.state(parent), store.job(parent).due_at_ms) == (
        State.DELAYED if delay_ms else State.WAITING,
        due if delay_ms else 0,
    )


@rule("5.5")
def test_merge_adds_to_existing_children(store: StoreDriver) -> None:
    flow = add_flow(store, node("root", node("parent", node("a"), key="k"), delay_ms=5))
    merged = merge(store, node("b"), key=KEY)
    assert (merged.flow, merged.target) == (flow.ref, flow["parent"])
    assert store.job(merged.nodes[0]).node == Node(
        flow.ref, "b", [flow["parent"]], ChildFailure.IGNORE
    )
    running = store.claim(9)
    store.settle(complete(running[0]))
    assert flow.job("parent").pending_children == 1
    store.settle(complete(running[1]))
    assert store.start().name == "parent"
    assert store.query(GetFlow(flow.ref)).counts == {4: 1, 3: 1, 5: 2}


@rule("5.5")
def test_repeated_merge_is_detected_even_after_completion(store: StoreDriver) -> None:
    store.add_one(name="parent", key="k")
    first = merge(store, node("a", node("deep")), node("b"), key=KEY)
    before = store.rows()
    again = merge(store, node("a", node("deep"), node("gone")), node("b"), key=KEY)
    assert (again.existing, again.target_state) == (True, State.WAITING_CHILDREN)
    assert again.nodes == [*first.nodes[:2], None, first.nodes[2]]
    assert store.rows() == before
    store.settle(*map(complete, store.claim(9)))
    store.settle(*map(complete, store.claim(9)))
    store.settle(*map(complete, store.claim(9)))
    ended = merge(store, node("a", node("deep")), node("b"), key=KEY)
    assert (ended.existing, ended.target_state) == (True, State.COMPLETED)
    partly = merge(store, node("a"), node("new"), key=KEY)
    assert (expect_rejection(partly).reason, partly.field) == (
        "FLOW_CHILD_EXISTS",
        "children[0].key",
    )
    assert partly.metadata["key"] == "a"


@rule("5.5")
def test_active_job_that_is_named_by_its_id_waits_for_the_new_children(store: StoreDriver) -> None:
    parent = store.add_one(name="parent")
    running = store.start()
    merged = store.send(MergeFlow(flat(node("a")), job=parent))
    assert (merged.target, merged.target_state) == (parent, State.ACTIVE)
    store.settle(await_children(running))
    assert store.state(parent) == State.WAITING_CHILDREN
    store.settle(complete(store.start()))
    store.settle(complete(store.start()))
    assert store.state(parent) == State.COMPLETED
    assert (
        expect_rejection(store.send(MergeFlow(flat(node("b")), job=parent))).reason
        == "FLOW_TARGET_TERMINAL"
    )
    assert (
        expect_rejection(store.send(MergeFlow(flat(node("b")), job=JobRef(99, 1)))).reason
        == "JOB_NOT_FOUND"
    )


@rule("5.5")
def test_merge_into_an_invalid_target_is_rejected(store: StoreDriver) -> None:
    assert expect_rejection(merge(store, node("a"), key=KEY)).reason == "FLOW_TARGET_NOT_FOUND"
    store.add_one(name="parent", key="k")
    running = store.start()
    before = store.rows()
    assert expect_rejection(merge(store, node("a"), key=KEY)).reason == "FLOW_TARGET_ACTIVE"
    wrong_lease = LeaseRef(running.number, running.created_ms, "other")
    assert expect_rejection(merge(store, node("a"), lease=wrong_lease)).reason == "LEASE_LOST"
    assert (
        expect_rejection(merge(store, node("a"), lease=LeaseRef(99, 1, "t"))).reason == "LEASE_LOST"
    )
    assert store.rows() == before
    store.settle(complete(running))
    assert expect_rejection(merge(store, node("a"), key=KEY)).reason == "FLOW_TARGET_TERMINAL"
    assert expect_rejection(merge(store, node("a"), lease=lease(running))).reason == "LEASE_LOST"
    assert len(store.rows()["jobs"]) == 1


@rule("5.5")
@rule("5.6")
@pytest.mark.parametrize("bounds", [limits.Limits(max_flow_depth=3, max_flow_nodes=5)])
def test_limits_apply_to_the_merged_tree_and_rejection_writes_nothing(store: StoreDriver) -> None:
    add_flow(store, node("root", node("parent", key="k"), node("other")))
    before = store.rows()
    deep = merge(store, node("a", node("b")), key=KEY)
    assert (expect_rejection(deep).reason, deep.metadata) == (
        "FLOW_TOO_DEEP",
        {"value": "4", "limit": "3"},
    )
    large = merge(store, *map(node, "abc"), key=KEY)
    assert (expect_rejection(large).reason, large.metadata) == (
        "FLOW_TOO_LARGE",
        {"value": "6", "limit": "5"},
    )
    store.add_one(name="x", key="held")
    before = store.rows()
    held = merge(store, node("a"), node("x", key="held"), key=KEY)
    assert (expect_rejection(held).reason, held.field) == (
        "IDEMPOTENCY_KEY_REUSED",
        "children[1].job.idempotency_key",
    )
    assert store.rows() == before
    assert not isinstance(merge(store, node("a"), node("b"), key=KEY), Rejection)


@rule("5.5")
def test_attempt_adds_children_and_waits_for_them_without_consuming_an_attempt(
    store: StoreDriver,
) -> None:
    parent = store.add_one(name="parent", policy=policy(max_attempts=1))
    running = store.start()
    merged = merge(store, node("a"), lease=lease(running))
    assert merged.target_state == State.ACTIVE
    early = store.settle(complete(running))
    assert [(item.reason, item.metadata["state"]) for item in early.rejected] == [
        ("CHILDREN_PENDING", "ACTIVE")
    ]
    assert store.send(Report(lease(running), "1")) == Done()
    assert store.settle_one(await_children(running)) is State.WAITING_CHILDREN
    assert store.settle_one(await_children(running)) is State.WAITING_CHILDREN
    job = store.job(parent)
    assert (job.attempt, job.starts) == (0, 1)
    assert [item.outcome for item in job.attempts] == [AttemptOutcome.AWAITS_CHILDREN]
    store.settle(complete(store.start()))
    again = store.start()
    assert (again.name, again.attempt, again.starts) == ("parent", 1, 2)
    assert store.settle_one(complete(again)) is State.COMPLETED


@rule("5.5")
def test_parent_can_complete_or_rerun_if_its_children_already_finished(store: StoreDriver) -> None:
    for settle in (complete, await_children):
        parent = store.add_one(name="parent")
        running = store.start()
        merge(store, node("a"), lease=lease(running))
        store.settle(complete(store.start()))
        assert store.settle_one(settle(running)) is (
            State.COMPLETED if settle is complete else State.WAITING
        )
        assert store.claim(9)[:1] == [] or store.state(parent) is State.ACTIVE


@rule("5.5")
@pytest.mark.parametrize("child_first", [True, False])
def test_parent_runs_once_when_its_last_child_races_with_await_children(
    store: StoreDriver, child_first: bool
) -> None:
    parent = store.add_one(name="parent")
    running = store.start()
    merge(store, node("a"), lease=lease(running))
    child = store.start()
    both = [complete(child), await_children(running)]
    settled = store.settle(*(both if child_first else both[::-1]))
    assert settled.rejected == []
    assert [delivery.name for delivery in store.claim(9)] == ["parent"]
    assert store.job(parent).starts == 2


@rule("5.5")
@pytest.mark.parametrize("end", ["fail", "stall", "timeout", "release"])
def test_unsuccessful_attempt_also_waits_for_its_children(store: StoreDriver, end: str) -> None:
    parent = store.add_one(name="parent", policy=policy(max_attempts=3, backoff=NO_BACKOFF))
    running = store.start()
    merge(store, node("a"), lease=lease(running))
    if end == "fail":
        store.settle(fail(running))
    elif end == "release":
        store.settle(release(running))
    else:
        store.reap(**{"stalled" if end == "stall" else "timed_out": [lease(running)]})
    assert store.state(parent) is State.WAITING_CHILDREN
    store.settle(complete(store.start()))
    assert store.start().name == "parent"


@rule("5.5")
def test_retry_waits_for_both_backoff_and_children(store: StoreDriver) -> None:
    parent = store.add_one(name="parent")
    running = store.start()
    merge(store, node("a"), lease=lease(running))
    store.settle(fail(running, retry_after_ms=500))
    store.settle(complete(store.start()))
    assert (store.state(parent), store.job(parent).due_at_ms) == (State.DELAYED, store.now_ms + 500)


@rule("5.5")
def test_continue_parent_allows_completion_with_unfinished_children(store: StoreDriver) -> None:
    store.add_one(name="parent")
    running = store.start()
    once = policy(max_attempts=1)
    merge(
        store,
        node("a", on_failure=ChildFailure.CONTINUE_PARENT, policy=once),
        node("b"),
        lease=lease(running),
    )
    store.settle(fail(store.start()))
    assert store.settle_one(complete(running)) is State.COMPLETED


@rule("1.7")
@rule("5.5")
def test_awaiting_without_children_stops_at_max_starts(store: StoreDriver) -> None:
    parent = store.add_one(name="parent", policy=policy(max_attempts=1, max_starts=2))
    assert store.settle_one(await_children(store.start())) is State.WAITING
    assert store.settle_one(await_children(store.start())) is State.FAILED
    job = store.job(parent)
    assert job.finish_reason == FinishReason.MAX_STARTS
    assert job.finish_message == (
        "the job reached its limit of 2 starts; the last attempt raised AwaitChildren instead of returning"
    )


@rule("5.5")
def test_pending_children_of_an_active_parent_survive_a_restart(store: StoreDriver) -> None:
    store.add_one(name="parent")
    running = store.start()
    merge(store, node("a"), lease=lease(running))
    store.reopen()
    assert [rejection.reason for rejection in store.settle(complete(running)).rejected] == [
        "CHILDREN_PENDING"
    ]


@rule("5.8")
def test_repeated_merge_is_counted_once_in_metrics(store: StoreDriver) -> None:
    store.add_one(name="parent", key="k")
    for expected in ([protocol.FlowsAdded(merged_nodes=2)], []):
        merge(store, node("a", node("b")), key=KEY)
        assert [
            effect for effect in store.effects if isinstance(effect, protocol.FlowsAdded)
        ] == expected
