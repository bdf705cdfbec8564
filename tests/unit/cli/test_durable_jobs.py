"""Inspecting, signalling and restarting the jobs of durable handlers."""

import pytest

from tests.support import durable


@pytest.fixture
def job_id(broker):
    """A job that has saved a step and waits for a signal for one hour."""
    job_id = broker.add(idempotency_key="order-1")
    lease = broker.claim()
    broker.call("SaveSteps", steps=[lease | {"name": "charge", "value": b'"ch-1"'}])
    wait = {"kind": "CHECKPOINT_KIND_SIGNAL_WAIT", "name": "picked-up", "duration_ms": 3_600_000}
    broker.settle(lease, "SUSPEND", waits=[wait])
    return job_id


def test_why_and_get_show_the_wait_and_the_saved_steps(shell, job_id):
    assert shell.run(f"job why {job_id}").out.startswith(
        "delayed: waiting for the signal 'picked-up' until "
    )
    details = shell.run(f"job get {job_id}").out
    assert '+0ms  step charge     done     0ms  "ch-1"' in details
    assert "+0ms  wait picked-up  waiting  0ms  until " in details
    assert "Attempt 1:" not in details


def test_why_names_a_misspelled_signal(shell, job_id):
    shell.run(f"job signal {job_id} pickedup")
    assert "; received but not used: 'pickedup'" in shell.run(f"job why {job_id}").out


def test_send_adds_a_message_for_each_id(shell, broker, job_id):
    for flags in ("", "", "--message-id a", "--message-id a"):
        assert shell.run(f"job send {job_id} approval -d 7 {flags}").code == 0
    assert shell.run(f"job send {job_id} approval -d 8 --message-id a").code == 4
    assert shell.run(f"job get {job_id}").out.count("message approval  unread") == 3


def test_get_lists_each_try_and_retry_names_the_steps_that_ran_after_the_failure(shell, broker):
    job_id, lease = broker.add(), broker.claim()
    failure = {
        "kind": "CHECKPOINT_KIND_STEP_FAILURE",
        "name": "charge",
        "error": {"type": "Declined", "message": "no"},
    }
    steps = [
        failure | {"status": "CHECKPOINT_STATUS_PENDING", "tries": 1, "duration_ms": 30},
        failure | {"status": "CHECKPOINT_STATUS_FAILED", "tries": 2, "duration_ms": 20, "turn": 1},
        {"name": "release", "turn": 2, "after_turn": 1},
    ]
    broker.call("SaveSteps", steps=[lease | step for step in steps])
    broker.settle(lease, "FAIL", non_retryable=True, discarded_failures=["charge"])
    details = shell.run(f"job get {job_id}").out
    assert "step charge (try 1)  retried  30ms  Declined: no" in details
    assert "step charge (try 2)  failed   20ms  Declined: no" in details
    refused = shell.run(f"job retry {job_id}")
    assert refused.code == 4
    assert "may have undone earlier ones: release." in refused.err
    assert shell.run(f"job retry {job_id}", stdin="n\n", tty=True).code == 4
    confirmed = shell.run(f"job retry {job_id}", stdin="y\n", tty=True)
    assert confirmed.code == 0
    assert "Retry it anyway?" in confirmed.err


@pytest.mark.parametrize("output", ["", "-o name"])
def test_retry_by_filter_skips_and_names_a_compensated_job_unless_it_is_included(
    shell, broker, output
):
    compensated, lease = broker.add(), broker.claim()
    broker.call("SaveSteps", steps=[lease | step for step in durable.COMPENSATED_STEPS])
    broker.settle(lease, "FAIL", non_retryable=True, discarded_failures=["charge"])
    plain = broker.add()
    broker.settle(broker.claim(), "FAIL", non_retryable=True)
    preview = shell.run(f"job retry --queue mail --dry-run {output}").err
    assert f"job {compensated} is skipped" in preview
    assert "1 job would be retried" in preview
    result = shell.run(f"job retry --queue mail --yes {output}")
    assert (result.code, result.out.strip()) == (4, plain if output else "1 retried, 1 skipped")
    assert f"job {compensated} is skipped" in result.err
    assert "--include-compensated" in result.err
    result = shell.run(f"job retry --queue mail --yes --include-compensated {output}")
    assert (result.code, result.out.strip()) == (0, compensated if output else "1 retried")


