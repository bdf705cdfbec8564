"""`anvilmq try` with stubs and with bad input, which need no container engine."""

import json

import pytest
import yaml

from tests.e2e.docs import readme, snippets
from tests.support.manifests import container, env, resource, secret, step, template, write
from tests.unit.cli.local.trying import PASSWORD

SECRET_VARIABLE = {
    "name": "PASSWORD",
    "valueFrom": {"secretKeyRef": {"name": "database", "key": "password"}},
}
ALL = ("--stub", "*=null")


def test_readme_manifests_run_with_stubs_and_without_an_engine(run):
    schedule, pipeline = readme.SCHEDULE, readme.PIPELINE
    assert run(schedule, "--stub", 'hello="done"')[:2] == (0, '"done"\n')
    assert run(pipeline, *ALL, "--stub", 'write={"rows": 3}')[:2] == (0, '{"check":null}\n')


def test_failure_prints_the_steps_on_stderr_and_exits_with_1(run):
    retried = step("load", job={"maxAttempts": 3})
    code, out, err = run(
        [template(retried, step("report", dependsOn=["load"]))],
        *ALL,
        "--fail",
        "load",
        "--no-retry",
    )
    assert (code, out) == (1, "")
    assert "load   | error: attempt 1 of 1 failed" in err
    assert "report ← load  skipped" in err


def test_flow_run_is_preferred_and_options_override_its_inputs(run):
    pipeline = template(step("a"), params=[{"name": "day"}, {"name": "parts", "type": "Integer"}])
    pipeline["spec"]["result"] = ["$(params.day)", "$(params.parts)", "$(run.date)"]
    flow_run = resource(
        "FlowRun", "monday", templateRef={"name": "pipeline"}, params={"day": "monday", "parts": 1}
    )
    _, out, _ = run([pipeline, flow_run], *ALL, "-p", "parts=8", "--at", "2090-01-31T12:00:00Z")
    assert json.loads(out) == ["monday", 8, "2090-01-31"]


def test_scheduler_runs_one_tick_in_its_time_zone(run):
    flow = {"templateRef": {"name": "pipeline"}, "params": {"day": "$(run.date)"}}
    nightly = resource(
        "JobScheduler", "nightly", schedule="0 2 * * *", timeZone="Asia/Tokyo", flow=flow
    )
    pipeline = template(step("a"), params=[{"name": "day"}], result="$(params.day)")
    assert run([nightly, pipeline], *ALL, "--at", "2020-01-31T20:00:00Z")[:2] == (
        0,
        '"2020-02-01"\n',
    )


def test_outermost_template_is_chosen_and_other_kinds_are_listed(run):
    outer = template({"name": "nested", "template": {"name": "inner"}})
    service = {"apiVersion": "v1", "kind": "Service", "metadata": {"name": "web"}}
    code, out, err = run(
        [template(step("a"), name="inner"), outer, service], "--stub", "nested.a=7"
    )
    assert (code, json.loads(out)) == (0, {"nested": {"a": 7}})
    assert err.startswith("skipped the resources that a local run does not use: 1 Service\n")


@pytest.mark.parametrize(("flag", "expected"), [("--approve", 0), ("--reject", 1)])
def test_approval_is_decided_by_an_option(run, flag, expected):
    steps = [{"name": "gate", "signal": {}}, step("a", dependsOn=["gate"])]
    assert run([template(*steps)], *ALL, flag, "gate")[0] == expected


def test_app_runs_its_handlers_and_only_the_result_reaches_stdout(run, tmp_path, monkeypatch):
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr("logging.root.handlers", [])
    monkeypatch.setattr("logging.root.level", 30)
    (tmp_path / "try_shop.py").write_text(
        "from anvilmq import Anvil\napp = Anvil()\n@app.job(queue='shop')\n"
        "def double(job, number: int):\n    print('noise')\n    job.log('doubling')\n    return 2 * number\n"
    )
    double = {
        "name": "b",
        "job": {"queue": "shop", "name": "double", "dataJSON": '"$(steps.a.result)"'},
    }
    code, out, err = run([template(step("a"), double)], "--stub", "a=4", "--app", "try_shop:app")
    assert (code, out) == (0, '{"b":8}\n')
    assert "b | doubling" in err


def test_pods_are_shown_without_the_values_of_secrets(run):
    manifests = [template(step("a", main={"env": [SECRET_VARIABLE, *env(URL="db://$(PASSWORD)")]}))]
    code, _, err = run([*manifests, secret("database", password=PASSWORD)], *ALL, "--show-pods")
    assert code == 0
    assert "secretKeyRef" in err
    assert "value: db://$(PASSWORD)" in err


def pod(**fields):
    return [template(step("a", **fields))]


