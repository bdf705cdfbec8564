"""Listing, previewing, running and suspending schedules."""

import pytest

from anvilmq_cli.schedules import views
from anvilmq_proto.v1.scheduler_service_pb2 import Scheduler
from tests.support.rules import rule

NIGHTLY = {
    "schedule": {
        "cron": "30 2 * * *",
        "time_zone": "Europe/Berlin",
        "limit": 9,
        "jitter_ms": 30_000,
    },
    "job": {"queue": "reports", "name": "report", "data": b'{"a":1}'},
    "concurrency_policy": "CONCURRENCY_POLICY_FORBID",
    "catch_up": "CATCH_UP_POLICY_ALL",
    "max_catch_up_runs": 5,
    "starting_deadline_ms": 3_600_000,
}
OFTEN = {"schedule": {"every_ms": 300_000, "offset_ms": 15_000}, "job": {"queue": "q", "name": "n"}}


@pytest.fixture(autouse=True)
def schedules(broker):
    owner = {
        "kind": "JobScheduler",
        "namespace": "shop",
        "name": "nightly",
        "uid": "u",
        "generation": 1,
        "spec_hash": "h",
    }
    broker.call("UpsertScheduler", scheduler={"name": "nightly", "spec": NIGHTLY, "owner": owner})
    broker.call("UpsertScheduler", scheduler={"name": "often", "spec": OFTEN})


@rule("6.7")
def test_list_shows_the_next_run(shell):
    shell.run("schedule suspend often")
    assert shell.run("schedule list").lines == [
        "NAME WHEN ZONE QUEUE JOB STATE NEXT LAST RESULT FAILURES INCOMPLETE",
        "nightly 30 2 * * * Europe/Berlin reports report active in 7h43m - - 0 -",
        "often every 5m +15s - q n suspended - - - 0 -",
    ]
    assert shell.run("schedule list --prefix n -o name").lines == ["nightly"]
    assert shell.run("schedule list --queue q -o name").lines == ["often"]
    assert "JobScheduler shop/nightly" in shell.run("schedule list -o wide").out


@rule("6.7")
def test_get_shows_timing_policy_and_owner(shell):
    assert {
        "When: 30 2 * * *",
        "Time zone: Europe/Berlin",
        "Jitter: up to 30s",
        "Next: 2030-03-18T01:30:00.000Z (in 7h43m)",
        "Scheduled runs: 0 of 9",
        "Concurrency: forbid",
        "Catch up: all, at most 5",
        "Deadline: 1h",
        'Data: {"a":1}',
        "Owner: JobScheduler shop/nightly",
    } <= set(shell.run("schedule get nightly").lines)
    assert shell.run("schedule get missing").code == 3


def test_details_explain_why_a_schedule_is_not_running():
    stuck = Scheduler(
        problem_reason="QUEUE_FULL",
        problem_message="full",
        last_job_id="j",
        skipped_count=1,
        missed_count=2,
    )
    assert {
        ("State", "problem"),
        ("Problem", "QUEUE_FULL: full"),
        ("Last job", "j (removed)"),
        ("Skipped", "1"),
        ("Missed", "2"),
    } <= set(views.details(stuck, 0))
    assert views.state(Scheduler()) == "inactive"
    assert views.state(Scheduler(spec={"schedule": {"cron": "@manual"}})) == "manual"


@rule("6.8")
def test_preview_shows_a_description_run_times_and_warnings(shell):
    command = "schedule preview --cron '30 2 * * *' --time-zone Europe/Berlin --count 1 --after 2030-03-30T12:00:00Z"
    description, header, row, warning = shell.run(command).lines
    assert "02:30" in description
    assert (header, row) == (
        "LOCAL UTC IN",
        "2030-03-31T03:00:00+02:00 2030-03-31T01:00:00.000Z 13d7h",
    )
    assert warning.startswith("warning: On 31 March 2030")
    assert shell.run(f"{command} -o json").json["description"] == description


@rule("6.8")
@pytest.mark.parametrize("schedule", ["often", "--every 5m --offset 15s"])
def test_preview_accepts_a_name_or_an_interval(shell, schedule):
    times = shell.run(f"schedule preview {schedule} -o name").lines
    assert (len(times), times[0]) == (5, "2030-03-17T17:50:15.000Z")


