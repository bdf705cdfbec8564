"""Conditions on numbers, lists of conditions, and the result that a graph declares."""

from datetime import date

import pytest

from anvilmq import Graph, errors, testing
from anvilmq.graphs import AnyOf, Step, Template, item, param, run_date, run_id, run_time


async def state_after(jobs, value, condition):
    """Return the state of a step whose condition uses a value, and its error."""
    graph = Graph()
    source = graph.step("source", jobs.echo, {"n": value, "limit": 10})
    step = graph.step("step", jobs.double, 1, when=condition(source.result), optional=True)
    graph.set_result([step.state, step.error])
    async with testing.env(jobs.app):
        return await (await jobs.app.add_flow(graph)).result()


@pytest.mark.parametrize(
    ("value", "expected"),
    [
        (1, ["completed", None]),
        (9.999, ["completed", None]),
        (0, ["skipped", "skipped because 0 is not greater than 0"]),
        (10, ["skipped", "skipped because 10 is not less than 10"]),
        (None, ["skipped", "skipped because null is one of the excluded values [null]"]),
    ],
)
async def test_conditions_in_a_list_are_checked_in_order(jobs, value, expected):
    def in_range(result):
        return [
            result["n"].not_in(None),
            result["n"].greater_than(0),
            result["n"].less_than(result["limit"]),
        ]

    assert await state_after(jobs, value, in_range) == expected


async def test_large_integers_are_compared_exactly(jobs):
    assert await state_after(jobs, 2**53 + 1, lambda result: result["n"].greater_than(2.0**53)) == [
        "completed",
        None,
    ]


@pytest.mark.parametrize(
    ("value", "text"), [("5", '"5"'), (None, "null"), (True, "true"), ([1], "[1]")]
)
async def test_a_value_that_is_not_a_number_fails_the_step(jobs, value, text):
    assert await state_after(jobs, value, lambda result: result["n"].greater_than(0)) == [
        "failed",
        f"its condition cannot be evaluated, because '$(steps.source.result.n)' is {text}, which is not a number",
    ]


async def test_a_templates_result_is_that_of_its_flow_and_of_the_step_that_runs_it(jobs):
    inner = Graph()
    first = inner.step("first", jobs.double, param("n"))
    inner.step("last", jobs.double, first.result)
    inner.set_result({"n": param("n"), "first": first.result, "id": run_id})
    outer = Graph()
    loop = outer.step("loop", Template("inner", {"n": item}), for_each=[1, 2])
    single = outer.step("single", Template("inner", {"n": loop.result[1]["first"]}))
    outer.set_result([loop.items[0]["result"]["first"], single.result["first"], "$(text)"])
    async with testing.env(jobs.app):
        await jobs.app.store_template("inner", inner, parameters={"n": int})
        flow = await jobs.app.run_template("inner", {"n": 3})
        assert await flow.result() == {"n": 3, "first": 6, "id": flow.id}
        assert await (await jobs.app.add_flow(outer)).result() == [2, 8, "$(text)"]


@pytest.mark.parametrize(
    ("choose", "cause"),
    [
        (
            lambda done, skipped: skipped.result,
            r"step 'skipped' was skipped; write '\$\(steps.skipped.result\?\)'",
        ),
        (
            lambda done, skipped: done.result["rows"],
            "the result of step 'done' has no field 'rows'",
        ),
        (lambda done, skipped: [done.result] * 3, "larger than the limit of 262144 bytes"),
    ],
)
async def test_a_result_that_cannot_be_built_fails_only_its_readers(jobs, choose, cause):
    inner = Graph()
    done = inner.step("done", jobs.echo, "x" * 100_000)
    inner.set_result(
        choose(done, inner.step("skipped", jobs.double, 1, when=done.state.is_in("failed")))
    )
    outer = Graph()
    outer.step("reader", jobs.echo, outer.step("inner", Template("inner")).optional_result)
    async with testing.env(jobs.app):
        await jobs.app.store_template("inner", inner)
        flow = await jobs.app.run_template("inner")
        with pytest.raises(errors.AnvilError, match=cause):
            await flow.result()
        assert await flow.state() == "completed"
        with pytest.raises(errors.JobFailed, match=f"step 'reader' failed: .*{cause}"):
            await (await jobs.app.add_flow(outer)).result()