@pytest.mark.parametrize("override", ["--include-compensated", "ID"])
@pytest.mark.parametrize("flags", ["", "--failed-in mail", "-o name"])
def test_redrive_by_filter_skips_and_names_a_compensated_job_unless_it_is_included(
    shell, broker, flags, override
):
    broker.call("UpdateQueue", queue="mail", config={"dead_letter_queue": "dead"})
    compensated, lease = broker.add(), broker.claim()
    broker.call("SaveSteps", steps=[lease | step for step in durable.COMPENSATED_STEPS])
    broker.settle(lease, "FAIL", non_retryable=True, discarded_failures=["charge"])
    broker.add()
    broker.settle(broker.claim(), "FAIL", non_retryable=True)
    result = shell.run(f"job redrive --queue dead --yes {flags}")
    assert result.code == 4
    assert f"job {compensated} is skipped" in result.err
    (letter,) = shell.run("job list --queue dead -o name").out.split()
    if override == "ID":
        assert "earlier ones: release." in shell.run(f"job redrive {letter}").err
        assert shell.run(f"job redrive {letter} --force").code == 0
    else:
        assert shell.run(f"job redrive --queue dead --yes {override} {flags}").code == 0
    assert not shell.run("job list --queue mail --state failed -o name").out


@pytest.mark.parametrize("flags", ["", "-o name", "-o name --include-compensated"])
@pytest.mark.parametrize("command", ["job retry --queue mail", "job redrive --queue dead"])
def test_filter_skips_a_handled_failure_in_every_output_format_and_in_a_dry_run(
    shell, broker, command, flags
):
    broker.call("UpdateQueue", queue="mail", config={"dead_letter_queue": "dead"})
    steps = [{"name": "notify", "optional": True, "job": {"queue": "mail", "name": "notify"}}]
    broker.call("AddFlow", root={"graph": {"steps": steps}})
    broker.settle(broker.claim(), "FAIL", non_retryable=True)
    plain = broker.add()
    broker.settle(broker.claim(), "FAIL", non_retryable=True)
    preview = shell.run(f"{command} --dry-run {flags}").err
    result = shell.run(f"{command} --yes {flags}")
    assert shell.run("job list --queue mail --state waiting -o name").out.split() == [plain]
    assert result.code == 4
    assert "its workflow has continued without it" in result.err
    assert "1 job would be " in preview
    assert "skipping 1 job whose failure was handled" in preview


@pytest.mark.parametrize("output", ["", "-o name"])
def test_promoting_by_filter_ends_sleeps_only_on_request(shell, broker, output):
    job_id = broker.add()
    broker.settle(
        broker.claim(),
        "SUSPEND",
        waits=[{"kind": "CHECKPOINT_KIND_SLEEP", "name": "trial", "duration_ms": 9_000}],
    )
    shell.run(f"job promote --queue mail --yes {output}")
    assert shell.run(f"job why {job_id}").out.startswith("delayed")
    shell.run(f"job promote --queue mail --yes --include-sleeping {output}")
    assert broker.claim()["job_id"] == job_id


def test_cancel_lets_a_handler_compensate_unless_it_is_forced(shell, broker):
    job_id, lease = broker.add(), broker.claim()
    broker.call(
        "SaveSteps",
        steps=[lease | {"kind": "CHECKPOINT_KIND_COMPENSATION", "name": "compensation"}],
    )
    broker.settle(lease, "SUSPEND", waits=[{"kind": "CHECKPOINT_KIND_SIGNAL_WAIT", "name": "go"}])
    shell.run(f"job cancel {job_id}")
    assert "it was cancelled and is compensating" in shell.run(f"job why {job_id}").out
    shell.run(f"job cancel {job_id} --force")
    assert shell.run(f"job why {job_id}").out.startswith("cancelled")


@pytest.mark.parametrize("target", ["{job_id}", "order-1 --queue mail --name send"])
def test_signal_wakes_the_job_and_can_be_repeated(shell, broker, job_id, target):
    command = f"job signal {target.format(job_id=job_id)} picked-up -d 7"
    assert shell.run(command).out == f"job {job_id} received 'picked-up'\n"
    assert broker.claim()["job_id"] == job_id
    assert shell.run(command).out == f"job {job_id} had already received 'picked-up'\n"
    assert shell.run(f"{command}0").code == 4


def test_late_signal_is_reported(shell, broker, job_id):
    broker.advance(3_600)
    result = shell.run(f"job signal {job_id} picked-up")
    assert result.code == 4
    assert "after a timeout" in result.out


def test_key_needs_both_the_queue_and_the_name(shell):
    result = shell.run("job signal order-1 picked-up --queue mail")
    assert result.code == 2
    assert "--name" in result.err


