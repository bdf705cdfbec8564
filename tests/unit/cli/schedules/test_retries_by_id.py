"""A terminal asks before a retry by ID repeats the work of a tick."""

import pytest

from tests.support.rules import rule

pytestmark = rule("6.16")

JOB = {"queue": "mail", "name": "send", "policy": {"max_attempts": 1}}
QUESTION = "Retry it anyway?"
MARK_DONE = "schedule mark-done digest --from 2030-03-17 --to 2030-03-18 --yes"


@pytest.fixture(params=["job retry", "job redrive", "flow retry"])
def command(request, broker):
    """Let a tick fail, and return a command that names its run."""
    spec = {"schedule": {"every_ms": 60_000}, "job": JOB}
    if request.param == "flow retry":
        root = {"graph": {"steps": [{"name": "send", "job": JOB}]}}
        broker.call("UpsertFlowTemplate", template={"name": "digest", "root": root})
        spec = {"schedule": spec["schedule"], "flow": {"template": "digest"}}
    elif request.param == "job redrive":
        broker.call("ApplyQueue", queue="mail", config={"dead_letter_queue": "dead"})
    broker.call("UpsertScheduler", scheduler={"name": "digest", "spec": spec})
    broker.advance(60)
    delivery = broker.claim()
    broker.fail(delivery)
    if request.param == "job redrive":
        [letter] = broker.call("ListJobs", filter={"queue": "dead"}).jobs
        return f"job redrive {letter.job_id}"
    job = broker.call("GetJob", job_id=delivery["job_id"]).job
    return f"{request.param} {job.flow_id or job.job_id}"


def waiting(shell):
    return shell.run("job list --queue mail --state waiting -o name").lines


def test_terminal_asks_before_a_done_tick_runs_again(shell, command):
    shell.run(MARK_DONE)
    declined = shell.run(command, stdin="n\n", tty=True)
    assert "already completed this tick" in declined.err.partition(QUESTION)[0]
    assert declined.code == 4
    assert waiting(shell) == []
    assert shell.run(command, stdin="y\n", tty=True).code == 0
    assert len(waiting(shell)) == 1


@pytest.mark.parametrize(("option", "tty"), [("", False), ("--force", True)])
def test_script_or_forced_retry_gets_only_the_warning(shell, command, option, tty):
    shell.run(MARK_DONE)
    retried = shell.run(f"{command} {option}", tty=tty)
    assert "already completed this tick" in retried.err
    assert len(waiting(shell)) == 1


def test_terminal_does_not_ask_about_a_tick_that_is_not_done(shell, command):
    assert QUESTION not in shell.run(command, tty=True).err
    assert len(waiting(shell)) == 1
