"""`lint`, `try` and test environments give the same warnings, and `--strict` fails for them."""

import warnings

import pytest
import yaml

from anvilmq import testing
from tests.support.manifests import env, resource, step, template, write

LINT = {"JobScheduler": "schedule lint", "FlowTemplate": "flow template lint"}
WITH_VOLUME = template(step("a"), name="inner", workspace={"size": "1Gi"})
RUNS_INNER = {"templateRef": {"name": "inner"}}
CASES = {
    "$(param.day) stays as text": [template(step("a", main={"command": ["echo", "$(param.day)"]}))],
    "day is never used": [template(step("a"), params=[{"name": "day", "default": "1"}])],
    "several runs of inner share one volume": [
        template({"name": "each", "forEach": [1, 2], "template": {"name": "inner"}}),
        WITH_VOLUME,
    ],
    "each run that is replaced keeps its workspace": [
        resource("JobScheduler", "a", schedule="@daily", concurrencyPolicy="Replace", flow=RUNS_INNER),
        WITH_VOLUME,
    ],
    "starts over at the end of the minute field": [
        resource("JobScheduler", "a", schedule="*/45 * * * *", jobTemplate=step("a")["job"])
    ],
    "kubectl reads y and n as booleans": [template(step("a", main={"env": env(ANSWER="y")}))],
}  # fmt: skip


@pytest.mark.parametrize("warning", CASES)
def test_lint_warns_without_saying_ok_and_fails_only_if_strict(shell, warning):
    command = LINT[CASES[warning][0]["kind"]]
    text = yaml.safe_dump_all(CASES[warning])
    result = shell.run(f"{command} -", stdin=text)
    assert result.code == 0
    assert warning in result.out + result.err
    assert [line for line in result.lines if line.endswith(": ok") and "inner" not in line] == []
    assert shell.run(f"{command} --strict -", stdin=text).code == 1
    assert shell.run(f"{command} --strict -o json -", stdin=text).code == 1


@pytest.mark.parametrize("warning", CASES)
def test_try_warns_once(run, warning):
    code, _, err = run(CASES[warning], "--stub", "*=null")
    assert code == 0
    assert err.count(warning) == 1


@pytest.mark.parametrize("warning", CASES)
async def test_test_environment_warns_once(tmp_path, warning):
    with warnings.catch_warnings(record=True, action="always", category=UserWarning) as warned:
        async with testing.env(manifests=[write(tmp_path, *CASES[warning])]):
            pass
    (only,) = warned
    assert warning in str(only.message)


async def test_test_environment_does_not_warn_of_a_clock_change_ahead(tmp_path):
    # The clocks in Berlin skip this time on each last Sunday of March.
    timing = {"schedule": "30 2 * 3 0L", "timeZone": "Europe/Berlin"}
    scheduler = resource("JobScheduler", "a", jobTemplate=step("a")["job"], **timing)
    with warnings.catch_warnings(record=True, action="always", category=UserWarning) as warned:
        async with testing.env(manifests=[write(tmp_path, scheduler)]):
            pass
    assert warned == []


def test_strict_lint_accepts_the_manifest_of_a_scheduler_that_the_operator_owns(shell, broker):
    job = {"queue": "q", "name": "send"}
    owner = {
        "kind": "JobScheduler",
        "namespace": "shop",
        "name": "a",
        "uid": "u",
        "generation": 1,
        "spec_hash": "h",
    }
    spec = {"schedule": {"cron": "@daily"}, "job": job}
    broker.call("UpsertScheduler", scheduler={"name": "a", "spec": spec, "owner": owner})
    manifest = resource("JobScheduler", "a", schedule="@daily", jobTemplate=job)
    result = shell.run("schedule lint --server --strict -", stdin=yaml.safe_dump(manifest))
    assert (result.code, result.lines, result.err_without_times) == (0, ["stdin: a: ok"], "")


def test_lint_finds_the_unused_parameter_in_the_json_of_a_stored_template(shell):
    job = {"queue": "q", "name": "n", "data": {"day": "$(params.day)"}}
    manifest = template({"name": "a", "job": job}, params=[{"name": "day"}, {"name": "mode"}])
    assert shell.run("flow template apply -", stdin=yaml.safe_dump(manifest)).code == 0
    stored = shell.run("flow template get pipeline -o json").out
    (line,) = shell.run("flow template lint -", stdin=stored).lines
    assert "warning: parameters[1]: mode is never used" in line
