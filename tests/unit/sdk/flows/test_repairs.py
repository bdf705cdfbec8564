"""Dry runs of retries, several done steps, and handlers that time out in a limited run."""

import asyncio
import contextlib

import pytest

from anvilmq import Anvil, Fail, Graph, errors, testing
from anvilmq.graphs import Concurrency


async def test_plan_names_the_steps_and_several_can_be_marked_as_done():
    app = Anvil()
    paid = []

    @app.job(queue="bank")
    async def pay(job, person: str) -> None:
        paid.append(person)
        if person != "ada":
            raise Fail("declined")

    graph = Graph()
    graph.step("pay", pay, for_each=["ada", "bob", "cy"])
    async with testing.env(app):
        flow = await app.add_flow(graph)
        with pytest.raises(errors.JobFailed):
            await flow.result()
        assert [(step.path, step.state) for step in await flow.plan_retry(done="pay.1")] == [("pay.2", "failed")]
        await flow.retry(done=["pay.1", "pay.2"])
        assert await flow.state() == "completed"
        assert await flow.retry(done=["pay.1", "pay.2"]) == 0
    assert sorted(paid) == ["ada", "bob", "cy"]


async def test_next_run_starts_as_soon_as_a_handler_that_timed_out_has_stopped(caplog):
    app = Anvil()
    events = []
    may_stop = asyncio.Event()

    @app.job(queue="db", attempt_timeout="1s", max_attempts=1)
    async def migrate(job) -> None:
        events.append("start")
        while not may_stop.is_set():
            with contextlib.suppress(asyncio.CancelledError):
                await may_stop.wait()
        events.append("end")

    graph = Graph()
    graph.step("migrate", migrate)
    async with testing.env(app, concurrency=2) as env:
        await app.store_template("migrate", graph, concurrency=Concurrency(limit=1))
        first = await app.run_template("migrate")
        second = await app.run_template("migrate")
        await env.advance("4s")
        assert events == ["start"]
        may_stop.set()
        await env.advance("1s")
        assert events == ["start", "end", "start", "end"]
        assert (await first.state(), await second.state()) == ("failed", "completed")
    assert "settlement_came_too_late" not in caplog.text
