"""Typed job details and listings."""

from dataclasses import dataclass

import pytest

from anvilmq import Anvil, Job, JobNotFound, fixed, testing


@dataclass
class Order:
    number: int


app = Anvil()


@app.job(queue="orders", backoff=fixed("1m", jitter=0))
async def pack(job: Job, order: Order) -> Order:
    job.progress({"packed": job.attempt})
    if job.attempt == 1:
        raise ConnectionError("no scanner")
    return Order(-order.number)


async def test_info_follows_a_job_through_a_retry():
    async with testing.env(app) as env:
        created_at = env.now
        handle = await pack.add(Order(7), labels={"shop": "a"}, group_id="g")
        await env.advance("2s")
        info = await handle.info()
        assert (info.id, info.queue, info.name, info.state) == (
            handle.id,
            "orders",
            "pack",
            "delayed",
        )
        assert (info.payload, info.progress, info.result) == (Order(7), {"packed": 1}, None)
        assert (info.labels, info.group_id, info.attempt, info.max_attempts) == (
            {"shop": "a"},
            "g",
            1,
            3,
        )
        assert (info.created_at, info.finished_at, info.finish_reason) == (created_at, None, None)
        assert (info.due_at - created_at).total_seconds() == 60
        assert (info.error.type, info.error.message) == ("ConnectionError", "no scanner")
        assert [attempt.outcome for attempt in info.attempts] == ["failed"]

        await env.advance("1m")
        info = await handle.info()
        assert (info.state, info.result, info.finish_reason, info.finished_at) == (
            "completed",
            Order(-7),
            "completed",
            info.started_at,
        )
        await app.queue("orders").delete_jobs(states=["completed"])
        with pytest.raises(JobNotFound):
            await handle.info()


async def test_listings_filter_order_and_page():
    async with testing.env(app, work=False):
        await app.add_bulk(
            pack.spec(Order(number), labels={"odd": str(number % 2)}) for number in range(1_100)
        )
        await app.ref("orders", "other").add({"number": "untyped"})
        queue = app.queue("orders")
        assert [job.payload for job in await queue.jobs(limit=2)] == [
            {"number": "untyped"},
            Order(1_099),
        ]
        assert len(await queue.jobs()) == 100
        assert [
            job.payload.number for job in await pack.jobs(limit=None, oldest_first=True)
        ] == list(range(1_100))
        assert [job.payload for job in await pack.jobs(labels={"odd": "0"}, limit=1)] == [
            Order(1_098)
        ]
        assert await queue.jobs(states=["failed"]) == await app.queue("unknown").jobs() == []
        with pytest.raises(TypeError, match="unknown option 'state'; the options are states"):
            await queue.jobs(state="failed")
        with pytest.raises(ValueError, match="limit: must be at least 1"):
            await queue.jobs(limit=0)
