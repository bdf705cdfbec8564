"""Builds the store commands of durable handlers."""

from anvilmq_broker.domain.messages.attempts import Settlement
from anvilmq_broker.domain.messages.checkpoints import (
    Details,
    Kind,
    NewStep,
    NewWait,
    SaveSteps,
    SendSignal,
    Status,
)
from anvilmq_broker.domain.messages.demand import GetDemand
from anvilmq_broker.domain.messages.flows import MergeFlow
from anvilmq_broker.domain.messages.groups import UpdateGroup
from anvilmq_broker.domain.messages.jobs import RetryJob
from anvilmq_broker.domain.state import SettleOutcome
from tests.support.bundles import complete, fail, lease, new_job
from tests.support.trees import flat, node

COMPENSATED_STEPS = (
    {"kind": "CHECKPOINT_KIND_STEP_FAILURE", "name": "charge", "error": {"type": "Declined"}}
    | {"status": "CHECKPOINT_STATUS_FAILED", "tries": 1, "turn": 1},
    {"name": "release", "turn": 2, "after_turn": 1},
)
"""What a worker saves for a handler that runs a step after "charge" has failed."""


def save(store, delivery, name, value=b"1"):
    """Save one step, and return its rejection if there is one."""
    return next(iter(store.send(SaveSteps([NewStep(lease(delivery), name, value)])).rejected), None)


def record(store, delivery, kind, name, status=Status.DONE, message_id="", **details):
    """Save an outcome other than the result of a step."""
    item = NewStep(
        lease(delivery), name, b"", "", kind, status, Details(**details), message_id=message_id
    )
    return store.send(SaveSteps([item]))


def fail_step(store, delivery, name, tries=1, status=Status.FAILED):
    return record(store, delivery, Kind.STEP_FAILURE, name, status, tries=tries)


def for_message(name, message, timeout_ms=None):
    return NewWait(Kind.MESSAGE_WAIT, name, timeout_ms, signals=(message,))


def call(store, delivery, *children, **options):
    return store.send(MergeFlow(flat(*children), lease=lease(delivery), call=True, **options))


def suspend(delivery, *waits):
    return Settlement(
        delivery.number, delivery.created_ms, delivery.token, SettleOutcome.SUSPEND, waits=waits
    )


def sleep(name, duration_ms):
    return NewWait(Kind.SLEEP, name, duration_ms)


def for_signal(signal, timeout_ms=None, name=None):
    return NewWait(Kind.SIGNAL_WAIT, name or signal, timeout_ms, signal)


def for_call(name):
    return NewWait(Kind.CALL, name)


def workload(store):
    """Run each statement of durable handlers, for the tests that measure the cost of statements."""
    job = store.add_one(queue="durable")
    running = store.start("durable")
    save(store, running, "first")
    call(store, running, node("child", queue="called"))
    store.settle(suspend(running, for_call("child"), for_signal("go"), sleep("nap", 5)))
    yield "save a step and suspend"
    store.settle(complete(store.start("called")))
    store.send(SendSignal(job, "go"))
    store.clock.advance(5)
    store.settle(complete(store.start("durable")))
    yield "wake and resume"
    store.send(RetryJob(job, restart=True, force=True))
    yield "restart"
    running = store.start("durable")
    fail_step(store, running, "charge")
    store.settle(fail(running, non_retryable=True, discarded_failures=("charge",)))
    store.send(RetryJob(job, force=True))
    store.settle(complete(store.start("durable")))
    yield "discard a failure"
    store.add_one(queue="durable")
    running = store.start("durable")
    store.settle(
        Settlement(
            running.number, running.created_ms, running.token, SettleOutcome.RELEASE, hold=True
        )
    )
    store.clock.advance(1_000)
    store.settle(complete(store.start("durable")))
    yield "hold"
    for places in (1, 2):
        store.send(UpdateGroup("durable", "customer", concurrency=places))
        store.add(*[new_job("durable", group_id="customer")] * places)
        for running in store.claim(places, "durable"):
            store.settle(suspend(running, sleep("nap", 5)))
        store.clock.advance(5)
        store.query(GetDemand("durable"))
        store.settle(*map(complete, store.claim(places, "durable")))
    yield "suspend in a group"
