"""Applying, linting and rendering flow templates."""

import re
from pathlib import Path

import pytest
import yaml

from anvilmq_cli.flows import flow_files
from anvilmq_manifests import export
from anvilmq_proto.v1 import flow_template_service_pb2 as pb

MANIFEST = """
apiVersion: anvilmq.io/v1alpha1
kind: FlowTemplate
metadata:
  name: import
spec:
  params:
  - name: day
    description: Delivery date
  - name: parts
    type: Integer
    default: 2
    enum: [2, 7]
  - name: all
    type: Boolean
    default: true
  nodes:
  - name: publish
    job:
      queue: catalogue
      name: publish
      data: {day: $(params.day), all: $(params.all), price: "$$(5)"}
      labels: {run: "$(run.date)"}
  - name: load
    parent: publish
    onFailure: FailParent
    job:
      queue: catalogue
      name: load
      data: {parts: $(params.parts), path: "in/$(params.day)/$(params.parts)", at: $(run.time)}
"""


@pytest.fixture
def file(tmp_path: Path) -> str:
    path = tmp_path / "import.yaml"
    path.write_text(MANIFEST)
    return str(path)


def test_apply_converts_a_manifest(shell, broker, file):
    result = shell.run("flow", "template", "apply", file)
    assert result.out.splitlines() == ["NAME     OUTCOME   NODES", "import   created   2"]
    (request,) = broker.requests("UpsertFlowTemplate")
    template = request.template
    day, parts, _ = template.parameters
    assert (day.name, day.type, day.HasField("default_json")) == (
        "day",
        pb.PARAMETER_TYPE_STRING,
        False,
    )
    assert (parts.default_json, list(parts.enum_json)) == ("2", ["2", "7"])
    assert [(child.key, child.on_failure) for child in template.root.children] == [("load", 2)]


def test_invalid_file_applies_nothing(shell, broker, file):
    result = shell.run("flow", "template", "apply", file, "-", stdin="name: x\nnodes: []")
    assert result.code == 2
    assert "stdin: x: nodes: must contain" in result.err
    assert not broker.calls


def test_get_output_can_be_applied_again(shell, file):
    shell.run("flow template apply", file)
    exported = shell.run("flow template get import -o yaml").out
    assert shell.run("flow template apply -", stdin=exported).lines[1] == "import unchanged 2"
    details = shell.run("flow template get import").out
    assert "day: string, required (Delivery date)" in details
    assert "parts: integer = 2, one of 2, 7" in details
    assert "└─ load  catalogue/load  fail_parent" in details


def test_list_and_rm(shell, file):
    shell.run("flow template apply", file)
    shell.run(
        "schedule apply -",
        stdin="name: s\neverySeconds: 9\nflow: {templateRef: {name: import}, params: {day: x}}",
    )
    assert shell.run("flow template list --prefix im").lines[1] == "import 2 day,parts,all - 0ms -"
    assert shell.run("flow template rm import").code == 4
    assert shell.run("flow template rm import --force") == (0, "", "import removed\n")
    assert shell.run("flow template list").out == ""


def test_lint_accepts_a_valid_template_offline(shell, file):
    result = shell.run("flow", "template", "lint", file)
    assert (result.code, result.out, result.err) == (0, f"{file}: import: ok\n", "")
    assert not shell.connections


@pytest.mark.parametrize(
    ("old", "new", "message"),
    [
        (
            "$(params.day), all",
            "$(params.dya), all",
            "spec.nodes[0].job.data: ",
        ),
        ("$(run.date)", "$(run.date", "spec.nodes[0].job.labels.run: "),
        ("default: 2", "default: 3", "spec.params[1].default: "),
        ("default: 2", "default: two", "spec.params[1].default: "),
        ("name: day", "name: 1day", "spec.params[0].name: "),
        ("parent: publish", "parent: unknown", "nodes[1].parent: 'unknown' must be"),
        (
            "queue: catalogue\n      name: load",
            "queue: ''\n      name: load",
            "nodes[1].job.queue: is required",
        ),
        (
            "name: load\n      data",
            'name: "a\\tb"\n      data',
            "nodes[1].job.name: 'a\\tb' must be 1-128 bytes",
        ),
    ],
)
def test_lint_names_the_invalid_field(shell, old, new, message):
    assert old in MANIFEST
    result = shell.run("flow", "template", "lint", "-", stdin=MANIFEST.replace(old, new, 1))
    assert result.code == 1
    assert message in result.err
    assert result.out == ""


