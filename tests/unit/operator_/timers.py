"""Reads the operator's timers."""

from anvilmq_operator.model import broker_key
from tests.unit.operator_.harness import OperatorHarness


def next_check_s(harness: OperatorHarness) -> int:
    """Return the number of seconds until the Broker is next reconciled."""
    return round(harness.ctx.queue.delays[broker_key("shop")])
