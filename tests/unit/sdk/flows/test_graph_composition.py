"""Clean-up steps, nested templates and called graphs that are built in Python."""

import asyncio

import pytest

from anvilmq import Graph, Job, errors, testing
from anvilmq.graphs import Concurrency, Template, flow_errors, flow_state, item, param
from anvilmq_broker.gateway.auth.tokens import Caller


def doubling(jobs, number):
    graph = Graph("doubling")
    graph.step("double", jobs.double, number)
    graph.finally_step("report", jobs.echo, flow_state)
    return graph


async def test_steps_read_outcomes_and_clean_up_after_a_deadline(jobs):
    jobs.failures = 1
    graph = Graph(timeout="1h", finally_timeout="5m")
    loop = graph.step("loop", jobs.double, for_each=[1, 2], parallelism=1, max_failures=1)
    approve = graph.signal("approve", depends_on=[loop])
    data = [
        flow_state,
        flow_errors,
        approve.state,
        approve.error,
        approve.optional_result["by"],
        loop.items,
    ]
    graph.finally_step("report", jobs.echo, data)
    async with testing.env(jobs.app) as env:
        flow = await jobs.app.add_flow(graph)
        await env.advance("61m")
        with pytest.raises(errors.JobFailed, match="exceeded its time limit") as raised:
            await flow.result()
    assert raised.value.finish_reason == "deadline_exceeded"
    items = [
        {"item": 1, "state": "failed", "result": None, "error": "Fail: not now"},
        {"item": 2, "state": "completed", "result": 4, "error": None},
    ]
    assert jobs.echoed == [
        ["failed", [], "cancelled", "the flow exceeded its time limit", None, items]
    ]


async def test_a_graph_can_consist_of_graph_and_tree_templates(jobs):
    graph = Graph(idempotency_key="once")
    graph.step("each", Template("doubling", {"n": item}), for_each=[1, 2])
    graph.step("tree", Template("tree"))
    async with testing.env(jobs.app):
        await jobs.app.store_template("doubling", doubling(jobs, param("n")), parameters={"n": int})
        await jobs.app.store_template(
            "tree", jobs.double.spec(5, children={"leaf": jobs.double.spec(1)})
        )
        flow = await jobs.app.add_flow(graph)
        assert await flow.result() == {"each": [{"double": 2}, {"double": 4}], "tree": 10}
        assert (await jobs.app.add_flow(graph)).id == flow.id
        await jobs.app.schedule("nightly", graph_without_key(), cron="@daily")
        assert await (await jobs.app.trigger("nightly")).result() == {"one": {"double": 14}}
    assert jobs.echoed == ["completed"] * 3


async def test_scheduling_a_graph_of_templates_needs_only_the_queues_of_those_templates(
    jobs, monkeypatch
):
    checked, require = set(), Caller.require

    def record(caller, scopes, *queues):
        checked.update(queues)
        return require(caller, scopes, *queues)

    monkeypatch.setattr(Caller, "require", record)
    outer = Graph()
    outer.step("inner", Template("inner"))
    async with testing.env(jobs.app):
        await jobs.app.store_template("doubling", doubling(jobs, param("n")), parameters={"n": int})
        await jobs.app.store_template("inner", graph_without_key())
        await jobs.app.schedule("nightly", outer, cron="@daily")
    assert checked == {jobs.double.queue, jobs.echo.queue}


def graph_without_key():
    graph = Graph()
    graph.step("one", Template("doubling", {"n": 7}))
    return graph


@pytest.mark.parametrize("retry", ["job", "flow", "bulk"])
async def test_a_handler_calls_graphs_and_templates_and_a_retry_cleans_up_again(jobs, retry):
    @jobs.app.job(queue="math")
    async def caller(job: Job, _: None) -> list:
        return await asyncio.gather(
            job.call("graph", doubling(jobs, 1)),
            job.call("template", Template("doubling", {"n": 2})),
            job.call("job", jobs.echo.spec(3)),
        )

    jobs.failures = 1
    async with testing.env(jobs.app):
        await jobs.app.store_template("doubling", doubling(jobs, param("n")), parameters={"n": int})
        handle = await caller.add(None)
        with pytest.raises(errors.JobFailed, match="step 'double' failed: Fail: not now"):
            await handle.result()
        if retry == "bulk":
            await jobs.app.queue("math").retry_jobs()
        else:
            await (handle if retry == "job" else jobs.app.flow(caller, handle.id)).retry()
        assert await handle.result() == [{"double": 2}, {"double": 4}, 3]
    assert sorted(map(str, jobs.echoed)) == ["3", "completed", "completed", "failed"]


async def test_cancelling_a_caller_lets_its_graph_clean_up(jobs):
    graph = Graph()
    graph.signal("never")
    graph.finally_step("report", jobs.echo, flow_state)

    @jobs.app.job(queue="callers")
    async def caller(job: Job, _: None) -> None:
        await job.call("graph", graph)

    async with testing.env(jobs.app) as env:
        handle = await caller.add(None)
        await env.run_until_idle()
        await jobs.app.flow(caller, handle.id).cancel()
        await env.run_until_idle()
        assert {job.state for job in await env.jobs()} == {5, 7}
    assert jobs.echoed == ["cancelled"]


async def test_a_signal_for_the_flow_reaches_a_durable_step_of_a_nested_template(jobs):
    @jobs.app.job(queue="waiters")
    async def waiter(job: Job, _: None) -> str:
        return await job.wait_for_signal("go", str)

    inner, outer = Graph(), Graph()
    inner.step("wait", waiter)
    outer.step("inner", Template("inner"))
    async with testing.env(jobs.app) as env:
        await jobs.app.store_template("inner", inner)
        flow = await jobs.app.add_flow(outer)
        await env.run_until_idle()
        await flow.signal("go", "now")
        assert await flow.result() == {"inner": {"wait": "now"}}


async def test_pinned_run_keeps_its_nested_template(jobs):
    outer = Graph()
    outer.step("one", Template("doubling"), depends_on=[outer.signal("approve")])
    async with testing.env(jobs.app):
        await jobs.app.store_template("doubling", doubling(jobs, 1))
        await jobs.app.store_template("outer", outer, update_policy="new_runs")
        flow = await jobs.app.run_template("outer")
        await jobs.app.store_template("doubling", doubling(jobs, 5))
        await flow.signal("approve")
        assert await flow.result() == {"one": {"double": 2}}


async def test_runs_with_the_same_key_take_turns(jobs):
    graph = Graph()
    graph.step("one", Template("doubling"), depends_on=[graph.signal("approve")])
    async with testing.env(jobs.app):
        await jobs.app.store_template("doubling", doubling(jobs, 1))
        concurrency = Concurrency(key=param("database"), timeout="1h")
        await jobs.app.store_template(
            "migrate", graph, parameters={"database": str}, concurrency=concurrency
        )
        runs = [await jobs.app.run_template("migrate", {"database": name}) for name in "aba"]
        assert [(await run.why()).reason for run in runs] == ["steps", "steps", "slot"]
        for run in runs[::2]:
            await run.signal("approve")
            assert await run.result() == {"one": {"double": 2}}
        with pytest.raises(
            ValueError, match=r"concurrency\.limit: must be an integer from 1 to 1000"
        ):
            await jobs.app.store_template("migrate", graph, concurrency=Concurrency(limit=0))
