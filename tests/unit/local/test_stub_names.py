"""A stub that a test accepts applies wherever its template runs."""

import contextlib
import fnmatch
import itertools
import random
import warnings

import pytest

from anvilmq import testing
from anvilmq_local import patterns
from anvilmq_local.patterns import ANY_INDEX, Coverage
from tests.support.manifests import step, template, write
from tests.support.random_pipelines import Pipeline, without_indexes
from tests.support.request_steps import Recorder

INVOICE = template(step("charge"), name="invoice")
CUSTOMER = {"name": "customer", "template": {"name": "invoice"}}


@pytest.mark.parametrize("pattern", ["charge", "char*"])
async def test_stub_applies_inside_a_nested_template(tmp_path, pattern):
    async with testing.env(
        manifests=write(tmp_path, INVOICE, template(CUSTOMER, step("report")))
    ) as env:
        env.stub("*")
        charge = env.stub(pattern)
        await (await env.app.run_template("pipeline")).result()
    assert [call.step for call in charge.calls] == ["customer.charge"]


@pytest.mark.parametrize(
    ("others", "expected"), [(["*"], ["charge"]), ([], ["charge", "customer.charge"])]
)
async def test_name_of_an_outer_step_takes_no_nested_step_from_another_stub(
    tmp_path, others, expected
):
    async with testing.env(
        manifests=write(tmp_path, INVOICE, template(CUSTOMER, step("charge")))
    ) as env:
        for pattern in others:
            env.stub(pattern)
        charge = env.stub("charge")
        await (await env.app.run_template("pipeline")).result()
    assert sorted(call.step for call in charge.calls) == expected


async def test_pattern_that_matches_only_the_name_of_the_template_gets_a_warning(tmp_path):
    async with testing.env(manifests=write(tmp_path, INVOICE)) as env:
        with pytest.warns(UserWarning, match="the stub 'inv\\*' also replaces charge"):
            env.stub("inv*")


@pytest.mark.parametrize(
    "seed", [*range(25, 30), *(pytest.param(n, marks=pytest.mark.thorough) for n in range(30, 90))]
)
async def test_random_stubs_get_every_job_that_they_name_and_no_request_is_sent(tmp_path, seed):
    with Recorder() as server, warnings.catch_warnings(action="ignore"):
        pipeline = Pipeline(seed, server)
        async with testing.env(manifests=write(tmp_path, *pipeline.manifests)) as env:
            # This pattern matches only the generated names of jobs, and so takes all that remain.
            rest = env.stub("*/*")
            stubs = []
            while len(stubs) < 3:
                with contextlib.suppress(ValueError):
                    stubs.append(env.stub(pipeline.pattern()))
            await (await env.app.run_template(pipeline.name)).result()
    calls = [call for stub in (rest, *stubs) for call in stub.calls]
    assert sorted(call.step for call in calls) == sorted(pipeline.jobs)
    assert [call.data["at"] for call in calls] == [call.step for call in calls]
    assert server.paths == []
    for call, stub in itertools.product(rest.calls, stubs):
        assert not names_job(stub.pattern, [call.step])
        names_outer_step = names_job(stub.pattern, pipeline.jobs)
        assert names_outer_step or not names_job(stub.pattern, pipeline.jobs[call.step])


def names_job(pattern, paths):
    return any(fnmatch.filter([path, without_indexes(path)], pattern) for path in paths)


def test_coverage_agrees_with_matching_every_index():
    generator = random.Random(0)
    pieces = ["a", ".", ".", "*", "*", "?", "0", "1", "[!0]", "[0-9]", "[]a]", "x", "["]
    indexes = [*range(30), 100, 101, 110, 111, 200, 222, 1000, 1111, 2222]
    seen = set()
    for _ in range(600):
        pattern = "".join(generator.choices(pieces, k=generator.randint(1, 4)))
        matched = fnmatch.filter([f"a.{i}.a.{j}" for i in indexes for j in indexes], pattern)
        expected = {0: Coverage.NONE, len(indexes) ** 2: Coverage.ALL}.get(
            len(matched), Coverage.SOME
        )
        assert patterns.coverage(pattern, [f"a.{ANY_INDEX}.a.{ANY_INDEX}"]) is expected, pattern
        seen.add(expected)
    assert seen == set(Coverage)
