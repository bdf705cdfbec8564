"""Dry runs of retries, several done steps, and handlers that time out in a limited run."""

import asyncio
import contextlib

import pytest

from anvilmq import Anvil, Fail, Graph, errors, testing
from anvilmq._jobs import flow_calls
from anvilmq.graphs import Concurrency
from anvilmq_proto.v1.flow_service_pb2 import PlanRetryResponse


async def test_plan_names_the_steps_and_several_can_be_marked_as_done(app):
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
        assert [(step.path, step.state) for step in await flow.plan_retry(done="pay.1")] == [
            ("pay.2", "failed")
        ]
        await flow.retry(done=["pay.1", "pay.2"])
        assert await flow.state() == "completed"
        assert await flow.retry(done=["pay.1", "pay.2"]) == 0
    assert sorted(paid) == ["ada", "bob", "cy"]


async def test_graph_is_retried_from_a_step_through_the_handle_of_its_job(app):
    calls = []

    @app.job(queue="etl")
    async def work(job, name: str) -> None:
        calls.append(name)

    graph = Graph()
    download = graph.step("download", work, "download")
    graph.step("load", work, "load", depends_on=[download])
    async with testing.env(app):
        flow = await app.add_flow(graph)
        await flow.result()
        tree = await flow.tree()
        [step] = [node for node in tree.root.walk() if node.key == "download"]
        await app.handle(step.id).retry(force=True)
        await flow.result()
    assert calls == ["download", "load", "download", "load"]


async def test_next_run_starts_as_soon_as_a_handler_that_timed_out_has_stopped(app, caplog):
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
        with pytest.raises(
            errors.JobFailed, match="step 'migrate' failed: its last attempt timed out"
        ):
            await first.result()
    assert "settlement_came_too_late" not in caplog.text


async def test_one_retry_gives_each_done_step_its_result(app):
    paid = []
    notified = []

    @app.job(queue="bank")
    async def pay(job, person: str) -> int:
        paid.append(person)
        raise Fail("declined")

    @app.job(queue="bank")
    async def total(job, amounts: list[int]) -> int:
        return sum(amounts)

    @app.job(queue="bank")
    async def notify(job) -> None:
        notified.append(job.flow_id)

    graph = Graph()
    payments = graph.step("pay", pay, for_each=["ada", "bob"])
    graph.step("notify", notify, depends_on=[payments])
    graph.set_result(graph.step("total", total, payments.result).result)
    async with testing.env(app):
        flow = await app.add_flow(graph)
        with pytest.raises(errors.JobFailed):
            await flow.result()
        await flow.retry(done={"pay.0": 3, "pay.1": 4})
        assert await flow.result() == 7
    assert sorted(paid) == ["ada", "bob"]
    assert notified == [flow.id]


async def test_truncated_plan_is_an_error(monkeypatch):
    async def truncated_plan(*arguments):
        return PlanRetryResponse(steps=[{"path": "pay"}] * 10_000, truncated=True)

    monkeypatch.setattr(flow_calls, "plan_retry", truncated_plan)
    app = Anvil()
    graph = Graph()
    graph.step("pay", app.ref("bank", "pay"))
    async with testing.env(app):
        flow = await app.add_flow(graph)
        with pytest.raises(errors.OutOfRange, match="more than 10,000 jobs"):
            await flow.plan_retry()
