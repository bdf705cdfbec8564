"""The event iterator."""

import asyncio

import pytest

from anvilmq import errors
from tests.support.faulty_transport import DROP_REQUEST, run_until_idle


@pytest.fixture
def resize(harness):
    return harness.app.ref("images", "resize")


@pytest.mark.parametrize(
    ("stored", "include_payload", "result"),
    [(b"[1]", True, [1]), (b"[1]", False, None), (b"\xff", True, b"\xff")],
)
async def test_completed_event_has_the_result_if_requested(
    harness, resize, stored, include_payload, result
):
    async with harness.app.events(kinds=["completed"], include_payload=include_payload) as events:
        handle = await resize.add(1)
        await harness.settle_next(result=stored)
        event = await anext(events)
    assert (event.job_id, event.previous_state, event.state, event.result) == (
        handle.id,
        "active",
        "completed",
        result,
    )
    assert events.cursor == event.cursor


@pytest.mark.parametrize(
    "ending", [DROP_REQUEST, None, errors.Unauthenticated("the token was rotated")]
)
async def test_lost_stream_resumes_from_its_cursor(harness, transport, resize, ending):
    async with harness.app.events() as events:
        transport.streams[0].inject(ending)
        handle = await resize.add(1)
        reading = asyncio.ensure_future(anext(events))
        await harness.advance(1)
        assert (await reading).job_id == handle.id
    assert len(transport.requests("WatchEvents")) == 2


async def test_cancelled_read_loses_nothing_and_close_ends_a_waiting_read(
    harness, transport, resize
):
    async with harness.app.events() as events:
        reading = asyncio.ensure_future(anext(events))
        await run_until_idle()
        reading.cancel()
        handle = await resize.add(1)
        assert (await anext(events)).job_id == handle.id
        reading = asyncio.ensure_future(anext(events, "closed"))
        await run_until_idle()
    assert (await reading, transport.streams[0].closed) == ("closed", True)


async def test_gap_is_reported_regardless_of_filters(harness, resize):
    async with harness.app.events() as old:
        await resize.add(1)
    await harness.advance(90_000)
    async with harness.app.events(cursor=old.cursor, kinds=["failed"]) as events:
        assert (await anext(events)).kind == "gap"


async def test_watch_that_cannot_start_raises(harness, transport):
    transport.down = DROP_REQUEST
    reading = asyncio.ensure_future(anext(harness.app.events()))
    await harness.advance(10)
    with pytest.raises(errors.Unavailable):
        await reading


async def test_mistakes_are_explained(harness):
    with pytest.raises(TypeError, match=r"queues=\['mail'\]"):
        harness.app.events(queues="mail")
    with pytest.raises(ValueError, match=r"kinds.*completed"):
        harness.app.events(kinds=["done"])
    with pytest.raises(errors.InvalidArgument, match="cursor"):
        await anext(harness.app.events(cursor="7"))
    with pytest.raises(RuntimeError, match="async for"):
        next(harness.app.events())