@pytest.mark.parametrize(
    ("flags", "message"),
    [
        ("", "specify either a schedule name"),
        ("'30 2 * * *' --time-zone Europe/Berlin", "use --cron '30 2 * * *'"),
        ("nightly --cron @daily", "not both"),
        ("--cron @daily --every 5m", "--every: cannot be combined with --cron"),
        ("--offset 5s", "either --cron or --every"),
        ("--every 5", "--every: "),
        ("--every 5m --offset x", "--offset: "),
        ("--cron @daily --count 101", "100"),
        ("--cron '* *'", "error: schedule.cron: "),
    ],
)
def test_preview_rejects_invalid_options(shell, flags, message):
    result = shell.run(f"schedule preview {flags}")
    assert result.code == 2
    assert message in result.err


def test_run_is_idempotent_with_a_run_key(shell):
    (job_id,) = shell.run("schedule run nightly --run-key monday").lines
    again = shell.run("schedule run nightly --run-key monday -o json")
    assert again.json == {"jobId": job_id, "existing": True}
    assert again.err == f"job {job_id} already exists with this run key\n"


def test_run_can_wait_for_the_result(shell, broker):
    assert shell.run("schedule run often --log").code == 2
    broker.before("WaitJob", lambda: broker.complete(broker.claim("q"), b"7"))
    assert shell.run("schedule run often --wait") == (0, "7\n", "")


@rule("6.5")
def test_suspend_and_resume(shell):
    assert shell.run("schedule suspend often often") == (0, "", "often suspended\n")
    assert "State: suspended" in shell.run("schedule get often").lines
    assert shell.run("schedule resume often -o json").json == {"often": "resumed"}
    assert "State: active" in shell.run("schedule get often").lines


def test_rm_continues_after_a_failure(shell):
    result = shell.run("schedule rm nightly missing often -o name")
    assert (result.code, result.out) == (4, "often\n")
    assert [line.split()[-1] for line in result.err.splitlines()] == [
        "(OWNED_BY_CRD)",
        "(SCHEDULER_NOT_FOUND)",
    ]
    assert shell.run("schedule rm often").code == 3


def test_scheduled_job_and_its_schedule_refer_to_each_other(shell, broker):
    broker.add()
    broker.advance(300)
    (job_id,) = shell.run("job list --scheduler often -o name").lines
    assert {"Schedule: often", "Tick: 2030-03-17T17:50:15.000Z"} <= set(
        shell.run("job get", job_id).lines
    )
    assert f"Last job: {job_id} (waiting)" in shell.run("schedule get often").lines


def test_schedule_can_run_a_flow_template(shell):
    shell.run(
        "flow template apply -", stdin="name: import\nnodes: [{name: a, job: {queue: q, name: n}}]"
    )
    shell.run(
        "schedule apply -", stdin="name: s\nschedule: '@daily'\nflow: {templateRef: {name: import}}"
    )
    (flow_id,) = shell.run("schedule run s --run-key k").lines
    assert (
        shell.run("schedule run s --run-key k").err
        == f"flow {flow_id} already exists with this run key\n"
    )
    assert {"Template: import", f"Last job: {flow_id} (waiting)"} <= set(
        shell.run("schedule get s").lines
    )


def test_list_and_get_show_a_missing_worker_and_the_last_result(shell, broker):
    run = broker.call("TriggerScheduler", name="often")
    assert shell.run("schedule list --queue q").lines[1].endswith("no worker 0 -")
    assert "Waiting: no worker serves queue q" in shell.run("schedule get often").lines
    shell.run(f"job cancel {run.job_id}")
    assert shell.run("schedule list --queue q").lines[1].endswith("cancelled 0 -")
    assert any(
        line.startswith("Last result: cancelled") for line in shell.run("schedule get often").lines
    )


def test_get_says_that_the_last_run_is_waiting_for_a_slot(shell, broker):
    template = "{name: migrate, concurrency: {limit: 1}, steps: [{name: work, job: {queue: mail, name: work}}]}"
    shell.run("flow template apply -", stdin=template)
    holder = shell.run("flow run migrate").out.strip()
    spec = {"flow": {"template": "migrate"}, "schedule": {"every_ms": 10_000, "limit": 1}}
    broker.call("UpsertScheduler", scheduler={"name": "upgrade", "spec": spec})
    broker.advance(11)
    line = f"Waiting: waiting for a concurrency slot (number 1 in line, held by {holder})"
    assert line in shell.run("schedule get upgrade").lines
    broker.complete(broker.claim())
    assert "slot" not in shell.run("schedule get upgrade").out
