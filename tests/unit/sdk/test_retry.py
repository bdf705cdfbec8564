"""How long a call waits before it is made again, and what ends that wait sooner."""

from __future__ import annotations

import asyncio
from datetime import timedelta

import pytest

from anvilmq import errors
from anvilmq._clock import ManualClock
from anvilmq._transport import retry
from tests.unit.sdk.fake_broker import FakeBroker

ALMOST_ONE = 0.999_999


def pausing(seconds: float, clock: ManualClock, broker: FakeBroker) -> asyncio.Task[None]:
    """A pause on its way."""
    return asyncio.create_task(retry.pause(seconds, clock, broker))


async def turns() -> None:
    """Let everything run that can run without time passing."""
    for _ in range(10):
        await asyncio.sleep(0)


@pytest.mark.parametrize(("away_s", "most_s"), [(0, 0.2), (0.4, 0.2), (1.2, 0.6), (10, 5), (40, 20), (86_400, 20)])
def test_a_pause_adds_at_most_half_to_the_time_away_but_for_its_bounds(away_s: float, most_s: float) -> None:
    assert retry.delay_s(away_s, ALMOST_ONE) == pytest.approx(most_s, rel=0.001)
    assert retry.delay_s(away_s, 0.0) == 0.0, "full jitter: all of them at one time are what a start does not need"


def test_what_the_broker_asks_for_is_the_least() -> None:
    error = errors.Overloaded("much to do", retry_after=timedelta(seconds=3))
    assert retry.delay_s(0, 0.0, error) == 3
    assert retry.delay_s(2, 0.5, error) == 3.5


async def test_a_pause_ends_at_its_time() -> None:
    clock, broker = ManualClock(), FakeBroker()
    pause = pausing(5, clock, broker)
    await turns()
    clock.advance(4.9)
    await turns()
    assert not pause.done()
    clock.advance(0.2)
    await pause


async def test_a_pause_ends_when_the_broker_can_be_reached_again_and_leaves_no_timer() -> None:
    clock, broker = ManualClock(), FakeBroker()
    pause = pausing(5, clock, broker)
    await turns()
    broker.back.set()
    await pause
    assert clock.next_due_at() is None


async def test_a_pause_that_is_cancelled_leaves_nothing_behind() -> None:
    clock, broker = ManualClock(), FakeBroker()
    pause = pausing(5, clock, broker)
    await turns()
    pause.cancel()
    with pytest.raises(asyncio.CancelledError):
        await pause
    assert clock.next_due_at() is None
    assert asyncio.all_tasks() == {asyncio.current_task()}
