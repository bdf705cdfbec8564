"""Checking, running, drawing, approving and retrying graphs."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

SPEC = """
name: sales
params:
- {name: region, default: eu}
steps:
- name: publish
  dependsOn: [convert, approve]
  job: {queue: etl, name: publish}
- name: list
  job: {queue: etl, name: list, data: {day: $(run.date), region: $(params.region)}}
- name: convert
  forEach: $(steps.list.result.files)
  parallelism: 1
  job: {queue: etl, name: convert, data: {path: $(item)}, maxAttempts: 1}
- name: approve
  when: {value: $(steps.convert.result.0), in: [true]}
  signal: {timeoutSeconds: 60}
- name: alert
  dependsOn: [publish]
  runIf: Failed
  job: {queue: mail, name: alert}
"""


@pytest.fixture
def flow_id(shell, broker):
    assert shell.run("flow template apply -", stdin=SPEC).code == 0
    flow_id = shell.run("flow run sales").out.strip()
    lease = broker.claim("etl")
    broker.advance(8)
    broker.complete(lease, b'{"files": ["a"]}')
    return flow_id


def test_steps_are_drawn_in_running_order_and_can_be_approved(shell, broker, flow_id):
    assert shell.run("flow approve", flow_id).code == 4
    lease = broker.claim("etl")
    broker.advance(4)
    broker.complete(lease, b"true")
    broker.advance(4)
    drawn = shell.run("flow steps", flow_id)
    assert drawn.lines == [
        f"sales awaiting_approval 16s {flow_id}",
        "STEP STATE TIME TIMELINE DETAILS",
        "list completed 8s █████████·······",
        "convert ← list completed 4s ········█████··· 1 completed",
        f"approve ← convert awaiting_signal 4s ············████ times out in 56s, run `anvilmq flow approve {flow_id} approve`",
        "publish ← convert, approve pending ················ waiting for approve",
        "alert ← publish pending ················ waiting for publish",
    ]
    assert shell.run("flow tree", flow_id).out == drawn.out
    assert "waiting for publish, approve, alert" in shell.run("job why", flow_id).out
    assert (
        "send one of these to the flow: approve"
        in shell.run("flow approve", flow_id, "publish").err
    )
    assert shell.run("flow approve", flow_id).out == "approve approved\n"
    broker.complete(broker.claim("etl"))
    watched = shell.run("flow watch", flow_id)
    assert (watched.code, watched.lines[-1]) == (
        0,
        "alert ← publish skipped ················ because no dependency failed",
    )


def test_rejected_step_skips_its_dependents_and_fails_the_flow(shell, broker, flow_id):
    broker.complete(broker.claim("etl"), b"true")
    assert (
        "does not wait for a signal 'publish'" in shell.run("flow reject", flow_id, "publish").err
    )
    assert shell.run("flow reject --reason wrong", flow_id).out == "approve rejected\n"
    assert shell.run("flow reject", flow_id, "approve").out == "approve was already rejected\n"
    broker.complete(broker.claim("mail"))
    watched = shell.run("flow watch", flow_id)
    assert watched.code == 1
    assert [line.split(" ← ")[0] for line in watched.lines if " skipped " in line] == ["publish"]
    step_ids = shell.run("flow steps -o name", flow_id).lines
    assert len(step_ids) == 5
    assert "wrong" in shell.run("job get", step_ids[2]).out


def test_a_blocked_item_is_shown_with_its_cause(shell, broker, flow_id):
    lease = broker.claim("etl")
    broker.block(lease, "JobRefused", "exceeded quota")
    cause = f"job {lease['job_id']} is blocked: JobRefused: exceeded quota"
    loop, item = (line for line in shell.run("flow steps", flow_id).lines if " blocked " in line)
    assert loop.split()[0] == "convert"
    assert item.split()[0] == "[0]"
    assert "JobRefused: exceeded quota" in item
    assert cause in shell.run("job why", flow_id).out
    progress = shell.run("flow watch --timeout 12s", flow_id).err
    assert progress.count(cause) == 1
    assert "1 blocked" in progress
    broker.block(lease, "", "")
    assert "blocked" not in shell.run("flow steps", flow_id).out


def test_a_failed_item_is_shown_and_the_flow_can_be_retried_from_a_step(shell, broker, flow_id):
    broker.fail(broker.claim("etl"), "bad \x1b[2Jfile")
    drawn = shell.run("flow steps", flow_id, tty=True).out
    assert "[0]" in drawn
    jobs = set(shell.run("job list -o name").lines) - {flow_id}
    assert set(shell.run("flow steps -o name", flow_id).lines) < jobs
    assert set(shell.run("flow steps --all -o name", flow_id).lines) == jobs
    assert "\x1b[2J" not in drawn
    assert "still keep it from running" in shell.run("flow retry --from publish", flow_id).out
    assert shell.run("flow retry --from lst", flow_id).code == 3
    assert shell.run("flow retry --from list", flow_id).out == "retried from list\n"
    assert broker.job(broker.claim("etl")["job_id"]).name == "list"


def test_an_approver_finds_inspects_and_decides_an_approval(shell, broker, flow_id):
    assert shell.run("flow list --awaiting-approval -o name").lines == []
    broker.complete(broker.claim("etl"), b"true")
    assert shell.run("flow approvals").lines[1] == f"{flow_id} sales approve 0ms 1m"
    assert "awaiting_approval" in shell.run("flow list --awaiting-approval").lines[1]
    assert "State: awaiting_approval" in shell.run("flow get", flow_id).lines
    assert shell.run("flow approvals", flow_id).lines[-2:] == [
        "Results: convert: [true]",
        "Next steps: publish: null",
    ]
    shell.run("flow reject", flow_id)
    assert shell.run("flow approvals -o name").lines == []
    (row,) = [line for line in shell.run("flow steps", flow_id).lines if line.startswith("approve")]
    assert re.search(r"cancelled .* rejected at \d{4}-.*Z$", row)


def test_nested_steps_are_drawn_and_decided_by_their_paths(shell):
    region = "{name: region, steps: [{name: approve, signal: {}}, {name: apply, dependsOn: [approve], job: {queue: q, name: a}}]}"
    assert shell.run("flow template apply -", stdin=region).code == 0
    rollout = """
    timeoutSeconds: 600
    steps: [{name: each, forEach: [eu, {zone: 2}], maxFailures: 1, template: {name: region}}]
    finally: [{name: unlock, job: {queue: q, name: unlock}}]
    """
    flow_id = shell.run("flow add -", stdin=rollout).out.strip()
    assert [line.split()[2:4] for line in shell.run("flow approvals").lines[2:]] == [
        ["each.0.approve", "(eu)"]
    ]
    assert "each.0.approve, each.1.approve" in shell.run("flow approve", flow_id).err
    assert shell.run("flow reject", flow_id, "each.1.approve").code == 0
    title, _, *rows = shell.run("flow steps", flow_id).lines
    assert title == f"flow awaiting_approval 1ms {flow_id} times out in 10m"
    assert rows[0].endswith("template region, 1 failed, 1 unfinished")
    assert [re.split(" [0-9·]", row)[0] for row in rows[1:]] == [
        '[1] {"zone":2} failed', "approve cancelled", "apply ← approve skipped",
        "[0] eu running", "approve awaiting_signal", "apply ← approve pending",
        "unlock pending",
    ]  # fmt: skip
    assert shell.run("flow approve", flow_id).out == "each.0.approve approved\n"
    shell.run("flow cancel", flow_id)
    assert (
        shell.run("flow steps", flow_id)
        .lines[0]
        .endswith(f"cleaning_up 1ms {flow_id} clean-up times out in 1h")
    )


def test_a_tree_can_be_drawn_in_running_order(shell):
    nodes = "nodes: [{name: r, job: {queue: q, name: album}}, {name: cover, parent: r, job: {queue: q, name: n}}]"
    flow_id = shell.run("flow add -", stdin=nodes).out.strip()
    assert shell.run("flow steps", flow_id).lines[2:4] == [
        "cover queued ················",
        "album ← cover pending ················ waiting for cover",
    ]


def test_a_template_can_be_linted_rendered_and_applied_from_its_own_output(shell):
    assert shell.run("flow template lint -", stdin=SPEC).lines == ["stdin: sales: ok"]
    rendered = shell.run("flow template render - --at 2030-01-31T09:30:00Z", stdin=SPEC).lines
    assert 'list: {"day":"2030-01-31","region":"eu"}' in rendered
    assert 'convert: {"path":"$(item)"}' in rendered
    shell.run("flow template apply -", stdin=SPEC)
    assert "run if failed" in shell.run("flow template get sales").out
    assert (
        "unchanged"
        in shell.run(
            "flow template apply -", stdin=shell.run("flow template get sales -o yaml").out
        ).out
    )


@pytest.mark.parametrize(
    ("old", "new", "message"),
    [
        (
            "- name: list\n",
            "- name: list\n  dependsOn: [alert]\n",
            "cycle (publish -> convert -> list -> alert -> publish)",
        ),
        (
            "[convert, approve]",
            "[convert, aprove]",
            "steps[0].dependsOn: in step 'publish', there is no step named",
        ),
        (
            "$(steps.list.result.files)",
            "$(steps.lists.result)",
            "steps[2].forEach: in step 'convert'",
        ),
        ("$(run.date)", "$(item)", "steps[1].job.data: in step 'list'"),
        ("in: [true]", "notIn: [[]]", "steps[3].when.notIn: in step 'approve'"),
        ("name: alert\n", "name: a.b\n", "steps[4].name: in step 'a.b'"),
        ("name: alert}", "name: alert, headers: {A: c}}", "steps[4].job.headers"),
        ("$(item)", "$(itme)", "'$(item)', '$(item.FIELD)', '$(flow.state)'"),
        ("$(params.region)", "$(params.regoin)", "use one of params.region, run.date"),
        (
            "{value: $(steps.convert.result.0), in: [true]}",
            "$(steps.convert.result.0) == true",
            "steps[3].when: must be a mapping, such as {value: $(steps.check.result), in: [true]}",
        ),
        (
            "{timeoutSeconds: 60}",
            "true",
            "steps[3].signal: must be a mapping with the fields timeoutSeconds",
        ),
        ("runIf: Failed", "runIf: Always", "steps[4].runIf: must be one of"),
        (
            "params:",
            "nodes: [{name: a, job: {queue: q, name: n}}]\nparams:",
            "steps: cannot be combined with nodes",
        ),
    ],
)
@pytest.mark.parametrize("command", ["lint", "apply"])
def test_errors_name_the_field_as_the_file_spells_it(shell, command, old, new, message):
    result = shell.run(f"flow template {command} -", stdin=SPEC.replace(old, new))
    assert result.code != 0
    assert message in result.err


def test_unknown_reference_outside_a_template_lists_the_valid_forms(shell):
    result = shell.run(
        "flow add -",
        stdin="steps: [{name: a, forEach: [1], job: {queue: q, name: n, data: $(itme)}}]",
    )
    assert "unknown placeholder '$(itme)'" in result.err
    assert "'$(item)'" in result.err


def test_retry_says_why_it_retried_nothing(shell, broker):
    steps = """
    steps:
    - {name: extra, optional: true, job: {queue: a, name: n, maxAttempts: 1}}
    - {name: main, job: {queue: b, name: n}}
    """
    flow_id = shell.run("flow add -", stdin=steps).out.strip()
    broker.fail(broker.claim("a"), "broken")
    result = shell.run("flow retry", flow_id)
    assert (result.code, result.out) == (0, "0 retried\n")
    assert "optional" in result.err
    assert "--from STEP" in result.err
    assert shell.run("flow retry --from extra", flow_id) == (0, "retried from extra\n", "")


def test_lint_skips_the_other_resources_of_the_example(shell):
    result = shell.run(
        "flow template lint", str(Path(__file__).parents[3] / "examples/kubernetes/graph.yaml")
    )
    assert result.code == 0
    assert "the JobScheduler was not checked" in result.err


def test_flow_add_takes_steps_and_an_idempotency_key(shell):
    steps = "steps: [{name: a, job: {queue: q, name: n}}]"
    first, second = (shell.run("flow add - --idempotency-key k", stdin=steps) for _ in range(2))
    assert first.out == second.out != ""
    assert (
        "steps[0].dependsOn: in step 'a'"
        in shell.run("flow add -", stdin=steps.replace("a,", "a, dependsOn: [b],")).err
    )


def test_lint_does_not_need_the_dependencies_of_the_broker():
    code = "import sys, anvilmq_cli.input.template_rules; sys.exit('structlog' in sys.modules or 'croniter' in sys.modules)"
    assert subprocess.run([sys.executable, "-c", code], check=False).returncode == 0


def lint(shell, fields):
    return shell.run(
        "flow template lint -", stdin=f"{{name: t, params: [{{name: day}}], {fields}}}"
    )


@pytest.mark.parametrize(
    ("when", "error"),
    [
        (
            "{value: $(params.day), greaterThan: 1}",
            "steps[0].when.value: in step 'a', the comparison can never match",
        ),
        (
            "{value: 1, lessThan: $(run.date)}",
            "steps[0].when.lessThan: in step 'a', the comparison can never match",
        ),
        (
            "{value: 1, lessThan: '2'}",
            "steps[0].when.lessThan: in step 'a', the value must be a number",
        ),
        ("{value: 1, lessThan: 2, in: [1]}", "steps[0].when: step 'a' must list either"),
        ("{lessThan: 2}", "steps[0].when.value: is required"),
        (
            "{value: 1, all: [{value: 1, in: [1]}]}",
            "steps[0].when.all: step 'a' must have all of its comparisons",
        ),
        (
            "{any: [{all: [{value: 1, in: [1]}]}]}",
            "steps[0].when.any: step 'a' must have all of its comparisons",
        ),
        (
            "{all: [{any: [{value: 1, in: [1]}]}]}",
            "steps[0].when.all: step 'a' must have all of its comparisons",
        ),
        (
            "{any: [{value: $(steps.b.result), in: [1]}]}",
            "steps[0].when.any[0].value: in step 'a', there is no step",
        ),
        (
            "{all: [{all: [{value: 1, in: [1]}]}]}",
            "steps[0].when.all: step 'a' must have all of its comparisons",
        ),
        (
            "{all: [{value: $(steps.b.result), in: [1]}]}",
            "steps[0].when.all[0].value: in step 'a', there is no step",
        ),
        (
            f"{{all: [{'{value: 1, in: [1]},' * 17}]}}",
            "steps[0].when.all: must have at most 16 conditions",
        ),
    ],
)
def test_an_invalid_condition_names_its_field(shell, when, error):
    assert (
        error in lint(shell, f"steps: [{{name: a, job: {{queue: q, name: n}}, when: {when}}}]").err
    )


def test_lint_checks_the_result_and_rejects_a_reference_that_stays_as_text(shell):
    steps = "steps: [{name: a, job: {pod: {spec: {containers: [{name: main, image: a, args: [$(params.day)]}]}}}}]"
    assert (
        "result: there is no step named 'b'"
        in lint(shell, f"{steps.replace('$(params.day)', 'a')}, result: $(steps.b.result)").err
    )
    assert lint(shell, f"{steps}, workspace: {{size: $(params.day)}}").err.startswith(
        "error: stdin: t: steps[0].job.pod.spec.containers[main].args[0]: $(params.day) stays as text; "
        'put it in the value of a variable, and write "$VARIABLE" if this is a shell script, '
        "or $(VARIABLE) if it is an argument that is not run as code"
    )


def test_a_template_shows_its_conditions_and_its_result(shell):
    when = "{all: [{value: $(params.n), greaterThan: 1, lessThan: 5}, {value: $(params.n), notIn: [3]}]}"
    steps = f"[{{name: a, job: {{queue: q, name: n}}, when: {when}}}]"
    spec = f"{{name: t, params: [{{name: n, type: Integer}}], steps: {steps}, result: $(steps.a.state)}}"
    assert shell.run("flow template apply -", stdin=spec).code == 0
    shown = shell.run("flow template get t").out
    assert 'when "$(params.n)" > 1 and "$(params.n)" < 5 and "$(params.n)" not in [3]' in shown
    assert '(the result is "$(steps.a.state)")' in shown
    assert (
        "unchanged"
        in shell.run(
            "flow template apply -", stdin=shell.run("flow template get t -o yaml").out
        ).out
    )