async def test_a_number_for_a_string_parameter_gets_a_remedy(jobs):
    inner, outer = Graph(), Graph()
    inner.step("echo", jobs.echo, param("version"))
    outer.step("inner", Template("inner", {"version": outer.step("build", jobs.echo, 1.5).result}))
    async with testing.env(jobs.app):
        await jobs.app.store_template("inner", inner, parameters={"version": str})
        with pytest.raises(
            errors.JobFailed, match=r"version must be a string; .* set resultFrom: Fields"
        ):
            await (await jobs.app.add_flow(outer)).result()


@pytest.mark.parametrize(("value", "runs"), [("all", True), (11, True), (10, False)])
async def test_any_condition_stops_at_the_first_comparison_that_is_met(jobs, value, runs):
    graph = Graph()
    count = graph.step("count", jobs.echo, value).result
    graph.step("load", jobs.echo, "loaded", when=AnyOf(count.is_in("all"), count.greater_than(10)))
    async with testing.env(jobs.app):
        assert ("loaded" in str(await (await jobs.app.add_flow(graph)).result())) is runs


@pytest.mark.parametrize("has_default", [True, False])
async def test_null_for_a_parameter_of_a_nested_template_selects_its_default(jobs, has_default):
    inner, outer = Graph(), Graph()
    inner.step("echo", jobs.echo, param("version"))
    outer.step("inner", Template("inner", {"version": outer.step("build", jobs.echo, None).result}))
    async with testing.env(jobs.app):
        await jobs.app.store_template(
            "inner", inner, parameters={"version": "latest" if has_default else str}
        )
        flow = await jobs.app.add_flow(outer)
        if has_default:
            assert await flow.result() == {"inner": {"echo": "latest"}}
        else:
            with pytest.raises(
                errors.JobFailed, match="version must be a string; it is null, so give it a default"
            ):
                await flow.result()


async def test_fields_of_a_parameter_are_selected_and_a_missing_one_rejects_the_run(jobs):
    graph, build = Graph(), param("build")
    graph.step("echo", jobs.echo, [build["tags"][1], build["tags"]], when=build["push"].is_in(True))
    async with testing.env(jobs.app):
        await jobs.app.store_template("build", graph, parameters={"build": dict})
        flow = await jobs.app.run_template(
            "build", {"build": {"tags": ["a", "$(item)"], "push": True}}
        )
        assert await flow.result() == {"echo": ["$(item)", ["a", "$(item)"]]}
        with pytest.raises(errors.AnvilError, match="needs the field '1'"):
            await jobs.app.run_template("build", {"build": {"tags": ["a"], "push": True}})
        with pytest.raises(errors.AnvilError, match="unknown placeholder"):
            await jobs.app.store_template("text", graph, parameters={"build": str})


@pytest.mark.parametrize(
    "condition", [Step("count").result.is_in(1), Step("count").result.less_than(9)]
)
def test_condition_cannot_be_used_as_a_boolean(condition):
    with pytest.raises(TypeError, match=r"Use when=\[first, second\]"):
        _ = condition and "second"


async def test_optional_condition_is_compared_with_none(jobs):
    graph = Graph()
    count = graph.step("count", jobs.echo, 5)
    for name, condition in (("always", None), ("never", count.result.is_in(1))):
        options = {} if condition is None else {"when": condition}
        graph.step(name, jobs.echo, name, **options)
    async with testing.env(jobs.app):
        flow = await jobs.app.add_flow(graph)
        assert await flow.result() == {"count": 5, "always": "always"}


async def test_a_template_runs_for_a_chosen_day(jobs):
    graph = Graph()
    graph.step("echo", jobs.echo, [run_time, run_date])
    async with testing.env(jobs.app):
        await jobs.app.store_template("daily", graph)
        flow = await jobs.app.run_template("daily", at=date(2019, 12, 24), time_zone="Asia/Tokyo")
        assert await flow.result() == {"echo": ["2019-12-23T15:00:00.000Z", "2019-12-24"]}
        with pytest.raises(ValueError, match="at: must be a date or a datetime, got str"):
            await jobs.app.run_template("daily", at="2019-12-24")
