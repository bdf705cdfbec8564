"""The `schedule backfill` command."""

import signal
from datetime import UTC, datetime

import pytest

from anvilmq_common import time_text
from anvilmq_proto.v1.types_pb2 import JOB_STATE_WAITING
from tests.support.rules import rule

COMMAND = "schedule backfill nightly --from 2025-03-29 --to 2025-04-01"
TICKS = ["2025-03-29T02:30:00+01:00", "2025-03-30T03:00:00+02:00", "2025-03-31T02:30:00+02:00"]
SCOPE = f"3 runs of nightly from {TICKS[0]} to {TICKS[2]}"
JOB = {"queue": "q", "name": "report", "policy": {"max_attempts": 1}}


@pytest.fixture(autouse=True)
def nightly(broker):
    spec = {"schedule": {"cron": "30 2 * * *", "time_zone": "Europe/Berlin"}, "job": JOB}
    broker.call("UpsertScheduler", scheduler={"name": "nightly", "spec": spec})


@pytest.fixture
def complete(broker):
    return lambda: broker.complete(broker.claim("q"))


def test_dry_run_lists_the_scheduled_times(shell, broker):
    result = shell.run(f"{COMMAND} --dry-run")
    assert result.lines == ["SCHEDULED RUN STATE", *(f"{tick} - planned" for tick in TICKS)]
    assert (result.code, result.err) == (0, f"would start {SCOPE}\n")
    assert shell.run(f"{COMMAND} --dry-run -o name").lines == TICKS
    assert broker.jobs() == []


def test_count_is_shown_and_confirmed_before_any_run_starts(shell, broker):
    unattended = shell.run(COMMAND)
    assert unattended.code == 2
    assert f"Start {SCOPE}?" in unattended.err
    assert "--yes" in unattended.err
    assert shell.run(COMMAND, stdin="n\n", tty=True).code == 1
    assert broker.jobs() == []


@rule("6.11")
def test_failed_run_is_reported_and_does_not_stop_the_backfill(shell, broker, complete):
    broker.before("WaitJob", complete, lambda: broker.fail(broker.claim("q")), complete)
    result = shell.run(f"{COMMAND} --yes -o json")
    jobs = broker.jobs()
    assert [(run["tickAt"], run["id"], run["state"]) for run in result.json["items"]] == [
        (TICKS[0], jobs[0].job_id, "completed"),
        (TICKS[1], jobs[1].job_id, "failed"),
        (TICKS[2], jobs[2].job_id, "completed"),
    ]
    assert [job.tick_at_ms for job in jobs] == [
        1_743_211_800_000,
        1_743_296_400_000,
        1_743_381_000_000,
    ]
    assert result.code == 1
    assert f"run {jobs[1].job_id} for {TICKS[1]} failed" in result.err
    assert result.err.endswith("3 runs: 2 completed, 1 failed\n")


@pytest.mark.parametrize("parallel", [1, 2])
def test_no_more_than_the_allowed_number_of_runs_are_unfinished(shell, broker, parallel):
    result = shell.run(f"{COMMAND} --yes --parallel {parallel} --timeout 10s")
    assert result.code == 5
    assert [job.state for job in broker.jobs()] == [JOB_STATE_WAITING] * parallel
    assert f"stopped after starting {parallel} of 3 runs" in result.err
    assert f"--from {TICKS[parallel]}" in result.err


def test_interrupted_backfill_resumes_without_duplicates(shell, broker, complete):
    broker.before("WaitJob", complete, lambda: signal.raise_signal(signal.SIGINT))
    interrupted = shell.run(f"{COMMAND} --yes")
    assert (interrupted.code, len(broker.jobs())) == (130, 2)
    assert "Run the same command within 24 hours to resume" in interrupted.err
    broker.before("WaitJob", None, complete, complete)
    resumed = shell.run(f"{COMMAND} --yes -o name")
    assert (resumed.code, len(resumed.lines)) == (0, 3)
    assert resumed.lines == [job.job_id for job in broker.jobs()]
    assert "an earlier backfill had started 2 of them" in resumed.err


def test_deleted_run_is_not_started_again(shell, broker, complete):
    broker.before("WaitJob", complete, complete, complete)
    first, *_ = shell.run(f"{COMMAND} --yes -o name").lines
    broker.call("DeleteJob", job_id=first)
    result = shell.run(f"{COMMAND} --yes")
    assert (result.code, result.lines[1]) == (0, f"{TICKS[0]} {first} removed")
    assert len(broker.jobs()) == 2


@pytest.mark.parametrize(
    ("options", "code", "message"),
    [
        ("--from 03/01/2025", 2, "--from: expected a time such as"),
        ("--from 2025-02-01 --to 2025-02-30", 2, "--to: expected a time such as"),
        ("--from 2099-01-01", 2, "--from: must be in the past"),
        ("--from 2025-03-01 --to 2025-03-01", 2, "--to: is exclusive"),
        ("--from 2025-03-30T02:30", 2, "add a UTC offset, as in 2025-03-30T02:30:00+01:00"),
        (
            "--from 1990-01-01",
            2,
            "--to: the range has more than 10000 runs; end it at 2017-05-19T02:30:00+02:00",
        ),
        (
            "--from 2025-03-01T03:00 --to 2025-03-02",
            1,
            "nightly has no scheduled times in this range",
        ),
    ],
)
def test_invalid_range_starts_nothing(shell, broker, options, code, message):
    result = shell.run(f"schedule backfill nightly --yes {options}")
    assert (result.code, broker.jobs()) == (code, [])
    assert message in result.err


