"""Dry runs of retries, several done steps, guarded approvals, and edits of a concurrency limit."""

import json
import re

import pytest

PAYROLL = """
name: payroll
updatePolicy: AllRuns
steps:
- {name: pay, forEach: [ada, bob, cy], job: {queue: mail, name: pay, maxAttempts: 1}}
- {name: approve, dependsOn: [pay], signal: {}}
- {name: report, dependsOn: [approve], job: {queue: mail, name: report}}
"""
STEP = "[{name: work, job: {queue: mail, name: work}}]"


@pytest.fixture
def flow_id(shell, broker):
    """Provide a run in which `pay.1` and `pay.2` have failed."""
    shell.run("flow template apply -", stdin=PAYROLL)
    flow_id = shell.run("flow run payroll").out.strip()
    broker.complete(broker.claim())
    for _ in range(2):
        broker.fail(broker.claim())
    return flow_id


def apply(shell, name, concurrency, steps=STEP):
    limit = f"concurrency: {concurrency}, " if concurrency else ""
    result = shell.run("flow template apply -", stdin=f"{{name: {name}, {limit}steps: {steps}}}")
    assert result.code == 0, result.err
    return result


def test_several_steps_are_marked_and_repeating_the_command_changes_nothing(shell, broker, flow_id):
    command = f"flow retry {flow_id} --done pay.1 --done pay.2"
    assert shell.run(command) == (0, "pay.1, pay.2 marked as done, 4 retried\n", "")
    before = broker.jobs()
    assert shell.run(command) == (0, "pay.1, pay.2 already done, 0 retried\n", "")
    assert broker.jobs() == before


def test_each_done_step_gets_its_own_result(shell, broker, flow_id):
    assert (
        shell.run(f"flow retry {flow_id} --done pay.1 --result 5 --done pay.2 --result 6").code == 0
    )
    (loop,) = [job for job in broker.jobs() if job.node_key == "pay"]
    assert broker.job(loop.job_id).result == b'[{"ok":true},5,6]'


def test_several_flows_are_retried_although_one_is_refused(shell, broker, flow_id):
    plain_id = broker.add_failed()
    result = shell.run(f"flow retry {plain_id} {flow_id}")
    assert result.out == f"{flow_id}: 6 retried\n"
    assert result.err.startswith(f"error: skipped flow {plain_id}: ")
    assert result.code == 3


def test_flow_without_the_step_is_skipped_and_json_is_one_document(shell, flow_id):
    apply(shell, "other", "")
    other_id = shell.run("flow run other").out.strip()
    result = shell.run(f"flow retry {other_id} {flow_id} --from pay.1 -o json")
    assert list(json.loads(result.out)) == [flow_id]
    assert result.err.startswith(f"error: skipped flow {other_id}: the flow has no step 'pay.1'")


def test_retry_from_a_removed_item_names_its_loop(shell, broker, flow_id):
    (paid,) = [job for job in broker.jobs() if job.node_key == "0"]
    assert shell.run("job rm", paid.job_id).code == 0
    result = shell.run(f"flow retry {flow_id} --from pay.0")
    assert result.code == 3
    assert result.err.endswith("; if it has been removed, use --from pay to run it again\n")


def test_dry_run_by_filter_lists_the_runs_and_has_the_count_of_the_retry(shell, flow_id):
    plan = shell.run("job retry --queue mail --dry-run")
    assert re.fullmatch(
        rf"FLOW +NAME +RUN TIME +STEPS\n{flow_id} +payroll +[-0-9]+ [:0-9]+ UTC +pay.1, pay.2, approve, report\n",
        plan.out,
    )
    assert plan.err == "6 jobs would be retried\n"
    assert shell.run("job retry --queue mail --yes").out == "6 retried\n"


def test_dry_run_by_id_lists_the_steps(shell, flow_id):
    assert (
        shell.run("job retry --dry-run", flow_id).out
        == f"{flow_id}: pay.1, pay.2, approve, report would run\n"
    )


@pytest.mark.parametrize("output", ["", "-o name"])
def test_filter_leaves_a_rejected_approval_alone(shell, broker, flow_id, output):
    shell.run(f"flow retry {flow_id} --done pay.1 --done pay.2")
    shell.run(f"flow reject {flow_id} --reason no")
    before = broker.jobs()
    result = shell.run(f"job retry --queue mail --yes {output}")
    assert f"skipping flow {flow_id}: approval 'approve' was rejected" in result.err
    assert result.code == 4
    assert broker.jobs() == before


def test_filter_prints_the_ids_of_the_matching_jobs_of_a_graph(shell, flow_id):
    failed = shell.run("job list --queue mail --state failed -o name").lines
    assert shell.run("job retry --queue mail --yes -o name").lines == failed


def test_other_failed_steps_are_named(shell, flow_id):
    assert (
        shell.run(f"flow retry {flow_id} --done pay.1").err
        == "these failed steps run again: pay.2\n"
    )


