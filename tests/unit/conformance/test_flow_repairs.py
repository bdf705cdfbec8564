"""Retries and removals of jobs, alone and in flows."""

from typing import Any

import pytest

from anvilmq_broker.domain import commands
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.state import ChildFailure, FinishReason, InterruptCause, State
from anvilmq_broker.store import protocol
from tests.support.bundles import complete, fail, lease, policy, release
from tests.support.rules import rule
from tests.support.store_driver import StoreDriver
from tests.support.trees import node, plant

ONCE = policy(max_attempts=1)


def refusal(outcome: Any) -> str:
    assert isinstance(outcome, Rejection), outcome
    return outcome.reason


# ------------------------------------------------------------------------------------------------ retrying


@rule("1.5")
def test_a_retry_grants_an_attempt_and_forgets_stalls_and_the_end(store: StoreDriver) -> None:
    added = store.add_one(policy=policy(max_attempts=2, max_stalled=1, max_starts=9), expires_after_ms=5)
    first = store.start()
    store.stall(first)
    store.settle(fail(store.start(), retry_after_ms=0))
    store.settle(fail(store.start()))
    assert store.send(commands.RetryJob(added)) == commands.RetriedJob(State.WAITING)
    found = store.job(added)
    assert (found.attempt, found.stalled, found.finish_reason, found.finished_at_ms) == (1, 0, 0, 0)
    assert found.expires_at_ms == 0
    assert store.start().attempt == 2
    assert refusal(store.send(commands.RetryJob(added))) == "JOB_STATE"
    assert refusal(store.send(commands.RetryJob(commands.JobRef(99, 1)))) == "JOB_NOT_FOUND"


@rule("1.5")
def test_a_retry_may_begin_at_the_first_attempt_and_drops_the_old_value(store: StoreDriver) -> None:
    added = store.add_one()
    store.settle(complete(store.start(), b"old"))
    store.send(commands.RetryJob(added, reset_attempts=True))
    assert store.job(added).result == b""
    assert store.start().attempt == 1


@rule("1.5")
def test_a_retry_from_the_first_attempt_has_all_attempts_again(store: StoreDriver) -> None:
    added = store.add_one(policy=policy(max_attempts=2, max_starts=2))
    for _ in range(2):
        store.settle(fail(store.start(), retry_after_ms=0))
    store.send(commands.RetryJob(added, reset_attempts=True))
    assert store.settle_one(fail(store.start(), retry_after_ms=0)) is State.WAITING
    assert store.settle_one(fail(store.start(), retry_after_ms=0)) is State.FAILED
    assert store.job(added).starts == 4


@rule("1.5")
def test_a_retry_after_too_many_starts_survives_hand_backs_and_stalls(store: StoreDriver) -> None:
    added = store.add_one(policy=policy(max_attempts=1, max_starts=3))
    for _ in range(3):
        store.settle(release(store.start()))
    assert store.job(added).finish_reason == FinishReason.MAX_STARTS
    store.send(commands.RetryJob(added))
    assert store.settle_one(release(store.start())) is State.WAITING
    store.stall(store.start())
    assert store.settle_one(complete(store.start())) is State.COMPLETED


@rule("1.5")
def test_a_retry_takes_a_singleton_key_again_unless_another_job_has_it(store: StoreDriver) -> None:
    first = store.add_one(key="k", singleton=True)
    store.cancel(first)
    second = store.add_one(key="k", singleton=True)
    outcome = store.send(commands.RetryJob(first))
    assert refusal(outcome) == "KEY_HELD"
    store.cancel(second)
    store.send(commands.RetryJob(first))
    assert store.add_one(key="k", singleton=True) == first
    store.cancel(first)
    assert store.add_one(key="k", singleton=True) not in (first, second)


@rule("2.1")
def test_the_receipt_of_a_retried_job_does_not_expire_meanwhile(store: StoreDriver) -> None:
    added = store.add_one(key="k", policy=policy(receipt_ttl_ms=5))
    store.cancel(added)
    store.send(commands.RetryJob(added))
    store.clock.advance(10)
    assert store.add_one(key="k", policy=policy(receipt_ttl_ms=5)) == added


@rule("5.7")
def test_a_retried_child_arms_a_parent_that_waits_and_no_other(store: StoreDriver) -> None:
    flow = plant(store, node("root", node("a", policy=ONCE), node("b")))
    running = {it.name: it for it in store.claim(9)}
    store.settle(fail(running["a"]))
    store.send(commands.RetryJob(flow["a"]))
    assert flow.job("root").pending_children == 2
    store.settle(complete(running["b"]))
    again = store.start()
    assert again.name == "a"
    store.settle(fail(again))
    assert store.start().name == "root"
    store.send(commands.RetryJob(flow["a"]))
    assert flow.states() == {"root": "active", "a": "waiting", "b": "completed"}
    assert flow.job("root").pending_children == 0


@rule("1.5")
@rule("5.7")
def test_a_retried_parent_waits_again_for_children_that_have_not_ended(store: StoreDriver) -> None:
    failing = node("a", on_failure=ChildFailure.FAIL_PARENT, policy=ONCE)
    flow = plant(store, node("root", failing, node("b"), node("c")))
    running = {it.name: it for it in store.claim(9)}
    store.settle(fail(running["a"]), complete(running["c"]))
    assert store.send(commands.RetryJob(flow.ref)) == commands.RetriedJob(State.WAITING_CHILDREN)
    assert (flow.job("root").pending_children, flow.job("root").caused_by) == (1, None)
    store.settle(complete(running["b"]))
    assert store.start().name == "root"


