"""The errors of `schedule repair`, and what other commands say about a repair."""

import json

import pytest

from anvilmq import errors
from tests.support.rules import rule

pytestmark = rule("6.17")

JOB = {"queue": "mail", "name": "send", "policy": {"max_attempts": 1}}
REPAIR = "schedule repair digest --from 2030-03-17 --yes"


def define(broker, every_ms=60_000, **fields):
    spec = {"schedule": {"every_ms": every_ms}, "job": JOB, **fields}
    broker.call("UpsertScheduler", scheduler={"name": "digest", "spec": spec})


def fail_a_tick(broker, **fields):
    define(broker, **fields)
    broker.advance(60)
    broker.fail(broker.claim())


def findings(shell):
    checks = shell.run("doctor -o json").json["checks"]
    return [
        (one["check"], one["detail"])
        for one in checks
        if one["status"] == "warning" and one["check"] not in ("workers", "ticks", "failed")
    ]


def repair_line(shell):
    return next(
        (line for line in shell.run("schedule get digest").lines if line.startswith("Repair")), None
    )


def test_doctor_names_a_stopped_repair_until_it_is_dismissed(shell, broker):
    fail_a_tick(broker)
    broker.advance(60)
    broker.complete(broker.claim())
    assert findings(shell) == []
    shell.run(REPAIR)
    broker.advance(1)
    broker.fail(broker.claim())
    broker.advance(1)
    [(check, detail)] = findings(shell)
    assert check == "repairs"
    assert detail.startswith("Scheduler digest has a repair that stopped.")
    shell.run("schedule repair digest --cancel")
    assert findings(shell) == []


def test_cancelling_says_how_to_end_a_run_that_delays_the_schedule(shell, broker):
    fail_a_tick(broker, concurrency_policy="CONCURRENCY_POLICY_FORBID")
    shell.run(REPAIR)
    broker.advance(1)
    job_id = broker.claim()["job_id"]
    assert f"`anvilmq job cancel {job_id}`" in shell.run("schedule repair digest --cancel").err


def test_cancelling_works_without_the_read_scope(shell, broker):
    fail_a_tick(broker)
    shell.run(REPAIR)
    broker.inject("GetScheduler", errors.PermissionDenied("denied", reason="SCOPE_MISSING"))
    assert shell.run("schedule repair digest --cancel").code == 0


def test_doctor_names_a_repair_that_makes_its_scheduler_overdue(shell, broker):
    fail_a_tick(broker, concurrency_policy="CONCURRENCY_POLICY_FORBID", overdue_after_ms=90_000)
    shell.run(REPAIR)
    broker.advance(1)
    assert "overdue" not in str(findings(shell))
    broker.advance(90)
    assert "Scheduler digest is overdue during a repair" in str(findings(shell))


def test_scheduler_shows_what_its_repair_waits_for_and_its_end(shell, broker):
    fail_a_tick(broker)
    broker.call("TriggerScheduler", name="digest", tick_at_ms=broker.now_ms() - 3_600_000)
    broker.fail(broker.claim())
    shell.run(REPAIR)
    broker.advance(1)
    broker.complete(broker.claim())
    broker.call("SetMaintenance", enabled=True)
    broker.advance(10)
    assert "waiting for the end of maintenance mode" in repair_line(shell)
    broker.call("SetMaintenance", enabled=False)
    broker.advance(2)
    broker.complete(broker.claim())
    broker.advance(1)
    assert repair_line(shell) == "Repair: completed, 2 of 2 ticks completed"


@pytest.mark.parametrize(
    ("options", "error"),
    [
        (
            "--from 2030-03-17 --to 2030-03-17",
            "--to: is exclusive and must be later than 2030-03-17",
        ),
        ("--from 2030-03-18", "--from: must be in the past"),
        ("--from soon", "--from:"),
        ("", "--from: is required"),
    ],
)
def test_invalid_range_marks_nothing(shell, broker, options, error):
    fail_a_tick(broker)
    result = shell.run(f"schedule repair digest {options} --yes")
    assert result.code == 2
    assert error in result.err
    assert repair_line(shell) is None