CLAIM = {"volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": "shop"}}]}
CONTAINER = "spec.steps[0].job.pod.spec.containers"
LOOP = [
    template({"name": "each", "forEach": [1, 2], "template": {"name": "inner"}}),
    template({"name": "gate", "signal": {}}, step("a", dependsOn=["gate"]), name="inner"),
]
SECRET_HEADER = "apiVersion: v1\nkind: Secret\nmetadata: {name: database}\n"
BAD_INPUT = [
    (
        "metadata: {name: a}\nspec: {}",
        (),
        "kind: is required; write a Kubernetes manifest, with apiVersion",
    ),
    (
        "name: a\nschedule: '@daily'\njobTemplate: {}",
        (),
        "and `kind: JobScheduler`, move name under metadata",
    ),
    (
        pod(job={"data": [1]}),
        (),
        "job.data: must be a mapping; write any other payload as JSON text in dataJSON\n",
    ),
    (
        SECRET_HEADER + f"stringData: {{pin: !!int {PASSWORD}}}",
        (),
        "invalid YAML at line 4, column 19",
    ),
    (
        SECRET_HEADER + f"stringData: {{p: !!bool {PASSWORD}}}",
        (),
        "invalid YAML at line 4, column 17",
    ),
    (
        SECRET_HEADER + f"stringData: {{p: a,{PASSWORD},{PASSWORD}}}",
        (),
        "line 4: duplicate key in column",
    ),
    (
        SECRET_HEADER + f"stringData:\n  p:\n    {PASSWORD}: a\n    {PASSWORD}: b",
        (),
        "line 7: duplicate key in column 5",
    ),
    (
        f'{{"kind": "Secret", "stringData": {{"p": {{"{PASSWORD}": 1, "{PASSWORD}": 2}}}}}}',
        (),
        "has a duplicate key",
    ),
    (
        f"kind:\n  Secret\nstringData: {{p: a,{PASSWORD},{PASSWORD}}}",
        (),
        "line 3: duplicate key in column",
    ),
    (
        SECRET_HEADER + f"stringData:\n  p: &{PASSWORD} [*{PASSWORD}]",
        (),
        "line 5: an alias refers to a value",
    ),
    (
        SECRET_HEADER + f"password={PASSWORD}: x",
        (),
        "has an unknown field; indent its values under stringData",
    ),
    (SECRET_HEADER + "stringData: {null: x}", (), "stringData: a key is invalid"),
    (SECRET_HEADER + 'stringData: {p: "\\ud800"}', (), "Line 4 has an escaped surrogate"),
    (
        pod(main={"comand": ["true"]}),
        (),
        f"{CONTAINER}[0].comand: unknown field; did you mean command?",
    ),
    (
        pod(main={"resources": {"limits": {"memory": "1GB"}}}),
        (),
        "limits.memory: '1GB' is not a quantity",
    ),
    (
        pod(main={"env": [{"name": "N", "value": 1}]}),
        (),
        "env[0].value: must be a string; put it in quotes",
    ),
    (pod(main={"image": None}), (), f"{CONTAINER}[main].image: is required"),
    (
        pod(main={"volumeMounts": [{"name": "data", "mountPath": "/data"}]}),
        (),
        "there is no volume named 'data'",
    ),
    (pod(job={"maxAttempts": 0}), (), "spec.steps[0].job.maxAttempts: must be at least 1, got 0"),
    (pod(dependsOn=["b"]), ALL, "pipeline.yaml: FlowTemplate pipeline: spec.steps[0].dependsOn"),
    (
        [template(step("a"), name="My_Pipeline")],
        (),
        "metadata.name: must have up to 63 lower-case letters",
    ),
    (
        [template({"name": "a", "template": {"name": "inner"}})],
        (),
        "the input has no FlowTemplate named 'inner'",
    ),
    ([template({"name": "a", "template": {"name": "pipeline"}})], (), "the template runs itself"),
    ([template(step("a"), params=[{"name": "day"}])], ALL, "--param: "),
    (
        [*pod(main={"env": [SECRET_VARIABLE]}), secret("database", user=PASSWORD)],
        (),
        "has no key 'password'",
    ),
    (
        [secret("database") | {"data": {"password": PASSWORD}}],
        (),
        "data.password: is not valid base64",
    ),
    (
        f"kind: Secret\nstringData:\n  password: {PASSWORD}: x\n",
        (),
        "pipeline.yaml: invalid YAML at line 3",
    ),
    (
        pod(main={"securityContext": {"privileged": True}}),
        (),
        "securityContext.privileged: a local run does not support",
    ),
    (pod(spec={"hostNetwork": True}), (), "pod.spec.hostNetwork: a local run does not support"),
    (
        pod(spec={"containers": [container(), container(name="b")]}),
        (),
        "supports only one ordinary container",
    ),
    (pod(spec=CLAIM), (), "add --volume data=DIR"),
    (
        pod(spec=CLAIM),
        ("--volume", "shop=."),
        "--volume: no pod has a claim or a host path in a volume named 'shop'",
    ),
    (
        pod(),
        ("--image", "busybx=shop"),
        "--image: no pod has the image 'busybx'; use one of busybox:1.37",
    ),
    (pod(), ("--stub", "b=1"), "--stub: no step matches 'b'; use one of a"),
    (pod(), ("--stub", "a.0=1"), "--stub: no step matches 'a.0'; use one of a"),
    (LOOP, (*ALL, "--fail", "each.a.0"), "--fail: no step matches 'each.a.0'; use one of each.a"),
    (
        LOOP,
        (*ALL, "--approve", "*", "--reject", "each.gate.1"),
        "no approval matches 'each.gate.1'",
    ),
    (pod(), ("--stub", "a=text"), "--stub: the result of a is not JSON"),
    (pod(), ("--stub", "a=1e999"), "--stub: the result of a is not JSON"),
    (
        [template({"name": "a", "job": {"queue": "q", "name": "mail"}})],
        (),
        "nothing can run the job q/mail; add --app",
    ),
    ([template({"name": "a", "signal": {}}, step("b"))], ALL, "for a decision; add --approve a"),
    (
        [*pod(), resource("Queue", "flowtemplate-pipeline", paused=True)],
        ALL,
        "step a would never start",
    ),
    (
        [*pod(), template(step("a"), name="other")],
        (),
        "choose one with --name: flowtemplate/pipeline, flowtemplate/other",
    ),
    (
        [{"apiVersion": "batch/v1", "kind": "CronJob"}],
        ("--quiet",),
        "run: anvilmq import cronjobs < FILE | anvilmq try -",
    ),
    (pod(), (), "cannot reach the container engine at unix://"),
]


