"""Validation of the tick time in TriggerScheduler."""

import pytest

from tests.support.clock import START_MS
from tests.support.rules import rule


@rule("6.11")
@pytest.mark.parametrize("tick_at_ms", [-1, START_MS + 60_000])
async def test_negative_or_future_tick_is_rejected(harness, tick_at_ms: int) -> None:
    error = await harness.rejection("TriggerScheduler", name="nightly", tick_at_ms=tick_at_ms)
    assert (error.reason, error.field) == ("INVALID_FIELD", "tick_at_ms")