def test_too_many_ticks_are_reported_with_the_flag_and_mark_nothing(shell, broker):
    define(broker, every_ms=100, suspended=True)
    broker.advance(1_000.1)
    define(broker, suspended=False)
    result = shell.run(f"{REPAIR} --include skipped")
    assert result.code == 2
    assert (
        "--from: the range has more than 10000 ticks to repair; repair a shorter range at a time"
        in result.err
    )
    assert repair_line(shell) is None


def test_repair_that_selects_nothing_counts_the_ticks_that_are_not_done(shell, broker):
    define(broker, suspended=True)
    broker.advance(120)
    define(broker, suspended=False)
    assert (
        "no tick of digest was selected, but the range has 2 ticks that are not done"
        in shell.run(REPAIR).err
    )


def test_plan_says_that_the_failures_began_before_its_range(shell, broker):
    fail_a_tick(broker)
    broker.advance(60)
    broker.fail(broker.claim())
    second, first = shell.run("schedule history digest -o name").lines
    notes = shell.run(f"schedule repair digest --from {second} --dry-run").err
    assert "digest also has failed or missed ticks before this range" in notes
    advice = notes.split("`anvilmq ")[1].split("`")[0]
    assert shell.run(f"{advice} -o name").lines == [first]
    notes = shell.run(f"schedule repair digest --from {first} --dry-run").err
    assert "before this range" not in notes


@pytest.mark.parametrize("command", ["history", "repair", "mark-done", "backfill"])
def test_range_from_a_day_to_itself_names_the_next_day(shell, broker, command):
    define(broker)
    result = shell.run(f"schedule {command} digest --from 2030-03-16 --to 2030-03-16")
    assert "; to select that day, use 2030-03-17" in result.err


def test_repair_of_skipped_ticks_says_that_a_current_suspension_has_no_records(shell, broker):
    define(broker, suspended=True)
    broker.advance(120)
    assert (
        "can be repaired only after you resume it" in shell.run(f"{REPAIR} --include skipped").err
    )


def test_repeating_a_stopped_repair_that_has_nothing_left_says_how_to_dismiss_it(shell, broker):
    fail_a_tick(broker)
    shell.run(REPAIR)
    broker.advance(1)
    broker.fail(broker.claim())
    broker.advance(1)
    shell.run("job retry --queue mail --state failed --yes")
    broker.complete(broker.claim())
    assert "dismiss it with `anvilmq schedule repair digest --cancel`" in shell.run(REPAIR).err


@rule("6.15")
def test_history_names_a_failed_step_once(shell, broker):
    graph = {"steps": [{"name": "load", "job": JOB}]}
    broker.call("UpsertFlowTemplate", template={"name": "import", "root": {"graph": graph}})
    fail_a_tick(broker, job=None, flow={"template": "import"})
    assert shell.run("schedule history digest").out.count("load") == 1


def test_history_omits_the_colour_codes_of_an_error(shell, broker):
    define(broker)
    broker.advance(60)
    broker.fail(broker.claim(), "\x1b[1;31mbuild failed\x1b[0m")
    assert shell.run("schedule history digest").lines[-1].endswith("ValueError: build failed")


def test_failed_ticks_can_be_named_among_the_inclusions(shell, broker):
    fail_a_tick(broker)
    assert "repairing 1 tick" in shell.run(f"{REPAIR} --include failed,missed").err


def test_history_with_only_a_manual_run_is_not_called_empty(shell, broker):
    define(broker)
    assert "no results" in shell.run("schedule history digest").err
    run_id = broker.call("TriggerScheduler", name="digest").job_id
    broker.fail(broker.claim())
    notes = shell.run("schedule history digest").err
    assert f"manual run {run_id}" in notes
    assert "no results" not in notes


@rule("6.18")
def test_history_and_plans_name_a_manual_run(shell, broker):
    fail_a_tick(broker)
    run_id = broker.call("TriggerScheduler", name="digest").job_id
    broker.complete(broker.claim())
    assert f"manual run {run_id} (trigger)" in shell.run("schedule history digest").err
    assert f"manual run {run_id} may have done its work" in shell.run(REPAIR).out
    assert run_id in shell.run("schedule backfill digest --from 2030-03-17 --dry-run").err
    assert "repairing 1 tick" in shell.run(f"{REPAIR} --include manual").err


