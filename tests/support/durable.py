"""Builds the store commands of durable handlers."""

from anvilmq_broker.domain.messages.attempts import Settlement
from anvilmq_broker.domain.messages.checkpoints import Kind, NewStep, NewWait, SaveSteps
from anvilmq_broker.domain.messages.flows import MergeFlow
from anvilmq_broker.domain.state import SettleOutcome
from tests.support.bundles import lease
from tests.support.trees import flat


def save(store, delivery, name, value=b"1"):
    """Save one step, and return its rejection if there is one."""
    return next(iter(store.send(SaveSteps([NewStep(lease(delivery), name, value)])).rejected), None)


def call(store, delivery, *children):
    return store.send(MergeFlow(flat(*children), lease=lease(delivery), call=True))


def suspend(delivery, *waits):
    return Settlement(delivery.number, delivery.created_ms, delivery.token, SettleOutcome.SUSPEND, waits=waits)


def sleep(name, duration_ms):
    return NewWait(Kind.SLEEP, name, duration_ms)


def for_signal(signal, timeout_ms=None, name=None):
    return NewWait(Kind.SIGNAL_WAIT, name or signal, timeout_ms, signal)


def for_call(name):
    return NewWait(Kind.CALL, name)
