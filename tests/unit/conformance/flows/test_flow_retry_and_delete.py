"""Manual retry and deletion of standalone jobs and jobs in flows."""

import pytest

from anvilmq_broker.domain.messages.adding import NewJob
from anvilmq_broker.domain.messages.common import JobRef
from anvilmq_broker.domain.messages.flows import CancelFlow, GetChildren, RetriedFlow, RetryFlow
from anvilmq_broker.domain.messages.jobs import DeletedJobs, DeleteJob, RetriedJob, RetryJob
from anvilmq_broker.domain.state import ChildFailure, FinishReason, InterruptCause, State
from anvilmq_broker.store import protocol
from tests.support.bundles import complete, fail, lease, policy, release
from tests.support.rules import rule
from tests.support.store_driver import StoreDriver, expect_rejection
from tests.support.trees import add_flow, node

ONCE = policy(max_attempts=1)


@rule("1.5")
def test_retry_grants_an_attempt_and_clears_stalls_and_expiry(store: StoreDriver) -> None:
    added = store.add_one(
        policy=policy(max_attempts=2, max_stalled=1, max_starts=9), expires_after_ms=5
    )
    first = store.start()
    store.stall(first)
    store.settle(fail(store.start(), retry_after_ms=0))
    store.settle(fail(store.start()))
    assert store.send(RetryJob(added)) == RetriedJob(State.WAITING)
    job = store.job(added)
    assert (job.attempt, job.stalled, job.finish_reason, job.finished_at_ms) == (1, 0, 0, 0)
    assert job.expires_at_ms == 0
    assert store.start().attempt == 2
    assert expect_rejection(store.send(RetryJob(added))).reason == "JOB_STATE"
    assert expect_rejection(store.send(RetryJob(JobRef(99, 1)))).reason == "JOB_NOT_FOUND"


@rule("1.5")
def test_retry_can_reset_attempts_and_clears_the_result(store: StoreDriver, added) -> None:
    store.settle(complete(store.start(), b"old"))
    store.send(RetryJob(added, reset_attempts=True, force=True))
    assert store.job(added).result == b""
    assert store.start().attempt == 1


@rule("1.5")
def test_reset_attempts_restores_all_attempts(store: StoreDriver) -> None:
    added = store.add_one(policy=policy(max_attempts=2, max_starts=2))
    for _ in range(2):
        store.settle(fail(store.start(), retry_after_ms=0))
    store.send(RetryJob(added, reset_attempts=True))
    assert store.settle_one(fail(store.start(), retry_after_ms=0)) is State.WAITING
    assert store.settle_one(fail(store.start(), retry_after_ms=0)) is State.FAILED
    assert store.job(added).starts == 4


@rule("1.5")
def test_retry_resets_the_start_limit(store: StoreDriver) -> None:
    added = store.add_one(policy=policy(max_attempts=1, max_starts=3))
    for _ in range(3):
        store.settle(release(store.start()))
    assert store.job(added).finish_reason == FinishReason.MAX_STARTS
    store.send(RetryJob(added))
    assert store.settle_one(release(store.start())) is State.WAITING
    store.stall(store.start())
    assert store.settle_one(complete(store.start())) is State.COMPLETED


@rule("1.5")
def test_retry_reacquires_a_singleton_key_unless_it_is_held(store: StoreDriver) -> None:
    first = store.add_one(key="k", singleton=True)
    store.cancel(first)
    second = store.add_one(key="k", singleton=True)
    outcome = store.send(RetryJob(first))
    assert expect_rejection(outcome).reason == "KEY_HELD"
    store.cancel(second)
    store.send(RetryJob(first))
    assert store.add_one(key="k", singleton=True) == first
    store.cancel(first)
    assert store.add_one(key="k", singleton=True) not in (first, second)


@rule("2.1")
def test_retry_stops_the_receipt_from_expiring(store: StoreDriver) -> None:
    added = store.add_one(key="k", policy=policy(receipt_ttl_ms=5))
    store.cancel(added)
    store.send(RetryJob(added))
    store.clock.advance(10)
    assert store.add_one(key="k", policy=policy(receipt_ttl_ms=5)) == added


@rule("5.7")
def test_retried_child_blocks_only_a_parent_that_is_still_waiting(store: StoreDriver) -> None:
    flow = add_flow(store, node("root", node("a", policy=ONCE), node("b")))
    running = {delivery.name: delivery for delivery in store.claim(9)}
    store.settle(fail(running["a"]))
    store.send(RetryJob(flow["a"]))
    assert flow.job("root").pending_children == 2
    store.settle(complete(running["b"]))
    again = store.start()
    assert again.name == "a"
    store.settle(fail(again))
    assert store.start().name == "root"
    store.send(RetryJob(flow["a"]))
    assert flow.states() == {"root": "active", "a": "waiting", "b": "completed"}
    assert flow.job("root").pending_children == 0


@rule("1.5")
@rule("5.7")
def test_retried_parent_waits_for_unfinished_children(store: StoreDriver) -> None:
    failing = node("a", on_failure=ChildFailure.FAIL_PARENT, policy=ONCE)
    flow = add_flow(store, node("root", failing, node("b"), node("c")))
    running = {delivery.name: delivery for delivery in store.claim(9)}
    store.settle(fail(running["a"]), complete(running["c"]))
    retried = store.send(RetryJob(flow.ref, force=True))
    assert retried.state == State.WAITING_CHILDREN
    (warning,) = retried.warnings
    assert "runs without the result of the child that failed it" in warning
    assert (flow.job("root").pending_children, flow.job("root").caused_by) == (1, None)
    store.settle(complete(running["b"]))
    assert store.start().name == "root"