@rule("6.18")
def test_ticks_are_marked_only_after_confirmation(shell, broker):
    fail_a_tick(broker)
    command = "schedule mark-done digest --from 2030-03-17 --to 2030-03-18 --note sent"
    assert "use --yes to confirm" in shell.run(command).err
    assert "would mark 1 tick of digest as done" in shell.run(f"{command} --dry-run --yes").err
    assert "marked 1 tick of digest as done" in shell.run(f"{command} --yes").err
    assert "marked as done on 2030-03-17: sent" in shell.run("schedule history digest").out


@rule("6.18")
def test_two_ranges_in_one_command_mark_nothing(shell, broker):
    fail_a_tick(broker)
    ranges = "--from 2030-03-10 --to 2030-03-11 --from 2030-03-17 --to 2030-03-18"
    result = shell.run(f"schedule mark-done digest {ranges} --yes")
    assert result.code == 2
    assert "--from: cannot be repeated; use one command for each range" in result.err
    assert "marked" not in shell.run("schedule history digest").out


def test_deletion_reports_its_repair_and_the_next_plan_reports_the_lost_history(shell, broker):
    fail_a_tick(broker)
    shell.run(REPAIR)
    assert "this ended the repair of digest" in shell.run("schedule rm digest").err
    define(broker)
    assert "but the range has times without records" in shell.run(REPAIR).err


def test_history_says_that_a_run_expired(shell, broker):
    define(broker, job=JOB | {"expires_after_ms": 1_000})
    broker.advance(60)
    assert "it expired before it could run" in shell.run("schedule history digest").out


def test_plan_says_when_the_files_of_a_workspace_expire(shell, broker):
    steps = [{"name": "fetch", "job": JOB}, {"name": "load", "job": JOB, "depends_on": ["fetch"]}]
    broker.call(
        "UpsertFlowTemplate", template={"name": "sync", "root": {"graph": {"steps": steps}}}
    )
    define(broker, job=None, flow={"template": "sync"})
    broker.advance(60)
    for settle in (broker.complete, broker.fail):
        job = broker.claim()
        use = '{"anvilmq.io/workspace": "uid"}'
        broker.call("ReportProgress", job_id=job["job_id"], progress_json=use, without_lease=True)
        settle(job)
    assert "retry load; its files expire at 2030-03-18T17:47:40+00:00" in shell.run(REPAIR).out


def test_plan_tells_a_deliberate_cancellation_from_a_replaced_run(shell, broker):
    define(broker, latest_waits=True)
    broker.advance(60)
    broker.advance(60)
    broker.call("CancelJob", job_id=broker.jobs()[-1].job_id)
    assert shell.run(f"{REPAIR} --include cancelled --dry-run").lines[1:] == [
        "2030-03-17T17:47:00+00:00 cancelled retry send",
        "2030-03-17T17:48:00+00:00 cancelled retry send (someone may have cancelled it on purpose)",
    ]


def test_plan_says_that_skipped_ticks_fell_in_a_suspension(shell, broker):
    define(broker)
    assert shell.run("schedule suspend digest").code == 0
    broker.advance(60)
    assert shell.run("schedule resume digest").code == 0
    assert shell.run(f"{REPAIR} --include skipped --dry-run").lines[1:] == [
        "2030-03-17T17:47:00+00:00 skipped start a new run (someone had suspended the scheduler)",
    ]


def test_plan_refuses_a_retry_whose_workspace_has_expired(shell, broker):
    steps = [{"name": "fetch", "job": JOB}, {"name": "load", "job": JOB, "depends_on": ["fetch"]}]
    broker.call(
        "UpsertFlowTemplate", template={"name": "sync", "root": {"graph": {"steps": steps}}}
    )
    define(broker, job=None, flow={"template": "sync"})
    broker.advance(60)
    use = {"anvilmq.io/workspace": "uid", "anvilmq.io/workspace-keep-failed-seconds": 10}
    for settle in (broker.complete, broker.fail):
        job = broker.claim()
        for job_id in (job["job_id"], broker.job(job["job_id"]).flow_id):
            progress = json.dumps(use)
            broker.call("ReportProgress", job_id=job_id, progress_json=progress, without_lease=True)
        settle(job)
    broker.advance(11)
    plan = shell.run(f"{REPAIR} --dry-run").out
    assert "none (the retry needs files from a workspace that was kept for only 10 seconds" in plan
    assert "--from-start would start a new run" in plan
