"""Graphs, chains and templates that are built in Python, executed by a worker in the test
environment.
"""

import contextlib

import pydantic
import pytest

from anvilmq import Graph, Middleware, chain, errors, parallel, testing
from anvilmq.graphs import item, param, run_date
from tests.unit.sdk.flows.sample_jobs import Jobs, Point


async def test_a_graph_passes_results_waits_for_approval_and_can_be_retried(jobs):
    # The root has the name of a job whose result has another type.
    graph = Graph("total")
    graph.step("first", jobs.double, 0)
    listing = graph.step("list", jobs.echo, {"numbers": [1, 2, 3], "note": "$(item) costs $$(5)"})
    doubled = graph.step("double", jobs.double, for_each=listing.result["numbers"], parallelism=2)
    summed = graph.step("sum", jobs.total, doubled.result, depends_on=["first"])
    approve = graph.signal("approve", timeout="1h", when=summed.result["x"].not_in(0))
    publish = graph.step(
        "publish",
        jobs.echo,
        [Point(summed.result["x"]), approve.result, listing.result["note"], "$("],
    )
    graph.step("alert", jobs.echo, "alert", depends_on=[publish], run_if="failed")
    async with testing.env(jobs.app) as env:
        flow = await jobs.app.add_flow(graph)
        await env.advance("1m")
        assert (await flow.why()).steps == ["approve", "publish", "alert"]
        await env.advance("2h")
        with pytest.raises(errors.JobFailed, match="step 'approve' failed: no signal arrived"):
            await flow.result()
        assert jobs.echoed[1:] == ["alert"]
        await flow.retry()
        await flow.signal("approve", "ops")
        assert await flow.result() == {"publish": [{"x": 12}, "ops", "$(item) costs $$(5)", "$("]}
        assert len(jobs.echoed) == 3


async def test_chain_and_parallel_pass_results_and_return_declared_types(jobs):
    async with testing.env(jobs.app):
        branches = parallel(jobs.double, chain(jobs.double, jobs.double), jobs.echo.spec(100))
        pipelines = [
            chain(jobs.double.spec(1), branches, jobs.total),
            parallel(jobs.total.spec([1]), parallel(jobs.double.spec(2))),
            chain(parallel(), jobs.total),
            parallel(jobs.large, jobs.large),
        ]
        flows = await jobs.app.add_flow_bulk(pipelines)
        assert [await flow.result() for flow in flows] == [
            Point(112),
            [Point(1), [4]],
            Point(0),
            ["x" * 200_000] * 2,
        ]


def test_a_failed_chain_skips_the_rest_and_a_key_returns_the_same_flow(jobs):
    jobs.failures = 1
    with testing.env_sync(jobs.app):
        flows = [
            jobs.app.add_flow_sync(chain(jobs.double.spec(1), jobs.echo, idempotency_key="k"))
            for _ in range(2)
        ]
        assert (flows[1].id, flows[1].existing) == (flows[0].id, True)
        with pytest.raises(errors.JobFailed, match="not now"):
            flows[0].result_sync()
        assert jobs.echoed == []
        flows[0].retry_sync()
        assert flows[0].result_sync() == 2


async def test_a_stored_template_takes_parameters_and_keeps_literal_text(jobs):
    graph = Graph("echo", labels={"price": "$(5)"})
    graph.step(
        "each",
        jobs.echo,
        [item, param("unit"), "$(x)"],
        for_each=param("sizes"),
        labels={"a": "$(b)"},
    )
    async with testing.env(jobs.app):
        parameters = {"sizes": list, "unit": "cm"}
        assert [
            await jobs.app.store_template("t", graph, parameters=parameters) for _ in range(2)
        ] == [True, False]
        flow = await jobs.app.run_template("t", {"sizes": [1]})
        assert await flow.result() == {"each": [[1, "cm", "$(x)"]]}
        with pytest.raises(errors.TemplateInvalid, match=r"params\.sizes"):
            await jobs.app.store_template("t", graph)
        with pytest.raises(errors.InvalidArgument, match="only in a template"):
            await jobs.app.add_flow(graph)


