"""Reads the operator's timers."""

from __future__ import annotations

from anvilmq_operator.controllers import context
from tests.unit.operator_.harness import OperatorHarness


def next_check_s(harness: OperatorHarness) -> int:
    """Return the number of seconds until the Broker is next reconciled."""
    return round(harness.ctx.queue.delays[context.broker_key("shop")])