@pytest.mark.parametrize(
    ("manifests", "arguments", "message"), BAD_INPUT, ids=[case[2][-40:] for case in BAD_INPUT]
)
def test_bad_input_gets_one_error(run, manifests, arguments, message):
    code, out, err = run(manifests, *arguments)
    assert (code, out) == (2, "")
    assert len(err.splitlines()) == 1, err
    assert message in err


def test_remedies_turn_a_bare_spec_into_a_manifest_that_runs(run):
    (bare,) = (
        block.text for block in snippets.read("docs/howto/graphs.md") if block.title == "sales.yaml"
    )
    _, _, err = run(bare)
    assert (
        "add `apiVersion: anvilmq.io/v1alpha1` and `kind: FlowTemplate`, move name under metadata"
        in err
    )
    assert "and move the other fields under spec" in err

    spec = yaml.safe_load(bare)
    manifest = resource("FlowTemplate", spec.pop("name"), **spec)
    for job in (item["job"] for item in spec["steps"] if "data" in item.get("job", {})):
        _, _, err = run([manifest])
        del job["data"]
        job.update(yaml.safe_load(err.partition(", as in ")[2]))

    stubs = ("--stub", 'list=["a.csv"]', "--stub", 'check={"rows": 3, "suspicious": false}')
    code, _, err = run([manifest], "-p", "day=2030-01-31", *ALL, *stubs, "--approve", "approve")
    assert code == 0, err


def test_suggested_data_json_preserves_quotes_and_control_characters(run):
    _, _, err = run(pod(job={"data": 'it\'s "a"\x1b'}))
    assert err.endswith(""", as in dataJSON: '"it''s \\"a\\"\\u001b"'\n""")


def test_wildcard_stands_for_the_index_of_an_item(run):
    code, out, _ = run(
        LOOP, "--stub", "each.*.a=1", "--stub", "each.1.a=2", "--approve", "each.*.gate"
    )
    assert (code, json.loads(out)) == (0, {"each": [{"a": 1}, {"a": 2}]})


def test_lint_accepts_the_secrets_and_config_maps_of_a_local_run(shell, tmp_path):
    settings = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "settings"}}
    path = write(tmp_path, *pod(), secret("database", password=PASSWORD), settings)
    result = shell.run("flow", "template", "lint", str(path))
    assert result.code == 0
    assert "database: the Secret was not checked" in result.err
    assert "settings: the ConfigMap was not checked" in result.err


def test_remote_engine_is_refused_unless_it_is_named(run, monkeypatch):
    monkeypatch.setenv("DOCKER_HOST", "tcp://127.0.0.1:1")
    code, _, err = run(pod())
    assert code == 2
    assert "to use it, add --engine tcp://127.0.0.1:1" in err


@pytest.mark.parametrize(
    "field", [{"comand": ["true"]}, {"resources": {"limits": {"memory": "1GB"}}}]
)
def test_lint_warns_of_a_pod_that_kubernetes_would_reject(shell, tmp_path, field):
    job = step("a", main=field)["job"]
    path = write(
        tmp_path,
        *pod(main=field),
        resource("JobScheduler", "a", schedule="@daily", jobTemplate=job),
    )
    assert (
        "warning: spec.steps[0].job.pod.spec.containers[0]"
        in shell.run("flow", "template", "lint", str(path)).out
    )
    assert "spec.jobTemplate.pod.spec.containers[0]" in shell.run("schedule", "lint", str(path)).out