def test_excessive_depth_is_reported_once(shell):
    nodes = "\n".join(
        f"- {{name: n{n}, parent: n{n - 1}, job: {{queue: q, name: n}}}}" for n in range(1, 13)
    )
    text = f"name: deep\nnodes:\n- {{name: n0, job: {{queue: q, name: n}}}}\n{nodes}"
    result = shell.run("flow", "template", "lint", "-", stdin=text)
    [error] = result.err.splitlines()
    assert error.startswith(
        "error: stdin: deep: the flow would have 13 levels, but the limit is 10; flatten it"
    )


@pytest.mark.parametrize(
    ("workspace", "code", "text"),
    [
        (
            "{size: 1Gi}",
            0,
            "outer: warning: workspace: several runs of inner share one volume",
        ),
        ("{size: 1Gi, private: true}", 0, "outer: ok\n"),
        ("{private: true}", 1, "workspace: a private workspace needs a size"),
    ],
)
def test_lint_compares_the_workspaces_of_the_templates_that_it_is_given(
    shell, workspace, code, text
):
    inner = f"name: inner\nworkspace: {workspace}\nsteps: [{{name: a, job: {{queue: q, name: n}}}}]"
    outer = "name: outer\nsteps: [{name: each, forEach: [1, 2], template: {name: inner}}]"
    result = shell.run("flow", "template", "lint", "-", stdin=f"{inner}\n---\n{outer}")
    assert result.code == code
    assert ("warning" in result.out) == ("warning" in text)
    assert text in result.out + result.err


def test_unused_parameter_is_a_warning(shell):
    text = MANIFEST.replace("all: $(params.all)", "all: true")
    result = shell.run("flow", "template", "lint", "-", stdin=text)
    warning = (
        "spec.params[2]: all is never used; "
        "write $(params.all) in a job's data or a pod's variable, or remove the parameter"
    )
    assert (result.code, result.out) == (0, f"stdin: import: warning: {warning}\n")
    items = shell.run("flow", "template", "lint", "-", "-o", "json", stdin=text).json["items"]
    assert items == [{"where": "stdin: import", "problems": [], "warnings": [warning]}]


def test_render_substitutes_placeholders_offline(shell, file):
    result = shell.run(
        "flow",
        "template",
        "render",
        file,
        "-p",
        "day=2026-11-30",
        "-p",
        "parts=7",
        "--at",
        "2026-12-01T01:00:00+02:00",
    )
    assert result.out.splitlines() == [
        "catalogue/publish",
        "└─ load  catalogue/load  fail_parent",
        'root: {"day":"2026-11-30","all":true,"price":"$(5)"}',
        'load: {"parts":7,"path":"in/2026-11-30/7","at":"2026-11-30T23:00:00.000Z"}',
    ]
    root = shell.run("flow", "template", "render", file, "-p", "day=x", "-o", "json").json["root"]
    assert root["job"]["labels"] == {"run": "2030-03-17"}
    assert not shell.connections


@pytest.mark.parametrize(
    ("words", "message"),
    [
        ([], "day"),
        (["-p", "day=x", "-p", "parts=3"], "parts"),
        (["-p", "day=x", "-p", "dya=y"], "did you mean 'day'?"),
    ],
)
def test_render_names_the_invalid_parameter(shell, file, words, message):
    result = shell.run("flow", "template", "render", file, *words)
    assert result.code == 2
    assert message in result.err


@pytest.mark.parametrize("policy", ["AllRuns", "NewRuns"])
def test_edit_and_retry_say_when_they_change_the_definitions_of_a_run(shell, broker, policy):
    def apply(job):
        document = f"{{name: etl, updatePolicy: {policy}, steps: [{{name: load, job: {{queue: mail, name: {job}}}}}]}}"
        return shell.run("flow template apply -", stdin=f"---\n{document}").err

    assert apply("v1") == ""
    flow_id = broker.call("RunFlowTemplate", template="etl").flow_id
    assert ("1 active run will start" in apply("v2")) == (policy == "AllRuns")
    shell.run("flow cancel", flow_id)
    plan = shell.run("flow retry --dry-run", flow_id).err
    would_switch = "a retry would switch the run to the current pods and nested templates of etl"
    assert (would_switch in plan) == (policy == "NewRuns")
    assert "now uses" not in plan
    assert ("now uses the current" in shell.run("flow retry", flow_id).err) == (policy == "NewRuns")