@rule("5.7")
def test_flow_retry_reruns_failed_jobs_children_first(store: StoreDriver) -> None:
    up = ChildFailure.FAIL_PARENT
    leaf = node("leaf", on_failure=up, policy=ONCE)
    flow = add_flow(store, node("root", node("middle", leaf, on_failure=up), node("b")))
    running = {delivery.name: delivery for delivery in store.claim(9)}
    store.settle(fail(running["leaf"]), complete(running["b"]))
    assert store.send(RetryFlow(flow.ref)) == RetriedFlow(3)
    waiting = {"root": "waiting_children", "middle": "waiting_children", "leaf": "waiting"}
    assert flow.states() == {**waiting, "b": "completed"}
    for name in ("leaf", "middle", "root"):
        running_now = store.start()
        assert running_now.name == name
        store.settle(complete(running_now))
    assert store.send(RetryFlow(flow.ref)) == RetriedFlow(0)
    assert expect_rejection(store.send(RetryFlow(flow["leaf"]))).reason == "FLOW_NOT_FOUND"


@rule("1.12")
def test_children_of_a_retried_parent_are_not_pruned(store: StoreDriver) -> None:
    flow = add_flow(store, node("root", node("a", policy=policy(retain_completed_ms=0))))
    store.settle(complete(store.start(), b"1"))
    store.settle(fail(store.start(), non_retryable=True))
    store.send(RetryJob(flow.ref))
    assert store.prune_all() == 0
    assert store.query(GetChildren(flow.ref)).children[0].value == b"1"


@rule("5.7")
def test_held_key_rejects_the_whole_flow_retry(store: StoreDriver) -> None:
    flow = add_flow(store, node("root", node("a", key="k", singleton=True), node("b")))
    store.send(CancelFlow(flow.ref))
    store.add_one(name="a", key="k", singleton=True)
    before = store.rows()
    assert expect_rejection(store.send(RetryFlow(flow.ref))).reason == "KEY_HELD"
    assert store.rows() == before


@rule("5.7")
def test_deleting_an_active_job_requires_force(store: StoreDriver) -> None:
    running_ref, waiting = store.add(*(job_named(name) for name in ("runs", "waits")))
    running = store.start()
    assert expect_rejection(store.send(DeleteJob(running_ref))).reason == "JOB_ACTIVE"
    assert store.send(DeleteJob(waiting)) == DeletedJobs(1)
    assert store.claim(9) == []
    assert store.send(DeleteJob(running_ref, force=True)) == DeletedJobs(1)
    assert [item.cause for item in store.effects if isinstance(item, protocol.Interrupted)] == [
        InterruptCause.REMOVED
    ]
    assert [item.reason for item in store.settle(complete(running)).rejected] == ["LEASE_LOST"]
    assert expect_rejection(store.send(DeleteJob(waiting))).reason == "JOB_NOT_FOUND"
    assert store.send(DeleteJob(waiting, allow_missing=True)) == DeletedJobs(0)
    assert store.store.counts() == {}


def job_named(name: str) -> NewJob:
    return node(name).job


@rule("2.1")
def test_deletion_frees_a_singleton_key_and_starts_the_receipt_ttl(store: StoreDriver) -> None:
    single = store.add_one(key="s", singleton=True)
    retained = store.add_one(name="other", key="r")
    for job in (single, retained):
        store.send(DeleteJob(job))
    assert store.add_one(key="s", singleton=True) != single
    assert store.add_one(name="other", key="r") == retained
    store.clock.advance(90_000_000)
    assert store.add_one(name="other", key="r") != retained


@rule("5.7")
def test_deleting_the_last_pending_child_releases_the_parent(store: StoreDriver) -> None:
    flow = add_flow(store, node("root", node("a"), node("b", node("deep"))))
    store.settle(complete(store.start()))
    assert flow.job("root").pending_children == 1
    assert store.send(DeleteJob(flow["b"])) == DeletedJobs(2)
    assert flow.states() == {"root": "waiting", "a": "completed"}
    assert store.start().name == "root"


@rule("5.7")
def test_deleting_a_parent_deletes_its_descendants_atomically(store: StoreDriver) -> None:
    flow = add_flow(store, node("root", node("a", node("deep")), node("b")))
    running = {item.name: item for item in store.claim(9)}
    store.settle(complete(running["b"]))
    before = store.rows()
    outcome = store.send(DeleteJob(flow.ref))
    assert (expect_rejection(outcome).reason, outcome.metadata["state"]) == ("JOB_ACTIVE", "ACTIVE")
    assert store.rows() == before
    assert store.send(DeleteJob(flow.ref, force=True)) == DeletedJobs(4)
    assert flow.states() == {}
    assert store.rows()["edges"] == store.rows()["flows"] == []
    assert [item.reason for item in store.settle(complete(running["deep"])).rejected] == [
        "LEASE_LOST"
    ]


@rule("5.7")
def test_number_of_a_deleted_job_is_not_reused(store: StoreDriver) -> None:
    last = store.add_one()
    store.send(DeleteJob(last))
    store.reopen()
    assert store.add_one().number > last.number


@rule("5.3")
@pytest.mark.parametrize("on_failure", sorted(set(ChildFailure) - {ChildFailure.FAIL_PARENT}))
def test_deletion_triggers_no_other_policy_than_fail_parent(
    store: StoreDriver, on_failure: ChildFailure
) -> None:
    flow = add_flow(store, node("root", node("a", on_failure=on_failure), node("b")))
    store.send(DeleteJob(flow["a"]))
    assert flow.states() == {"root": "waiting_children", "b": "waiting"}
    assert flow.job("root").finish_reason != FinishReason.CHILD_FAILED
    assert lease(store.start()).number == flow["b"].number