def test_restart_clears_the_steps_of_jobs_that_are_named_by_id(shell, broker, job_id):
    shell.run(f"job cancel {job_id}")
    assert shell.run("job retry --queue mail --restart").code == 2
    assert shell.run(f"job retry {job_id} --restart").code == 0
    assert not broker.job(job_id).checkpoints


def test_held_job_is_explained_and_can_be_restarted(shell, broker):
    job_id = broker.add()
    broker.settle(broker.claim(), "RELEASE", hold=True, reason="the code lacks a patch")
    for command in (f"job why {job_id}", f"job get {job_id}", "doctor"):
        assert "because the code lacks a patch" in shell.run(command).out
    assert shell.run(f"job retry {job_id} --restart").code == 0
    assert shell.run(f"job why {job_id}").out.startswith("waiting")


@pytest.mark.parametrize(("refusal", "status"), [("", "done"), ("'ship' did not start", "ended")])
def test_compensation_is_not_done_after_a_refused_step(shell, broker, refusal, status):
    compensation = {"kind": "CHECKPOINT_KIND_COMPENSATION", "name": "compensation"}
    job_id, lease = broker.add(), broker.claim()
    broker.call("SaveSteps", steps=[lease | compensation | {"duration_ms": 60_000}])
    broker.settle(lease, "SUSPEND", waits=[{"kind": "CHECKPOINT_KIND_SIGNAL_WAIT", "name": "paid"}])
    shell.run(f"job cancel {job_id}")
    lease = broker.claim()
    if refusal:
        broker.call("SaveSteps", steps=[lease | compensation | {"error": {"message": refusal}}])
    broker.settle(lease, "COMPLETE")
    details = " ".join(shell.run(f"job get {job_id}").out.split())
    assert f"compensation after cancellation {status}" in details
    assert refusal in details


def test_continue_applies_only_to_held_jobs(shell, broker):
    job_id, lease = broker.add(), broker.claim()
    broker.call("SaveSteps", steps=[lease | {"name": "charge", "required_after_turn": 0}])
    broker.settle(lease, "RELEASE", hold=True, reason="this run has not reached 'charge'")
    assert shell.run(f"job continue {job_id}").code == 0
    assert broker.call("GetJob", job_id=job_id).job.checkpoints[0].abandoned
    refused = shell.run(f"job continue {broker.add()}")
    assert refused.code == 4
    assert "applies only to held jobs" in refused.err


@pytest.mark.parametrize("flags", ["", "--from order"])
def test_flow_retry_names_the_steps_that_ran_after_the_failure(shell, broker, flags):
    steps = [{"name": "order", "job": {"queue": "mail", "name": "order"}}]
    flow_id, lease = (
        broker.call("AddFlow", root={"graph": {"steps": steps}}).flow_id,
        broker.claim(),
    )
    broker.call("SaveSteps", steps=[lease | step for step in durable.COMPENSATED_STEPS])
    broker.settle(lease, "FAIL", non_retryable=True, discarded_failures=["charge"])
    assert "earlier ones: release." in shell.run(f"flow retry {flow_id} {flags}").err
    assert shell.run(f"flow retry {flow_id} {flags} --force").code == 0


@pytest.mark.parametrize(
    "command", ["{id} --force", "{id} --restart", "--state completed --yes -o name"]
)
def test_completed_job_is_retried_only_with_consent(shell, broker, command):
    job_id = shell.run("add mail pay").out.strip()
    broker.complete(broker.claim())
    refused = shell.run(f"job retry {job_id}")
    assert refused.code == 4
    assert "has completed, so a retry would repeat its work" in refused.err
    assert shell.run(f"job retry {command.format(id=job_id)}").code == 0
    assert broker.claim()["job_id"] == job_id


def test_consent_to_repeat_a_parent_does_not_cover_its_failed_child(shell, broker):
    policy = "CHILD_FAILURE_POLICY_FAIL_PARENT"
    child = {"job": {"queue": "parts", "name": "dump"}, "on_failure": policy}
    root = {"job": {"queue": "mail", "name": "purge"}, "children": [child]}
    parent = broker.call("AddFlow", root=root).flow_id
    broker.settle(broker.claim("parts"), "FAIL", non_retryable=True)
    assert shell.run(f"job retry {parent} --force").code == 0
    broker.complete(broker.claim())
    refused = shell.run("job retry --queue mail --state completed --yes -o name")
    assert refused.code == 4
    assert "would run without the result of the child that failed it" in refused.err
