"""A sync handler can finish its work after its job was cancelled, and a retry then warns."""

import asyncio
import contextlib
import threading

import pytest

from anvilmq import Job, parallel, testing
from tests.support.rules import rule


@rule("1.9")
@pytest.mark.parametrize("route", ["job", "flow", "filter"])
async def test_retry_warns_that_a_cancelled_handler_returned(app, route, caplog):
    started = threading.Event()
    may_return = threading.Event()

    @app.job(queue="billing")
    def charge() -> None:
        started.set()
        may_return.wait(60)

    async with testing.env(app) as env:
        flow = await app.add_flow(parallel(charge.spec()))
        assert await asyncio.to_thread(started.wait, 60)
        [job] = await env.jobs("billing", state="active")
        await flow.cancel()
        may_return.set()
        await env.run_until_idle()
        info = await app.handle(job.job_id).info()
        assert info.state == "cancelled"
        assert [attempt.handler_returned for attempt in info.attempts] == [True]
        if route == "job":
            await app.handle(job.job_id).retry()
        elif route == "flow":
            await flow.retry()
        else:
            await app.queue("billing").retry_jobs(states=["cancelled"])
    assert f"returned without an error: charge ({job.job_id})" in caplog.text


@rule("1.9")
async def test_tick_says_that_a_cancelled_handler_returned(app):

    @app.job(queue="billing")
    async def charge(job: Job) -> None:
        with contextlib.suppress(asyncio.CancelledError):
            await app.handle(job.id).cancel()

    async with testing.env(app) as env:
        await app.schedule("hourly", charge.spec(), every="1h")
        await env.advance("1h")
        [tick] = await app.ticks("hourly")
    assert tick.outcome == "cancelled"
    assert "returned without an error" in tick.warning
