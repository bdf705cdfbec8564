"""A first guess at a command works, or its error names the command that does."""

import json
import shlex

import pytest

from anvilmq import errors
from anvilmq.rpc.connection import DEFAULT_URL

PREVIEW = "schedule preview --cron '30 2 * * *' --time-zone Europe/Berlin --count 20"


@pytest.mark.parametrize(
    ("guess", "advice"),
    [
        ("queue purge mail", "Use `anvilmq queue drain` to delete waiting jobs"),
        ("schedule trigger nightly", "Use `anvilmq schedule run`"),
        ("schedule run nightly --at 2030-01-31", "Use `anvilmq schedule backfill"),
        ("lint a.yaml", "Use `anvilmq schedule lint` or `anvilmq flow template lint`"),
        ("flow lint a.yaml", "Use `anvilmq flow template lint`"),
    ],
)
def test_command_of_another_tool_names_ours(shell, guess, advice):
    result = shell.run(guess)
    assert result.code == 2
    assert advice in result.err


def test_logs_of_a_schedule_name_its_last_run(shell, broker):
    spec = {"schedule": {"cron": "@daily"}, "job": {"queue": "mail", "name": "send"}}
    broker.call("UpsertScheduler", scheduler={"name": "nightly", "spec": spec})
    before = shell.run("job logs nightly")
    assert before.code == 3
    assert "start a run with `anvilmq schedule run nightly --log`" in before.err
    shell.run("schedule run nightly")
    broker.log(broker.claim(), "sent")
    after = shell.run("job logs nightly")
    assert after.code == 3
    _, *command = shlex.split(after.err.split("`")[1])
    assert "sent" in shell.run("", *command).out


def test_logs_of_a_scheduled_flow_name_the_flow_command(shell, broker):
    template = {"name": "etl", "steps": [{"name": "a", "job": {"queue": "mail", "name": "send"}}]}
    schedule = {"name": "nightly", "schedule": "@daily", "flow": {"templateRef": {"name": "etl"}}}
    shell.run("flow template apply -", stdin=json.dumps(template))
    shell.run("schedule apply -", stdin=json.dumps(schedule))
    flow_id = shell.run("schedule run nightly").out.strip()
    assert f"`anvilmq flow logs {flow_id}`" in shell.run("job logs nightly").err


def test_logs_of_an_unknown_name_report_the_missing_job(shell):
    result = shell.run("job logs nightly")
    assert result.code == 3
    assert "JOB_NOT_FOUND" in result.err


def fail_to_connect(broker, address):
    def refuse():
        raise errors.Unreachable(address, "Connection refused")

    broker.before("PreviewSchedule", refuse)


@pytest.mark.parametrize(
    "command", [PREVIEW, f"{PREVIEW} -o json", "schedule preview --every 5m --after 2031-01-01"]
)
def test_preview_without_a_broker_gives_the_same_output(shell, broker, command):
    expected = shell.run(command)
    fail_to_connect(broker, DEFAULT_URL)
    assert shell.run(command) == expected


def test_preview_without_a_broker_rejects_an_invalid_expression(shell, broker):
    fail_to_connect(broker, DEFAULT_URL)
    result = shell.run("schedule preview --cron '* *'")
    assert result.code == 2
    assert result.err.startswith("error: schedule.cron: '* *' must have 5 fields")


def test_preview_reports_a_chosen_broker_that_is_unreachable(shell, broker):
    fail_to_connect(broker, "broker.test:50051")
    assert shell.run(f"{PREVIEW} --url broker.test:50051").code == 5


@pytest.mark.parametrize(
    ("progress", "is_shown"),
    [
        ({"anvilmq.io/pod": "", "startedAtMs": 5}, False),
        ({"anvilmq.io/workspace": "claim"}, False),
        ({"rows": 5}, True),
    ],
)
def test_only_json_output_has_the_runners_progress(job_id, shell, broker, progress, is_shown):
    text = json.dumps(progress)
    broker.call("ReportProgress", **broker.claim(), progress_json=text)
    assert ("Progress" in shell.run(f"job get {job_id}").out) == is_shown
    assert shell.run(f"job get {job_id} -o json").json["progressJson"] == text
