"""Concurrent unary calls reach the engine together, and a lone call never waits."""

import asyncio

import pytest

from anvilmq_broker.gateway.overload.convoy import MAX_CALLS, Convoy
from tests.unit.gateway.harness import run_loop


@pytest.fixture
def timers():
    return []


@pytest.fixture
def convoy(timers):
    return Convoy(lambda _, callback: timers.append(callback))


async def join(convoy, count, *, is_last=False):
    tasks = [asyncio.create_task(convoy.join(is_last=is_last)) for _ in range(count)]
    await run_loop()
    return tasks


async def test_lone_call_neither_yields_nor_starts_a_timer(convoy, timers):
    with pytest.raises(StopIteration):
        convoy.join(is_last=True).send(None)
    assert timers == []


@pytest.mark.parametrize("cause", ["last call", "full", "timer"])
async def test_calls_leave_together(convoy, timers, cause):
    cancelled, *held = await join(convoy, MAX_CALLS - 1)
    cancelled.cancel()
    await run_loop()
    assert not any(task.done() for task in held)
    if cause == "timer":
        timers[0]()
    else:
        held += await join(convoy, 1, is_last=cause == "last call")
    await run_loop()
    assert all(task.done() for task in held)


async def test_timer_of_an_earlier_convoy_does_not_release_the_next(convoy, timers):
    await join(convoy, MAX_CALLS)
    (next_call,) = await join(convoy, 1)
    timers[0]()
    await run_loop()
    assert not next_call.done()
    timers[1]()
    await next_call
