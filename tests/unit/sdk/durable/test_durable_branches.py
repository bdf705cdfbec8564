"""Eager tasks, races for messages, and the progress of a handler that replays."""

import asyncio

import pytest

from anvilmq import Job
from tests.unit.sdk.durable.deployment import Deployment


@pytest.fixture
def shop():
    return Deployment()


@pytest.fixture(params=["argument", "factory"])
async def start_eagerly(request):
    """A function that starts a task before it returns."""
    loop = asyncio.get_running_loop()
    if request.param == "argument":
        yield lambda coroutine: asyncio.create_task(coroutine, eager_start=True)
        return
    loop.set_task_factory(asyncio.eager_task_factory)
    yield asyncio.create_task
    loop.set_task_factory(None)


async def test_eager_branches_do_not_hold_their_job(shop, start_eagerly):
    async def remind(job):
        await shop.step(job, "remind")
        await job.sleep("deadline", "1h")

    async def order(job: Job) -> None:
        branches = [start_eagerly(job.wait_for_signal("go")), start_eagerly(remind(job))]
        await asyncio.wait(branches, return_when=asyncio.FIRST_COMPLETED)
        branches[1].cancel()
        await shop.step(job, "ship")

    async with shop.started(order) as handle:
        assert await shop.resume(handle, 1) == ""
        assert shop.effects == ["remind", "ship"]


@pytest.mark.parametrize("keeps_loser", [False, True])
async def test_receive_that_lost_a_race_loses_no_message(shop, keeps_loser):
    async def ask(job: Job) -> str:
        first = asyncio.create_task(job.receive("first", "answer"))
        reminder = asyncio.create_task(job.sleep("remind-after", "1h"))
        await asyncio.wait([first, reminder], return_when=asyncio.FIRST_COMPLETED)
        if not keeps_loser:
            first.cancel()
        await job.sleep("remind", "1h")
        return await (first if keeps_loser else job.receive("second", "answer", timeout="1h"))

    async with shop.started(ask) as handle:
        await shop.env.advance("90m")
        await handle.send("answer", "yes")
        await shop.env.advance("1h")
        assert await handle.result() == "yes"


async def progress_events(shop, handle):
    values = []
    async with shop.app.events(job_id=handle.id, cursor="oldest", include_payload=True) as events:
        async for event in events:
            if event.kind == "completed":
                break
            if event.kind == "progress":
                values.append(event.progress)
    return values


@pytest.mark.parametrize("is_concurrent", [False, True])
async def test_replay_does_not_report_old_progress(shop, is_concurrent):
    async def ingest(job: Job) -> None:
        async def read(page):
            await job.sleep(f"page-{page}", f"{page}s")
            job.progress(page * 25)
            await asyncio.sleep(0.05)  # Otherwise only the last value of a run might be sent.

        job.progress(0)
        await asyncio.sleep(0.05)
        if is_concurrent:
            await asyncio.gather(*map(read, range(1, 5)))
        else:
            for page in range(1, 5):
                await read(page)

    async with shop.started(ingest) as handle:
        await shop.env.advance("1m")
        values = await progress_events(shop, handle)
        assert values == sorted(values)
        assert (values[0], values[-1]) == (0, 100)
