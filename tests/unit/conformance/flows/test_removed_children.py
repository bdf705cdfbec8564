"""A parent never runs without a child whose failure would fail it."""

import pytest

from anvilmq_broker.domain.messages.admin import BulkAction
from anvilmq_broker.domain.messages.jobs import DeleteJob, RetryJob
from anvilmq_broker.domain.state import ChildFailure, FinishReason, State
from tests.support.bulk_actions import run_bulk
from tests.support.bundles import complete
from tests.support.durable import call, for_call, suspend
from tests.support.rules import rule
from tests.support.trees import add_flow, node

pytestmark = [rule("5.7"), pytest.mark.usefixtures("consistent_store")]

REMOVALS = {
    "by ID": lambda store, job: store.send(DeleteJob(job)),
    "by filter": lambda store, _: run_bulk(store, BulkAction.DELETE, "freight"),
    "drain": lambda store, _: run_bulk(store, BulkAction.DRAIN, "freight"),
    "clean": lambda store, _: run_bulk(store, BulkAction.CLEAN, "freight"),
    "obliterate": lambda store, _: run_bulk(store, BulkAction.OBLITERATE, "freight"),
}


def add_invoice(store, on_failure=ChildFailure.FAIL_PARENT, **fields):
    freight = node("freight", queue="freight", on_failure=on_failure, **fields)
    return add_flow(store, node("invoice", freight))


@pytest.mark.parametrize("removal", REMOVALS)
def test_removing_an_unfinished_child_fails_its_parent(store, removal):
    flow = add_invoice(store)
    REMOVALS[removal](store, flow["freight"])
    assert flow.states() == {"invoice": "failed"}
    assert flow.job("invoice").finish_reason == FinishReason.CHILD_FAILED
    assert flow.job("invoice").finish_message.endswith("was removed before it finished")


def test_failure_reaches_further_ancestors_and_leaves_siblings_alone(store):
    freight = node("freight", on_failure=ChildFailure.FAIL_PARENT)
    invoice = node("invoice", freight, node("goods"), on_failure=ChildFailure.FAIL_PARENT)
    flow = add_flow(store, node("month", invoice))
    store.send(DeleteJob(flow["freight"]))
    assert flow.states() == {"month": "failed", "invoice": "failed", "goods": "waiting"}


def test_parent_runs_without_the_removed_child_only_if_its_retry_is_forced(store):
    flow = add_invoice(store)
    store.send(DeleteJob(flow["freight"]))
    assert store.send(RetryJob(flow["invoice"])).metadata["needs_force"] == "failed_child"
    assert store.send(RetryJob(flow["invoice"], force=True)).state == State.WAITING


@pytest.mark.parametrize("policy", sorted(set(ChildFailure) - {ChildFailure.FAIL_PARENT}))
def test_removing_a_child_with_another_policy_releases_its_parent(store, policy):
    flow = add_invoice(store, policy)
    store.send(DeleteJob(flow["freight"]))
    assert flow.states() == {"invoice": "waiting"}


def test_removing_a_completed_child_leaves_its_parent_alone(store):
    flow = add_invoice(store)
    store.settle(complete(store.start("freight")))
    store.send(DeleteJob(flow["freight"]))
    assert flow.states() == {"invoice": "waiting"}


def test_removing_a_child_of_the_bullmq_layer_releases_its_parent(store):
    flow = add_invoice(store, headers={"anvilmq-options": '{"failParentOnFailure":true}'})
    store.reopen()
    store.send(DeleteJob(flow["freight"]))
    assert flow.states() == {"invoice": "waiting"}


def test_removing_a_called_job_wakes_its_caller(store):
    caller = store.add_one()
    running = store.start()
    call(store, running, node("freight", queue="freight"))
    store.settle(suspend(running, for_call("freight")))
    run_bulk(store, BulkAction.DRAIN, "freight")
    assert store.state(caller) == State.WAITING
