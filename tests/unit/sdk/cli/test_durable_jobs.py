"""Inspecting, signalling and restarting the jobs of durable handlers."""

import pytest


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
    assert shell.run(f"job why {job_id}").out.startswith("delayed: waiting for the signal 'picked-up' until ")
    details = shell.run(f"job get {job_id}").out
    assert 'step charge: "ch-1"' in details
    assert "wait for signal picked-up: pending until " in details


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
