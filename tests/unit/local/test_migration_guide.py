"""The rows of the guide "Migrate from Argo Workflows" that no test of the broker or the runner
states directly.
"""

import re
import warnings
from pathlib import Path

import pytest
import yaml

from anvilmq import errors, testing
from tests.support.manifests import container, resource, secret, step, template, write
from tests.support.manifests import env as variables

EXAMPLES = Path(__file__).parents[3] / "examples/migration"


@pytest.fixture
def run(tmp_path):
    """Run the first template for a day. Return its state, and the calls of each step that ran."""

    async def run_pipeline(*manifests, failing=(), results=(), duration="0s"):
        async with testing.env(manifests=[write(tmp_path, *manifests)]) as env:
            stubs = [env.stub("*", duration=duration)]
            stubs += [env.stub(name, error="broken") for name in failing]
            stubs += [
                env.stub(name, result=result, duration="1m")
                for name, result in dict(results).items()
            ]
            handle = await env.app.run_template("pipeline")
            await env.advance("3h")
            calls = {}
            for call in (call for stub in stubs for call in stub.calls):
                calls.setdefault(call.step, []).append(call)
            return await handle.state(), calls

    return run_pipeline


def reading(name, reference, **fields):
    return step(name, main={"env": variables(VALUE=reference)}, **fields)


async def test_steps_without_dependencies_run_in_parallel_and_have_no_time_limit(run):
    state, calls = await run(template(step("a"), step("b")), duration="70m")
    assert (state, sorted(calls)) == ("completed", ["a", "b"])


async def test_condition_does_not_match_a_result_of_another_type(run):
    gated = step("b", when={"value": "$(steps.a.result)", "in": [1]})
    state, calls = await run(template(step("a"), gated), results={"a": "1"})
    assert (state, sorted(calls)) == ("completed", ["a"])


async def test_dependent_of_a_skipped_step_runs_unless_it_repeats_the_condition(run):
    when = {"value": "$(steps.a.result)", "in": [True]}
    steps = [
        step("a"),
        step("b", when=when),
        step("c", dependsOn=["b"]),
        step("d", dependsOn=["b"], when=when),
    ]
    state, calls = await run(
        template(*steps, **{"finally": [reading("e", "$(flow.state)")]}), results={"a": False}
    )
    assert (state, sorted(calls)) == ("completed", ["a", "c", "e"])
    assert calls["e"][0].env["VALUE"] == "completed"


async def test_run_completes_if_both_optional_branches_fail(run):
    either = {"any": [{"value": f"$(steps.{name}.state)", "in": ["completed"]} for name in "ab"]}
    steps = [step("a", optional=True), step("b", optional=True), step("join", when=either)]
    state, calls = await run(template(*steps), failing="ab")
    assert (state, sorted(calls)) == ("completed", ["a", "b"])


async def test_other_branches_and_items_continue_after_a_failure(run):
    loop = step("loop", forEach=[1, 2], parallelism=1)
    steps = [
        loop,
        step("after", dependsOn=["loop"]),
        step("slow"),
        step("later", dependsOn=["slow"]),
    ]
    state, calls = await run(template(*steps), failing=["loop.0"], results={"slow": 1})
    assert (state, sorted(calls)) == ("failed", ["later", "loop.0", "loop.1", "slow"])


async def test_pod_has_three_attempts_and_each_has_its_init_containers(run):
    retried = step(
        "a", spec={"initContainers": [container(name="first")]}, job={"maxAttempts": None}
    )
    _, calls = await run(template(retried), failing="a")
    assert [call.pod["spec"]["initContainers"][0]["name"] for call in calls["a"]] == ["first"] * 3


async def test_reader_of_a_failed_optional_step_is_skipped_and_its_dependent_runs(run):
    steps = [
        step("scan", optional=True),
        reading("gate", "$(steps.scan.result)"),
        step("publish", dependsOn=["gate"]),
    ]
    with pytest.warns(UserWarning, match="step 'publish' still runs"):
        state, calls = await run(template(*steps), failing=["scan"])
    assert (state, sorted(calls)) == ("completed", ["publish", "scan"])


async def test_likely_mistake_is_shown_but_not_raised_when_warnings_are_errors(run):
    with warnings.catch_warnings(record=True, action="error") as shown:
        state, _ = await run(template(reading("notify", "$(workflow.status)")))
    assert state == "completed"
    (warning,) = shown
    assert "$(workflow.status)" in str(warning.message)


async def test_step_after_a_skipped_failure_handler_runs(run):
    steps = [
        step("a"),
        step("undo", dependsOn=["a"], runIf="Failed"),
        step("report", dependsOn=["undo"]),
    ]
    state, calls = await run(template(*steps))
    assert (state, sorted(calls)) == ("completed", ["a", "report"])


