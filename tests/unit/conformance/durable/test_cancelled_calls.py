"""Cancelling a job cancels its unfinished calls, and retrying it resumes them."""

import pytest

from anvilmq_broker.domain.messages.checkpoints import Kind, Status
from anvilmq_broker.domain.messages.jobs import CancelJob, RetryJob
from anvilmq_broker.domain.state import State
from tests.support.bundles import QUEUE, complete, fail
from tests.support.durable import call, for_call, record, suspend
from tests.support.rules import rule
from tests.support.trees import node

pytestmark = pytest.mark.usefixtures("consistent_store")


@pytest.fixture
def caller(store):
    return store.add_one()


def call_one(store, running, name="child"):
    [child] = call(store, running, node(name, queue="other"), cancel_with_caller=True).nodes
    return child


def suspend_for_call(store):
    running = store.start()
    child = call_one(store, running)
    store.settle(suspend(running, for_call("child")))
    return child


@rule("10.5")
@pytest.mark.parametrize("allowed", [None, [QUEUE]])
def test_call_is_cancelled_and_resumed_with_its_caller(store, caller, allowed):
    child = suspend_for_call(store)
    for _ in range(2):
        assert store.send(CancelJob(caller, allowed=allowed)).state is State.CANCELLED
        assert store.state(child) is State.CANCELLED
        store.reopen()
        assert store.send(RetryJob(caller, allowed=allowed)).state is State.WAITING
        assert store.state(child) is State.WAITING


@rule("10.5")
def test_calls_of_a_running_handler_are_cancelled_before_and_when_it_stops(store, caller):
    running = store.start()
    early = call_one(store, running, "early")
    store.cancel(caller)
    assert store.state(early) is State.CANCELLED
    late = call_one(store, running, "late")
    store.settle(suspend(running, for_call("late")))
    assert store.state(late) is State.CANCELLED


@rule("10.5")
def test_retry_is_rejected_until_a_running_call_has_stopped(store, caller):
    child = suspend_for_call(store)
    running = store.start("other")
    store.cancel(caller)
    assert store.send(RetryJob(caller)).reason == "JOB_ACTIVE"
    store.settle(fail(running))
    store.send(RetryJob(caller))
    assert store.state(child) is State.WAITING


@rule("10.5")
def test_retry_does_not_repeat_a_completed_call(store, caller):
    child = suspend_for_call(store)
    store.settle(complete(store.start("other")))
    store.cancel(caller)
    store.send(RetryJob(caller))
    assert store.state(child) is State.COMPLETED


@rule("10.5")
def test_retry_does_not_resume_a_call_whose_cancellation_the_handler_has_seen(store, caller):
    child = suspend_for_call(store)
    store.cancel(child)
    running = store.start()
    record(store, running, Kind.CALL, "child", Status.FAILED, turn=1)
    store.cancel(caller)
    store.settle(fail(running))
    store.send(RetryJob(caller))
    assert store.state(child) is State.CANCELLED


@rule("10.5")
def test_call_that_was_retried_after_its_failure_is_still_cancelled(store, caller):
    child = suspend_for_call(store)
    store.settle(fail(store.start("other"), non_retryable=True))
    running = store.start()
    record(store, running, Kind.CALL, "child", Status.FAILED, turn=1)
    store.settle(fail(running, non_retryable=True, discarded_failures=("child",)))
    store.send(RetryJob(caller))
    store.cancel(caller)
    assert store.state(child) is State.CANCELLED


@rule("10.5")
def test_retry_resumes_a_call_that_a_cascade_cancelled(store, caller):
    child = suspend_for_call(store)
    store.send(CancelJob(caller, cascade=True))
    store.send(RetryJob(caller))
    assert store.state(child) is State.WAITING


@rule("10.5")
def test_call_of_a_worker_that_does_not_ask_for_it_keeps_running(store, caller):
    running = store.start()
    [child] = call(store, running, node("child", queue="other")).nodes
    store.settle(suspend(running, for_call("child")))
    store.cancel(caller)
    assert store.state(child) is State.WAITING