async def test_a_scheduled_graph_receives_the_date_of_each_run(jobs):
    graph = Graph()
    graph.step("date", jobs.echo, run_date, delay="1s")
    async with testing.env(jobs.app) as env:
        assert (
            await jobs.app.schedule("daily", graph, cron="0 2 * * *")
        ).template == "schedule:daily"
        assert (await jobs.app.schedule("daily", graph, cron="0 2 * * *")).outcome == "unchanged"
        await env.advance("1d")
        await env.advance("1d")
        assert len(set(jobs.echoed)) == 2


async def test_middleware_adds_its_headers_to_every_step():
    class Tenant(Middleware):
        @contextlib.contextmanager
        def enqueue(self, call):
            call.headers["tenant"] = "a"
            yield

    jobs = Jobs()
    jobs.app.middleware.append(Tenant())
    async with testing.env(jobs.app) as env:
        await (await jobs.app.add_flow(chain(jobs.double.spec(1), jobs.echo))).result()
        assert sorted(job.name for job in await env.jobs() if job.headers == {"tenant": "a"}) == [
            "double",
            "echo",
        ]


async def test_a_spec_that_appears_twice_in_a_tree_gets_one_warning(jobs, caplog):
    shared = jobs.total.spec([1])
    left, right = (jobs.echo.spec(side, children={"extract": shared}) for side in "lr")
    async with testing.env(jobs.app):
        await jobs.app.add_flow(jobs.echo.spec(0, children={"left": left}))
        assert "spec_repeated" not in caplog.text
        for _ in range(2):
            await jobs.app.add_flow(jobs.echo.spec(0, children={"left": left, "right": right}))
    assert caplog.text.count("math/total appears twice in a tree") == 1


@pytest.mark.parametrize(
    ("mistake", "message"),
    [
        (lambda jobs, graph, first: f"s3://{first.result}", "has no value until the flow runs"),
        (lambda jobs, graph, first: bool(first.result), "has no value until the flow runs"),
        (lambda jobs, graph, first: first.result["a.b"], "a field must be"),
        (
            lambda jobs, graph, first: graph.step("first", jobs.echo),
            "already has a step named 'first'",
        ),
        (
            lambda jobs, graph, first: graph.step("b", jobs.echo, depends_on="first"),
            "must be a list",
        ),
        (lambda jobs, graph, first: graph.step("b", jobs.echo, when=True), "must be a condition"),
        (
            lambda jobs, graph, first: graph.step("b", jobs.echo, run_if="always"),
            "run_if: must be one of",
        ),
        (lambda jobs, graph, first: graph.step("b", jobs.echo, first), "Pass step.result"),
        (
            lambda jobs, graph, first: graph.step("b", jobs.echo, first.result, retries=1),
            "unknown job option",
        ),
        (
            lambda jobs, graph, first: graph.step("b", jobs.echo.spec(1), 2),
            "already has its payload",
        ),
        (lambda jobs, graph, first: graph.signal("b", for_each=[1]), "unknown option 'for_each'"),
    ],
)
def test_mistakes_are_reported_while_the_graph_is_built(jobs, mistake, message):
    graph = Graph()
    with pytest.raises((TypeError, ValueError, errors.PayloadInvalid), match=message):
        mistake(jobs, graph, graph.step("first", jobs.echo))


class Total(pydantic.BaseModel):
    rows: int


@pytest.mark.parametrize(
    ("result", "expected"), [(7, 7), (None, None), (Total(rows=7), {"rows": 7})]
)
async def test_failed_step_is_marked_as_done(jobs, result, expected):
    graph = Graph()
    graph.step("report", jobs.echo, graph.step("double", jobs.double, 1).result)
    jobs.failures = 1
    async with testing.env(jobs.app):
        flow = await jobs.app.add_flow(graph)
        with pytest.raises(errors.JobFailed):
            await flow.result()
        with pytest.raises(TypeError, match="result: must be a JSON value"):
            await flow.retry(done="double", result=b"7")
        await flow.retry(done="double", result=result)
        assert await flow.result() == {"report": expected}