@pytest.mark.thorough
@pytest.mark.parametrize(("duration", "expected"), [("59m", "completed"), ("61m", "failed")])
async def test_clean_up_has_an_hour(run, duration, expected):
    state, _ = await run(template(step("a"), **{"finally": [step("b")]}), duration=duration)
    assert state == expected


async def test_init_container_does_not_get_the_defaults_of_the_main_container(run):
    defaults = {
        "spec": {
            "containers": [
                {"name": "main", "env": variables(A="1"), "securityContext": {"runAsUser": 7}}
            ]
        }
    }
    _, calls = await run(
        template(
            step("a", spec={"initContainers": [container(name="first")]}), podDefaults=defaults
        )
    )
    (first,) = calls["a"][0].pod["spec"]["initContainers"]
    assert calls["a"][0].env["A"] == "1"
    assert "securityContext" not in first
    assert "A" not in [variable["name"] for variable in first["env"]]


async def test_nested_template_mounts_the_workspace_only_if_it_has_one(run):
    nested = [{"name": name, "template": {"name": name}} for name in ("with", "without")]
    inner = [template(step("a"), name="with", workspace={}), template(step("a"), name="without")]
    _, calls = await run(template(*nested, workspace={"size": "1Gi"}), *inner)
    volumes = {
        path: [volume["name"] for volume in call.pod["spec"]["volumes"]]
        for path, (call,) in calls.items()
    }
    assert volumes == {
        "with.a": ["anvilmq-payload", "anvilmq-workspace"],
        "without.a": ["anvilmq-payload"],
    }


async def test_nested_template_does_not_inherit_the_allowed_names(run):
    inner = template(
        step("a", main={"image": "$(params.image)"}), name="inner", params=[{"name": "image"}]
    )
    nested = {"name": "b", "template": {"name": "inner", "params": {"image": "example.com/a"}}}
    with pytest.raises(
        ValueError, match=r"FlowTemplate inner: .*list the images in allowedNames\.images"
    ):
        await run(template(nested, allowedNames={"images": ["*"]}), inner)


async def test_nested_template_has_its_own_run_id(run):
    inner = template(reading("a", "$(run.id)"), name="inner")
    _, calls = await run(
        template(reading("a", "$(run.id)"), {"name": "b", "template": {"name": "inner"}}), inner
    )
    assert calls["a"][0].env["VALUE"] != calls["b.a"][0].env["VALUE"]


async def test_example_passes_one_run_id_to_the_nested_template_and_the_clean_up():
    async with testing.env(manifests=[EXAMPLES / "run-id.yaml"]) as env:
        stub = env.stub("*")
        handle = await env.app.run_template("run-id")
        await handle.result()
        assert [call.env["RUN_ID"] for call in stub.calls] == [handle.id, handle.id]
        assert re.fullmatch("[0-9A-Z]{26}", handle.id)


async def test_example_sends_one_idempotency_key_in_every_attempt(tmp_path):
    token = write(tmp_path, secret("start-report", Authorization="Bearer abc"))
    async with testing.env(manifests=[EXAMPLES / "start-another.yaml", token]) as env:
        env.stub("extract", result={"rows": 42})
        stub = env.stub("start-report", error="connection refused")
        handle = await env.app.run_template("extract")
        await env.advance("1h")
        with pytest.raises(errors.JobFailed):
            await handle.result()
        assert len(stub.calls) == 6
        assert len({call.request.headers["AnvilMQ-Job-Id"] for call in stub.calls}) == 1


async def test_schedule_uses_utc_by_default(tmp_path):
    nightly = resource(
        "JobScheduler", "nightly", schedule="0 2 * * *", flow={"templateRef": {"name": "pipeline"}}
    )
    async with testing.env(
        manifests=[write(tmp_path, template(reading("a", "$(run.time)")), nightly)]
    ) as env:
        stub = env.stub("a")
        await env.advance("24h")
        assert [call.env["VALUE"][10:] for call in stub.calls] == ["T02:00:00.000Z"]


@pytest.mark.parametrize(
    ("failing", "started"),
    [
        ([], ["build", "deploy"]),
        (["build"], ["alert", "build"]),
        (["deploy"], ["alert", "build", "deploy", "undo"]),
    ],
)
async def test_rollback_from_the_guide_runs_only_if_its_step_has_failed(run, failing, started):
    guide = (EXAMPLES.parents[1] / "docs/howto/migrate-from-argo-workflows.md").read_text()
    recipe = re.search(r"Handle a failure .*\| Set (.*?)\. \*\*", guide)[1]
    fields = "\n".join(re.findall(r"`(.*?)`", recipe)).replace("TASK", "deploy")
    steps = [
        step("build"),
        step("deploy", dependsOn=["build"]),
        step("undo", **yaml.safe_load(fields)),
        step("alert", dependsOn=["deploy"], runIf="Failed"),
    ]
    _, calls = await run(template(*steps), failing=failing)
    assert sorted(calls) == started
