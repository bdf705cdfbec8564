"""`lint`, `try` and test environments notice what Kubernetes would reject."""

import io
import warnings

import pytest
import structlog

from anvilmq import testing
from anvilmq_cli import main
from anvilmq_cli.context import Environment
from anvilmq_cli.output.terminal import Terminal
from anvilmq_local import bundle
from tests.e2e.kubernetes.api.invalid_resources import INVALID
from tests.e2e.kubernetes.api.valid_resources import VALID
from tests.support.manifests import resource, secret, step, template, write
from tests.support.pod_mistakes import INVALID_PODS, VALID_PODS

LINT = {"JobScheduler": ("schedule", "lint"), "FlowTemplate": ("flow", "template", "lint")}
REJECTED = {
    case: manifest for case, (manifest, _) in INVALID.items() if manifest["kind"] != "Broker"
}
PASSWORD = {
    "name": "PASSWORD",
    "valueFrom": {"secretKeyRef": {"name": "database", "key": "pasword"}},
}


@pytest.fixture
def run(tmp_path):
    """Run a command on some manifests, and return its exit code and all its output."""

    def run_command(words, *manifests):
        output = io.StringIO()
        environment = Environment(Terminal(io.StringIO(), output, output), None, main.system_clock)
        code = main.run([*words, str(write(tmp_path, *manifests))], environment)
        return code, output.getvalue()

    yield run_command
    structlog.reset_defaults()


def with_pod(spec):
    return template({"name": "a", "job": {"pod": {"spec": spec}}})


@pytest.mark.parametrize(
    "case", [case for case, manifest in REJECTED.items() if manifest["kind"] in LINT]
)
def test_lint_reports_each_resource_that_the_api_server_rejects(run, case):
    manifest = REJECTED[case]
    code, output = run(LINT[manifest["kind"]], manifest)
    assert code == 1 or "(Kubernetes would reject this)" in output


@pytest.mark.parametrize("case", REJECTED)
async def test_test_environment_reports_each_resource_that_the_api_server_rejects(tmp_path, case):
    with (
        warnings.catch_warnings(action="error"),
        pytest.raises((ValueError, UserWarning), match=r"pipeline\.yaml: "),
    ):
        async with testing.env(
            manifests=[write(tmp_path, REJECTED[case], *referenced_template(REJECTED[case]))]
        ):
            pass


def referenced_template(manifest):
    """Return the template that a run or a scheduler refers to, so that its absence is not the
    error.
    """
    return [] if manifest["kind"] == "FlowTemplate" else [template(step("a"), name="example")]


@pytest.mark.parametrize("case", VALID)
def test_resource_that_the_api_server_accepts_is_not_rejected(tmp_path, case):
    assert bundle.load([write(tmp_path, VALID[case])]).rejections == []


@pytest.mark.parametrize("message", INVALID_PODS)
def test_invalid_pod_is_rejected_with_its_field(tmp_path, message):
    (rejection,) = bundle.load([write(tmp_path, with_pod(INVALID_PODS[message]))]).rejections
    assert message in rejection


@pytest.mark.parametrize("case", VALID_PODS)
def test_valid_pod_is_not_rejected(tmp_path, case):
    assert bundle.load([write(tmp_path, with_pod(VALID_PODS[case]))]).rejections == []


def test_value_that_the_run_chooses_is_not_rejected(tmp_path):
    manifest = template(
        step("a", spec={"nodeSelector": {"disk": "$(params.disk)"}}),
        params=[{"name": "disk"}],
        allowedNames={"nodes": ["ssd"]},
    )
    assert bundle.load([write(tmp_path, manifest)]).rejections == []


def test_try_refuses_with_every_rejection_even_if_the_steps_are_stubbed(run, tmp_path):
    manifest = template(step("a"), step("b"), podDefaults={"spec": {"dnsPolicy": "None"}})
    manifest["metadata"]["labels"] = {"version": 1}
    code, output = run(("try", "--stub", "*=null"), manifest)
    location = f"error: {tmp_path}/pipeline.yaml: FlowTemplate pipeline"
    assert code == 2
    assert output.splitlines() == [
        f"{location}: metadata.labels.version: must be a string; put it in quotes",
        f"{location}: spec.steps[0].job.pod.spec.dnsConfig.nameservers: is required with dnsPolicy None; add one",
    ]


@pytest.mark.parametrize(
    ("manifest", "warning"),
    [
        (
            template(step("a"), name="nightly_Report"),
            "metadata.name: must have up to 63 lower-case",
        ),
        (
            template({"name": "a", "job": {"queue": "q", "name": "n", "data": "text"}}),
            "data: must be a mapping",
        ),
        (template(step("a", spec={"dnsPolicy": "Cluster"})), "dnsPolicy: must be one of"),
        (template(step("a", main={"image": None})), "image: is required"),
    ],
)
def test_lint_only_warns_and_does_so_once(run, manifest, warning):
    code, output = run(LINT["FlowTemplate"], manifest)
    assert code == 0
    assert output.count(warning) == 1


def test_key_that_is_not_a_string_is_read_as_kubectl_reads_it(run, tmp_path):
    manifest = template(
        {"name": "a", "job": {"queue": "q", "name": "send", "data": {404: "missing"}}}
    )
    code, output = run(LINT["FlowTemplate"], manifest)
    assert code == 0
    assert "warning" not in output
    (job,) = bundle.load([write(tmp_path, manifest)]).jobs()
    assert job["data"] == {"404": "missing"}


def test_lint_does_not_apply_the_rules_of_kubernetes_to_a_bare_spec(run):
    bare = {
        "name": "nightly_Report",
        "steps": [{"name": "a", "job": {"queue": "q", "name": "n", "data": "text"}}],
    }
    code, output = run(LINT["FlowTemplate"], bare)
    assert code == 0
    assert "warning" not in output


@pytest.mark.parametrize(
    ("manifests", "warning"),
    [
        ([template(step("a", spec={"dnsPolicy": "Cluster"}))], "dnsPolicy: must be one of"),
        (
            [template(step("a", main={"env": [PASSWORD]})), secret("database", password="x")],
            "has no key 'pasword'",
        ),
        (
            [
                template(step("a")),
                resource("FlowRun", "once", templateRef={"name": "pipeline"}, params={"dya": "x"}),
            ],
            "FlowRun once: .*dya",
        ),
    ],
)
async def test_test_environment_warns_and_still_runs(tmp_path, manifests, warning):
    async def run_pipeline():
        async with testing.env(manifests=[write(tmp_path, *manifests)]) as env:
            env.stub("a", result=7)
            handle = await env.app.run_template("pipeline")
            return await handle.result()

    with pytest.warns(UserWarning, match=warning):
        result = await run_pipeline()
    assert result == {"a": 7}


async def test_test_environment_needs_no_secret_for_a_stub(tmp_path):
    with warnings.catch_warnings(record=True, action="always", category=UserWarning) as warned:
        async with testing.env(
            manifests=[write(tmp_path, template(step("a", main={"env": [PASSWORD]})))]
        ):
            pass
    assert warned == []


def test_misplaced_secret_in_metadata_is_not_shown(tmp_path):
    manifest = secret("database")
    manifest["metadata"]["hunter2"] = "x"
    assert bundle.load([write(tmp_path, manifest)]).rejections == []