@rule("6.15")
def test_history_and_a_later_preview_show_the_outcomes(shell, broker, complete):
    broker.before("WaitJob", complete, lambda: broker.fail(broker.claim("q")), complete)
    shell.run(f"{COMMAND} --yes")
    header, *rows = shell.run("schedule history nightly").lines
    assert header == "TICK OUTCOME BY DURATION RUN DETAILS"
    assert [row.split()[:3] for row in rows] == [
        [TICKS[2], "completed", "backfill"],
        [TICKS[1], "failed", "backfill"],
        [TICKS[0], "completed", "backfill"],
    ]
    assert shell.run("schedule history nightly --outcome failed,missed -o name").lines == [TICKS[1]]
    assert shell.run("schedule history nightly --outcome broken").code == 2
    preview = shell.run(f"{COMMAND} --dry-run")
    assert [row.split()[-1] for row in preview.lines[1:]] == ["completed", "failed", "completed"]
    assert "leaving out 3 runs that an earlier backfill has started" in preview.err
    assert [row.split()[-2] for row in preview.lines[1:]] == ["existing"] * 3
    preview = shell.run(f"{COMMAND} --dry-run --run-key again")
    assert "2 of these times already completed" in preview.err


def test_preview_finds_each_of_over_a_thousand_earlier_runs_without_a_call_for_each(shell, broker):
    spec = {"schedule": {"cron": "* * * * *"}, "job": JOB}
    broker.call("UpsertScheduler", scheduler={"name": "often", "spec": spec})
    start_ms = int(datetime(2025, 3, 29, tzinfo=UTC).timestamp()) * 1_000
    for minute in range(1_001):
        tick_ms = start_ms + minute * 60_000
        key = f"{time_text.iso(tick_ms)}/backfill/"
        broker.call("TriggerScheduler", name="often", tick_at_ms=tick_ms, run_key=key)
    triggers = []
    broker.before("TriggerScheduler", lambda: triggers.append(1))

    preview = shell.run(
        "schedule backfill often --from 2025-03-29 --to 2025-03-29T16:45Z --dry-run -o json"
    )

    existing = [run.get("existing", False) for run in preview.json["items"]]
    assert existing == [True] * 1_001 + [False] * 4
    assert triggers == []


@rule("6.17")
def test_repair_shows_its_plan_asks_and_can_be_cancelled(shell, broker, complete):
    broker.before("WaitJob", complete, lambda: broker.fail(broker.claim("q")), complete)
    shell.run(f"{COMMAND} --yes")
    repair = "schedule repair nightly --from 2025-03-30"
    assert shell.run(f"{repair} --dry-run").lines == [
        "TICK OUTCOME ACTION",
        f"{TICKS[1]} failed retry report",
    ]
    assert shell.run(repair, stdin="n\n", tty=True).code == 1
    assert shell.run(f"{repair} --to 2025-03-01").code == 2
    assert shell.run(f"{repair} --include everything").code == 2
    assert shell.run(f"{repair} --yes -o json").json["repair"]["state"] == "REPAIR_STATE_RUNNING"
    assert "is already running, 0 of 1 ticks completed" in shell.run(f"{repair} --yes").err
    assert any(line.startswith("Repair") for line in shell.run("schedule get nightly").lines)
    assert "is cancelled" in shell.run("schedule repair nightly --cancel").err


def test_backfill_of_completed_days_suggests_a_repair_that_leaves_them_out(shell, broker, complete):
    broker.before("WaitJob", complete, lambda: broker.fail(broker.claim("q")), complete)
    shell.run(f"{COMMAND} --yes")
    command = shell.run(COMMAND, stdin="n\n", tty=True).err.split("`")[1]
    assert command.startswith("anvilmq schedule repair nightly ")
    repair = shell.run(command.removeprefix("anvilmq "), "--dry-run", "-o", "name")
    assert repair.lines == [TICKS[1]]


def test_suggested_repair_includes_the_last_day_of_the_backfill(shell, broker, complete):
    broker.before("WaitJob", complete, complete, lambda: broker.fail(broker.claim("q")))
    shell.run(f"{COMMAND} --yes")
    command = shell.run(f"{COMMAND} --dry-run").err.split("`")[1]
    repair = shell.run(command.removeprefix("anvilmq "), "--dry-run", "-o", "name")
    assert repair.lines == [TICKS[2]]


def test_plan_after_a_new_minute_warns_and_suggests_a_repair(shell, broker):
    def define(cron):
        spec = {"schedule": {"cron": cron}, "job": {"queue": "mail", "name": "send"}}
        broker.call("UpsertScheduler", scheduler={"name": "hourly", "spec": spec})

    define("10 * * * *")
    for _ in range(3):
        broker.advance(3_600)
        broker.complete(broker.claim())
    define("40 * * * *")
    span = "--from 2030-03-17T18:00:00Z --to 2030-03-17T20:00:00Z"
    result = shell.run(f"schedule backfill hourly {span} --dry-run")
    assert "which may repeat completed work in 2 of their periods" in result.err
    assert "use `anvilmq schedule repair hourly --from 2030-03-17T18:00:00" in result.err
