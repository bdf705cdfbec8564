"""Retry delays and backoff."""

import asyncio
from datetime import timedelta

import pytest

from anvilmq import errors
from anvilmq._transport import retry
from anvilmq._transport.clock import ManualClock
from tests.support.faulty_transport import FaultyTransport, run_until_idle

ALMOST_ONE = 0.999_999


def pausing(seconds: float, clock: ManualClock, transport: FaultyTransport) -> asyncio.Task[None]:
    return asyncio.create_task(retry.pause(seconds, clock, transport))


@pytest.mark.parametrize(
    ("outage_s", "max_s"), [(0, 0.2), (0.4, 0.2), (1.2, 0.6), (10, 5), (40, 20), (86_400, 20)]
)
def test_delay_is_at_most_half_the_outage_within_bounds(outage_s: float, max_s: float) -> None:
    assert retry.delay_s(outage_s, ALMOST_ONE) == pytest.approx(max_s, rel=0.001)
    assert retry.delay_s(outage_s, 0.0) == 0.0, "jitter must cover the full range"


def test_retry_after_is_added_to_the_delay() -> None:
    error = errors.Overloaded("much to do", retry_after=timedelta(seconds=3))
    assert retry.delay_s(0, 0.0, error) == 3
    assert retry.delay_s(2, 0.5, error) == 3.5


async def test_pause_ends_at_its_deadline() -> None:
    clock, transport = ManualClock(), FaultyTransport()
    pause = pausing(5, clock, transport)
    await run_until_idle()
    clock.advance(4.9)
    await run_until_idle()
    assert not pause.done()
    clock.advance(0.2)
    await pause


async def test_reconnect_ends_the_pause_and_cancels_its_timer() -> None:
    clock, transport = ManualClock(), FaultyTransport()
    pause = pausing(5, clock, transport)
    await run_until_idle()
    transport.reconnected.set()
    await pause
    assert clock.next_due_at() is None


async def test_cancelled_pause_leaks_no_timer_or_task() -> None:
    clock, transport = ManualClock(), FaultyTransport()
    pause = pausing(5, clock, transport)
    await run_until_idle()
    pause.cancel()
    with pytest.raises(asyncio.CancelledError):
        await pause
    assert clock.next_due_at() is None
    assert asyncio.all_tasks() == {asyncio.current_task()}