@pytest.mark.parametrize(
    ("options", "lines"),
    [
        ("", ["pay.1 would run", "pay.2 would run"]),
        ("--done pay.1", ["pay.1 would be marked as done", "pay.2 would run"]),
        ("--from pay.0", ["pay.0 would run again, although it has completed"]),
    ],
)
def test_dry_run_names_the_steps_and_changes_nothing(shell, broker, flow_id, options, lines):
    before = broker.jobs()
    printed = shell.run(f"flow retry {flow_id} --dry-run {options}").out.splitlines()
    assert printed == [*lines, "approve would run", "report would run"]
    assert broker.jobs() == before


def test_dry_run_says_that_it_does_not_evaluate_conditions(shell, flow_id):
    assert (
        shell.run(f"flow retry {flow_id} --dry-run").err
        == "a step is skipped if its when or runIf is not met\n"
    )


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ("--from pay --from report", "--from: was given with different values"),
        ("--done pay.1 --result 1 --result 2", "--result: was given with different values"),
        (
            "--done pay.1 --done pay.2 --result 1",
            "--result: must be given once for each --done, in the same order",
        ),
    ],
)
def test_options_that_would_lose_a_value_are_refused(shell, flow_id, options, message):
    result = shell.run(f"flow retry {flow_id} {options}")
    assert result.code == 2
    assert message in result.err


@pytest.mark.parametrize(("verb", "verdict"), [("approve", "approved"), ("reject", "rejected")])
def test_decision_can_be_refused_if_the_step_was_retried_since_it_was_shown(
    shell, broker, flow_id, verb, verdict
):
    def shown_option():
        return re.search(r"--if-started-at \d+", shell.run("flow approvals", flow_id).out)[0]

    shell.run(f"flow retry {flow_id} --done pay.1 --done pay.2")
    outdated = shown_option()
    broker.advance(1)
    shell.run(f"flow retry {flow_id} --from pay.0")
    broker.complete(broker.claim())
    refused = shell.run(f"flow {verb} {flow_id} {outdated}")
    assert refused.code == 4
    assert "has been retried since you read it" in refused.err
    assert shell.run(f"flow {verb} {flow_id} {shown_option()}").out == f"approve {verdict}\n"


@pytest.mark.parametrize("value", ["", "0", "soon", "2026-01-01T00:00:00"])
def test_start_time_that_would_disable_the_check_is_refused(shell, flow_id, value):
    assert shell.run(f"flow approve {flow_id} approve --if-started-at", value).code == 2


def test_apply_counts_the_runs_outside_a_new_limit_and_the_list_shows_the_waiting_ones(shell):
    apply(shell, "migrate", None)
    shell.run("flow run migrate")
    assert (
        "the concurrency limit does not count 1 unfinished run"
        in apply(shell, "migrate", "{limit: 1}").err
    )
    for _ in range(2):
        shell.run("flow run migrate")
    states = [line.split()[3] for line in shell.run("flow list").out.splitlines()[1:]]
    assert states == ["awaiting_slot", "waiting_children", "waiting_children"]


def slot_findings(shell):
    return [
        check["detail"]
        for check in shell.run("doctor -o json").json["checks"]
        if check["check"] == "slots"
    ]


def test_doctor_names_a_long_line(shell, monkeypatch):
    monkeypatch.setattr("anvilmq_cli.admin.slot_lines._LONG_LINE", 2)
    apply(shell, "migrate", "{limit: 1}")
    for _ in range(2):
        shell.run("flow run migrate")
    assert slot_findings(shell) == []
    shell.run("flow run migrate")
    (finding,) = slot_findings(shell)
    assert finding.startswith("migrate: at least 2 runs are waiting for a concurrency slot")


def test_doctor_does_not_give_a_truncated_count_of_pinned_runs_as_exact(shell, monkeypatch):
    monkeypatch.setattr("anvilmq_cli.admin.slot_lines._LONG_LINE", 2)
    monkeypatch.setattr("anvilmq_broker.store.rows.run_limits._MAX_RUNS", 3)
    template = f"{{name: migrate, updatePolicy: NewRuns, concurrency: {{limit: 1}}, steps: {STEP}}}"
    shell.run("flow template apply -", stdin=template)
    for _ in range(5):
        shell.run("flow run migrate")
    (finding,) = slot_findings(shell)
    assert finding.startswith("migrate: at least 2 runs are waiting for a concurrency slot")


def test_doctor_names_two_runs_that_wait_for_each_other(shell, broker):
    for own, other in ("ab", "ba"):
        apply(shell, f"use-{other}", f"{{name: {other}}}")
        nested = f"{{name: then, dependsOn: [work], template: {{name: use-{other}}}}}"
        apply(shell, f"hold-{own}", f"{{name: {own}}}", f"[{STEP[1:-1]}, {nested}]")
    first, second = (shell.run(f"flow run hold-{name}").out.strip() for name in "ab")
    broker.complete(broker.claim())
    assert slot_findings(shell) == []
    broker.complete(broker.claim())
    assert slot_findings(shell) == [
        f"the runs {first} and {second} are waiting for each other's slots"
    ]