def test_list_shows_the_last_run(shell, broker, file):
    shell.run("flow", "template", "apply", file)
    flow_id = shell.run("flow run import -p day=1").out.strip()
    shell.run("flow cancel", flow_id)
    assert re.search(r"LAST RUN\n.* cancelled \w+ ago", shell.run("flow template list").out)


def test_runs_show_their_parameters(shell, file):
    shell.run("flow template apply", file)
    long_day = "x" * 200
    flow_ids = [
        shell.run(f"flow run import --param all=true --param day={day}").out.strip()
        for day in ("mon", long_day)
    ]
    newest, oldest = shell.run("flow list").lines[1:]
    assert oldest.endswith('day="mon" all=true')
    assert newest.endswith(f'day="{"x" * 79}… all=true')
    assert f'day="{long_day}"' in shell.run("flow get", flow_ids[1]).out
    flow = shell.run("flow get -o json", flow_ids[0]).json
    assert (flow["template"], flow["parameters"]) == ("import", {"all": "true", "day": '"mon"'})


def test_exported_manifest_converts_to_the_same_template():
    examples = [
        path.read_text() for path in (Path(__file__).parents[3] / "examples").glob("[kp]*/*.yaml")
    ]
    documents = [
        document for text in (MANIFEST, *examples) for document in yaml.safe_load_all(text)
    ]
    templates = [document for document in documents if document["kind"] == "FlowTemplate"]
    assert len(templates) > 5
    for document in templates:
        template = flow_files.to_template(document)
        spec, omitted = export.template(template)
        assert set(omitted) <= {"maxStarts"}  # The job of a pod has this option.
        for step in (*template.root.graph.steps, *template.root.graph.finally_steps):
            if step.job.policy.HasField("max_starts"):
                step.job.policy.ClearField("max_starts")
        assert flow_files.to_template(document | {"spec": spec}) == template


def test_unquoted_star_gets_advice(shell):
    for schedule in ("*/5 * * * *", "* * * * *", "*5"):
        assert "in quotes" in shell.run("schedule apply -", stdin=f"schedule: {schedule}").err


def test_run_can_require_the_version_of_its_template(shell, tmp_path):
    path = tmp_path / "migrate.yaml"
    path.write_text(
        "{name: migrate, version: '1.10', updatePolicy: AllRuns, steps: [{name: schema, job: {queue: db, name: migrate}}]}"
    )
    assert "version: needs updatePolicy: NewRuns" in shell.run("flow template apply", str(path)).err
    path.write_text(path.read_text().replace("updatePolicy: AllRuns, ", ""))
    assert shell.run("flow template apply", str(path)).code == 0
    assert "which has version '1.10'" in shell.run("flow run migrate --template-version 1.1").err
    assert shell.run("flow run migrate --template-version 1.10").code == 0


def test_waiting_run_shows_its_place_in_line_and_the_holder(shell, tmp_path):
    guide = (Path(__file__).parents[3] / "docs/howto/graphs.md").read_text()
    path = tmp_path / "migrate.yaml"
    path.write_text(re.search(r"```yaml\n(name: migrate\n.*?)```", guide, re.DOTALL)[1])
    assert shell.run("flow template apply", str(path)).code == 0
    assert "1 at a time for each $(params.database)" in shell.run("flow template get migrate").out
    holder, other, waiter = (
        shell.run(f"flow run migrate -p database={name}").out.strip() for name in "aba"
    )
    for command in ("flow get", "flow tree", "job why"):
        assert (
            f"concurrency slot (number 1 in line, held by {holder})"
            in shell.run(command, waiter).out
        )
        assert "slot" not in shell.run(command, other).out


def test_flow_add_refuses_a_limit_that_it_would_ignore(shell):
    document = "{concurrency: {}, steps: [{name: schema, job: {queue: db, name: migrate}}]}"
    assert "concurrency: not supported by `flow add`" in shell.run("flow add -", stdin=document).err