@rule("5.7")
def test_retrying_a_flow_retries_what_failed_children_first(store: StoreDriver) -> None:
    up = ChildFailure.FAIL_PARENT
    leaf = node("leaf", on_failure=up, policy=ONCE)
    flow = plant(store, node("root", node("middle", leaf, on_failure=up), node("b")))
    running = {it.name: it for it in store.claim(9)}
    store.settle(fail(running["leaf"]), complete(running["b"]))
    assert store.send(commands.RetryFlow(flow.ref)) == commands.RetriedFlow(3)
    waiting = {"root": "waiting_children", "middle": "waiting_children", "leaf": "waiting"}
    assert flow.states() == {**waiting, "b": "completed"}
    for name in ("leaf", "middle", "root"):
        running_now = store.start()
        assert running_now.name == name
        store.settle(complete(running_now))
    assert store.send(commands.RetryFlow(flow.ref)) == commands.RetriedFlow(0)
    assert refusal(store.send(commands.RetryFlow(flow["leaf"]))) == "FLOW_NOT_FOUND"


@rule("1.12")
def test_the_children_of_a_retried_parent_are_kept_for_it(store: StoreDriver) -> None:
    flow = plant(store, node("root", node("a", policy=policy(retain_completed_ms=0))))
    store.settle(complete(store.start(), b"1"))
    store.settle(fail(store.start(), non_retryable=True))
    store.send(commands.RetryJob(flow.ref))
    assert store.prune_all() == 0
    assert store.query(commands.GetChildren(flow.ref)).children[0].value == b"1"


@rule("5.7")
def test_a_key_that_is_held_refuses_the_retry_of_a_flow_as_a_whole(store: StoreDriver) -> None:
    flow = plant(store, node("root", node("a", key="k", singleton=True), node("b")))
    store.send(commands.CancelFlow(flow.ref))
    store.add_one(name="a", key="k", singleton=True)
    before = store.rows()
    assert refusal(store.send(commands.RetryFlow(flow.ref))) == "KEY_HELD"
    assert store.rows() == before


# ------------------------------------------------------------------------------------------------ removing


@rule("5.7")
def test_a_job_is_removed_in_any_state_but_active(store: StoreDriver) -> None:
    running_ref, waiting = store.add(*(job_named(name) for name in ("runs", "waits")))
    running = store.start()
    assert refusal(store.send(commands.DeleteJob(running_ref))) == "JOB_ACTIVE"
    assert store.send(commands.DeleteJob(waiting)) == commands.DeletedJobs(1)
    assert store.claim(9) == []
    assert store.send(commands.DeleteJob(running_ref, force=True)) == commands.DeletedJobs(1)
    assert [it.cause for it in store.effects if isinstance(it, protocol.Interrupted)] == [InterruptCause.REMOVED]
    assert [it.reason for it in store.settle(complete(running)).refused] == ["LEASE_LOST"]
    assert refusal(store.send(commands.DeleteJob(waiting))) == "JOB_NOT_FOUND"
    assert store.send(commands.DeleteJob(waiting, allow_missing=True)) == commands.DeletedJobs(0)
    assert store.store.counts() == {}


def job_named(name: str) -> commands.NewJob:
    """A job of that name."""
    return node(name).job


@rule("2.1")
def test_the_removal_of_a_job_frees_its_singleton_key_and_dates_its_receipt(store: StoreDriver) -> None:
    single = store.add_one(key="s", singleton=True)
    retained = store.add_one(name="other", key="r")
    for job in (single, retained):
        store.send(commands.DeleteJob(job))
    assert store.add_one(key="s", singleton=True) != single
    assert store.add_one(name="other", key="r") == retained
    store.clock.advance(90_000_000)
    assert store.add_one(name="other", key="r") != retained


@rule("5.7")
def test_removing_the_last_child_that_is_waited_for_releases_the_parent(store: StoreDriver) -> None:
    flow = plant(store, node("root", node("a"), node("b", node("deep"))))
    store.settle(complete(store.start()))
    assert flow.job("root").pending_children == 1
    assert store.send(commands.DeleteJob(flow["b"])) == commands.DeletedJobs(2)
    assert flow.states() == {"root": "waiting", "a": "completed"}
    assert store.start().name == "root"


@rule("5.7")
def test_removing_a_parent_removes_what_is_below_it_or_nothing(store: StoreDriver) -> None:
    flow = plant(store, node("root", node("a", node("deep")), node("b")))
    running = {it.name: it for it in store.claim(9)}
    store.settle(complete(running["b"]))
    before = store.rows()
    outcome = store.send(commands.DeleteJob(flow.ref))
    assert (refusal(outcome), outcome.metadata["state"]) == ("JOB_ACTIVE", "ACTIVE")
    assert store.rows() == before
    assert store.send(commands.DeleteJob(flow.ref, force=True)) == commands.DeletedJobs(4)
    assert flow.states() == {}
    assert store.rows()["edges"] == store.rows()["flows"] == []
    assert [it.reason for it in store.settle(complete(running["deep"])).refused] == ["LEASE_LOST"]


@rule("5.7")
def test_a_removed_number_is_not_given_again(store: StoreDriver) -> None:
    last = store.add_one()
    store.send(commands.DeleteJob(last))
    store.reopen()
    assert store.add_one().number > last.number


@rule("5.3")
@pytest.mark.parametrize("policy_of", list(ChildFailure))
def test_a_removal_is_no_failure(store: StoreDriver, policy_of: ChildFailure) -> None:
    flow = plant(store, node("root", node("a", on_failure=policy_of), node("b")))
    store.send(commands.DeleteJob(flow["a"]))
    assert flow.states() == {"root": "waiting_children", "b": "waiting"}
    assert flow.job("root").finish_reason != FinishReason.CHILD_FAILED
    assert lease(store.start()).number == flow["b"].number
